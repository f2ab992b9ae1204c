//! Exports traces and metrics with the OpenTelemetry protocol.

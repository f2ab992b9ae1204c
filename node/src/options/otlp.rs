//! `--otlp-endpoint`.

use rung_proto::{Code, Failure};

/// Validates the URL of a collector. `none` removes a saved one.
pub fn parse_endpoint(given: &str) -> Result<Option<String>, Failure> {
    if given == "none" {
        return Ok(None);
    }
    rung_otlp::Endpoint::parse("--otlp-endpoint", given).map_err(|error| {
        Failure::new(Code::Config, error.to_string())
            .next("pass credentials in OTEL_EXPORTER_OTLP_HEADERS; `none` removes the endpoint")
    })?;
    Ok(Some(given.to_owned()))
}

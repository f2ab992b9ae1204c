//! Logs, metrics, traces, alerts and the dashboard.

mod alerts;
mod app_metrics;
mod capacity;
mod dashboard;
mod diagnosis;
mod history;
mod inspection;
mod log_drains;
mod telemetry;
mod traces;

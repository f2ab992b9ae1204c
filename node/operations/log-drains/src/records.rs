//! Turns lines into log records, by OpenTelemetry's semantic conventions.

use rung_api::{LogMatch, LoggedRequest, without_port};
use rung_logs::SecretMask;
use rung_otlp::LogBatch;
use rung_otlp::Value::{Integer, String};

pub(crate) fn push_output(batch: &mut LogBatch, line: &LogMatch, mask: &SecretMask) {
    let instance = line.instance.map_or(0, |it| it.0);
    let attributes = [("rung.log", String("output")), ("rung.instance", Integer(instance))];
    batch.push(&line.source, line.at_ms, &mask.apply(&line.line), &attributes);
}

pub(crate) fn push_request(batch: &mut LogBatch, line: &LogMatch, request: &LoggedRequest) {
    let attributes = [
        ("rung.log", String("request")),
        ("rung.instance", Integer(line.instance.map_or(0, |it| it.0))),
        ("rung.role", String(&line.source)),
        ("rung.request_id", String(&request.id)),
        ("rung.duration_us", Integer(request.took_us)),
        ("http.request.method", String(&request.method)),
        ("http.response.status_code", Integer(request.status.into())),
        ("server.address", String(without_port(&request.host))),
        ("url.path", String(request.path.split('?').next().unwrap_or_default())),
        ("client.address", String(&request.client)),
    ];
    batch.push(&request.app, line.at_ms, &line.line, &attributes);
}

"""An OTLP/HTTP collector that decodes requests with OpenTelemetry's own protobuf definitions.

Usage: otlp_collector.py ADDRESS FILE [PORT]

Prints its URL, then appends one JSON line to FILE for each request. It exits when its standard
input closes. The first segment of a path selects a failure:

    /busy     503 for the first request
    /partial  one span is rejected
    /denied   401
    /silent   no response
"""

import gzip
import json
import sys
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from google.protobuf.json_format import MessageToDict
from opentelemetry.proto.collector.logs.v1 import logs_service_pb2 as logs
from opentelemetry.proto.collector.metrics.v1 import metrics_service_pb2 as metrics
from opentelemetry.proto.collector.trace.v1 import trace_service_pb2 as traces

LOCK = threading.Lock()
WAS_BUSY = threading.Event()


def simplify(value):
    """Turns lists of attributes into objects."""
    if isinstance(value, dict):
        return {key: simplify(item) for key, item in value.items()}
    if isinstance(value, list) and isinstance(value[0], dict) and "key" in value[0]:
        return {pair["key"]: next(iter(pair["value"].values())) for pair in value}
    if isinstance(value, list):
        return [simplify(item) for item in value]
    return value


def decode(path, body):
    """Returns the resource and the spans or metrics of a request, or its log records."""
    if path.endswith("/v1/logs"):
        return {"logs": decode_logs(body)}
    is_traces = path.endswith("/v1/traces")
    kind = traces.ExportTraceServiceRequest if is_traces else metrics.ExportMetricsServiceRequest
    request = kind.FromString(body)
    size = request.ByteSize()
    request.DiscardUnknownFields()
    assert request.ByteSize() == size, "a field has a wrong number or type"
    if not is_traces:
        (group,) = request.resource_metrics
        items = {"metrics": [MessageToDict(metric) for metric in group.scope_metrics[0].metrics]}
    else:
        (group,) = request.resource_spans
        items = {"spans": [span_to_dict(span) for span in group.scope_spans[0].spans]}
    return simplify({"resource": MessageToDict(group.resource)["attributes"], **items})


def decode_logs(body):
    request = logs.ExportLogsServiceRequest.FromString(body)
    size = request.ByteSize()
    request.DiscardUnknownFields()
    assert request.ByteSize() == size, "a field has a wrong number or type"
    return [
        simplify(MessageToDict(record) | {"resource": MessageToDict(group.resource)["attributes"]})
        for group in request.resource_logs
        for record in group.scope_logs[0].log_records
    ]


def span_to_dict(span):
    ids = {"traceId": span.trace_id, "spanId": span.span_id, "parentSpanId": span.parent_span_id}
    return MessageToDict(span) | {name: value.hex() for name, value in ids.items()}


class Handler(BaseHTTPRequestHandler):
    def do_POST(self):
        body = self.rfile.read(int(self.headers["Content-Length"]))
        mode = self.path.split("/")[1]
        if mode == "silent":
            threading.Event().wait()
        if mode == "denied":
            return self.respond(401)
        if mode == "busy" and not WAS_BUSY.is_set():
            WAS_BUSY.set()
            return self.respond(503)
        assert self.headers["Content-Type"] == "application/x-protobuf"
        if self.headers["Content-Encoding"] == "gzip":
            body = gzip.decompress(body)
        record = decode(self.path, body) | {"authorization": self.headers["Authorization"]}
        with LOCK, open(sys.argv[2], "a") as out:
            out.write(json.dumps(record) + "\n")
        response = traces.ExportTraceServiceResponse()
        if mode == "partial":
            response.partial_success.rejected_spans = 1
        return self.respond(200, response.SerializeToString())

    def respond(self, status, body=b""):
        self.send_response(status)
        self.send_header("Retry-After", "0")
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_):
        pass


server = ThreadingHTTPServer((sys.argv[1], int(sys.argv[3]) if sys.argv[3:] else 0), Handler)
threading.Thread(target=server.serve_forever, daemon=True).start()
print(f"http://{sys.argv[1]}:{server.server_port}", flush=True)
sys.stdin.read()

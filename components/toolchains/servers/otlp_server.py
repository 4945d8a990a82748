"""An OTLP/HTTP receiver on loopback for tests. It appends each span, log record and metric to a file."""

import argparse
import base64
import json
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

from google.protobuf.json_format import MessageToDict
from opentelemetry.proto.collector.logs.v1.logs_service_pb2 import ExportLogsServiceRequest
from opentelemetry.proto.collector.metrics.v1.metrics_service_pb2 import ExportMetricsServiceRequest
from opentelemetry.proto.collector.trace.v1.trace_service_pb2 import ExportTraceServiceRequest

SIGNALS = {
    "/v1/traces": (ExportTraceServiceRequest, "Spans", "spans"),
    "/v1/logs": (ExportLogsServiceRequest, "Logs", "logRecords"),
    "/v1/metrics": (ExportMetricsServiceRequest, "Metrics", "metrics"),
}
FILE_LOCK = threading.Lock()


class Handler(BaseHTTPRequestHandler):
    """Writes each record as a line of JSON, with its path, resource and `Authorization` header."""

    def do_POST(self) -> None:
        message, kind, field = SIGNALS[self.path]
        request = MessageToDict(message.FromString(self.rfile.read(int(self.headers["Content-Length"]))))
        with FILE_LOCK, ARGUMENTS.file.open("a") as file:
            for resource in request[f"resource{kind}"]:
                origin = {a["key"]: a["value"]["stringValue"] for a in resource["resource"]["attributes"]}
                origin |= {"path": self.path, "authorization": self.headers["Authorization"]}
                for record in (record for scope in resource[f"scope{kind}"] for record in scope[field]):
                    for key in ("traceId", "spanId", "parentSpanId"):
                        record[key] = base64.b64decode(record.get(key, "")).hex()
                    print(json.dumps(record | origin), file=file)
        self.send_response(200)
        self.end_headers()


parser = argparse.ArgumentParser()
parser.add_argument("file", type=Path)
parser.add_argument("--port", type=int, required=True)
ARGUMENTS = parser.parse_args()
ThreadingHTTPServer(("127.0.0.1", ARGUMENTS.port), Handler).serve_forever()

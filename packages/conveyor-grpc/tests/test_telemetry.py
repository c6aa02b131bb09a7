"""The `OTEL_*` variables behave as OpenTelemetry documents them.

Each case runs in its own process, because OpenTelemetry can be configured only once per process.
"""

from __future__ import annotations

import os
import subprocess
import sys
import threading
from collections.abc import Iterator, Mapping
from concurrent import futures
from http.server import BaseHTTPRequestHandler, HTTPServer

import grpc
import pytest
from opentelemetry.proto.collector.trace.v1 import trace_service_pb2 as wire
from opentelemetry.proto.collector.trace.v1 import trace_service_pb2_grpc

from conveyor_grpc.telemetry import Telemetry, process_name, telemetry_is_wanted

PROCESS = """
import logging, os, sys
from opentelemetry import trace
from conveyor_grpc.telemetry import configure_telemetry, process_name
logging.basicConfig()
name = process_name("conveyor-test", os.environ)
endpoint = sys.argv[1] if len(sys.argv) > 1 else None
telemetry = configure_telemetry(name, version="1", instance_id="2", endpoint=endpoint)
trace.get_tracer("test").start_span("work").end()
print(telemetry.enabled, "opentelemetry.sdk" in sys.modules)
telemetry.shutdown()
"""


class Collector(trace_service_pb2_grpc.TraceServiceServicer):
    """Receives traces over gRPC and HTTP.

    Attributes:
        grpc: Its gRPC address.
        http: Its HTTP address.
        received: Each process's attributes, spans and request headers.
    """

    def __init__(self) -> None:
        self.received: list[tuple[dict[str, str], list[str], dict[str, str]]] = []
        self._server = grpc.server(futures.ThreadPoolExecutor(2))
        trace_service_pb2_grpc.add_TraceServiceServicer_to_server(self, self._server)
        self.grpc = f"127.0.0.1:{self._server.add_insecure_port('127.0.0.1:0')}"
        self._server.start()
        collector = self

        class Handler(BaseHTTPRequestHandler):
            def do_POST(self) -> None:
                body = self.rfile.read(int(self.headers["content-length"]))
                assert self.path == "/v1/traces"
                request = wire.ExportTraceServiceRequest.FromString(body)
                collector.take(request, {key.lower(): value for key, value in self.headers.items()})
                self.send_response(200)
                self.end_headers()

            def log_message(self, *args: object) -> None:
                pass

        self._pages = HTTPServer(("127.0.0.1", 0), Handler)
        self.http = f"127.0.0.1:{self._pages.server_port}"
        threading.Thread(target=self._pages.serve_forever, daemon=True).start()

    def Export(self, request, context):
        self.take(request, dict(context.invocation_metadata()))
        return wire.ExportTraceServiceResponse()

    def take(self, request: wire.ExportTraceServiceRequest, headers: dict[str, str]) -> None:
        for one in request.resource_spans:
            about = {each.key: each.value.string_value for each in one.resource.attributes}
            spans = [span.name for scope in one.scope_spans for span in scope.spans]
            self.received.append((about, spans, headers))

    def close(self) -> None:
        self._pages.shutdown()
        self._pages.server_close()
        self._server.stop(None)


@pytest.fixture
def collector() -> Iterator[Collector]:
    collector = Collector()
    yield collector
    collector.close()


def run(variables: Mapping[str, str], *arguments: str) -> tuple[str, str]:
    """Run a process with these variables, and return its tracing status and its log."""
    clean = {name: value for name, value in os.environ.items() if not name.startswith("OTEL_")}
    command = [sys.executable, "-c", PROCESS, *arguments]
    done = subprocess.run(
        command, env={**clean, **variables}, capture_output=True, text=True, check=True
    )
    return done.stdout.strip(), done.stderr


@pytest.mark.long
@pytest.mark.processes
def test_names_headers_and_plain_addresses(collector: Collector) -> None:
    """OTEL_EXPORTER_OTLP_INSECURE decides TLS for an address without a scheme."""
    told, log = run(
        {
            "OTEL_EXPORTER_OTLP_ENDPOINT": collector.grpc,
            "OTEL_EXPORTER_OTLP_INSECURE": "true",
            "OTEL_EXPORTER_OTLP_HEADERS": "team=data",
            "OTEL_SERVICE_NAME": "orders",
            "OTEL_RESOURCE_ATTRIBUTES": "deployment.environment=test%20bench,service.name=no",
        }
    )
    assert (told, log) == ("True True", "")
    ((about, spans, headers),) = collector.received
    assert spans == ["work"]
    assert about["service.name"] == "orders"
    assert about["service.version"] == "1"
    assert about["deployment.environment"] == "test bench"
    assert headers["team"] == "data"


@pytest.mark.long
@pytest.mark.processes
def test_http_and_the_endpoint_of_our_own_settings(collector: Collector) -> None:
    """Conveyor's endpoint setting overrides OpenTelemetry's variable."""
    variables = {
        "OTEL_EXPORTER_OTLP_PROTOCOL": "http/protobuf",
        "OTEL_EXPORTER_OTLP_TRACES_ENDPOINT": "http://127.0.0.1:1",
    }
    assert run(variables, f"http://{collector.http}") == ("True True", "")
    ((about, spans, _),) = collector.received
    assert (about["service.name"], spans) == ("conveyor-test", ["work"])


@pytest.mark.processes
def test_a_sampler_may_leave_everything_out_and_an_address_alone_means_tls() -> None:
    """Nothing listens at this address, so any export would log an error."""
    variables = {"OTEL_EXPORTER_OTLP_ENDPOINT": "127.0.0.1:1", "OTEL_TRACES_SAMPLER": "always_off"}
    told, log = run(variables)
    assert told == "True True"
    assert "use http://127.0.0.1:1 for plaintext" in log
    assert len(log.splitlines()) == 1


@pytest.mark.processes
def test_what_opentelemetry_refuses_is_said_and_stops_nothing() -> None:
    """A company-wide setting that is invalid here must not stop the process."""
    told, log = run({"OTEL_TRACES_EXPORTER": "jaeger"})
    assert told == "False True"
    assert "tracing is disabled" in log
    assert "'jaeger' not found" in log


@pytest.mark.processes
def test_without_an_endpoint_nothing_of_the_sdk_is_imported() -> None:
    """Tracing is off by default and costs no startup time."""
    assert run({"OTEL_SERVICE_NAME": "orders"}) == ("False False", "")


@pytest.mark.parametrize(
    ("variables", "wanted"),
    [
        ({}, False),
        ({"OTEL_EXPORTER_OTLP_ENDPOINT": "http://a:1"}, True),
        ({"OTEL_EXPORTER_OTLP_TRACES_ENDPOINT": "http://a:1"}, True),
        ({"OTEL_EXPORTER_OTLP_ENDPOINT": "http://a:1", "OTEL_TRACES_EXPORTER": "none"}, False),
        ({"OTEL_EXPORTER_OTLP_ENDPOINT": "http://a:1", "OTEL_SDK_DISABLED": "true"}, False),
        ({"OTEL_TRACES_EXPORTER": "console"}, True),
        ({"OTEL_TRACES_EXPORTER": "none", "OTEL_METRICS_EXPORTER": "otlp"}, True),
    ],
)
def test_what_is_wanted(variables: dict[str, str], wanted: bool) -> None:
    """An endpoint enables tracing, and `none` disables it."""
    assert telemetry_is_wanted(variables) is wanted


def test_the_name_of_a_process() -> None:
    """OTEL_SERVICE_NAME takes precedence over the resource attribute."""
    attributes = {"OTEL_RESOURCE_ATTRIBUTES": "a=b, service.name=my%20orders"}
    assert process_name("router", {}) == "router"
    assert process_name("router", attributes) == "my orders"
    assert process_name("router", {**attributes, "OTEL_SERVICE_NAME": "orders"}) == "orders"


def test_an_absent_collector_does_not_hold_up_the_end() -> None:
    """Shutdown is bounded regardless of the collector."""

    class Provider:
        def shutdown(self) -> None:
            reachable.wait(60)
            flushed.append(self)

    reachable, flushed = threading.Event(), []
    Telemetry(Provider(), Provider()).shutdown(timeout_s=0.05)
    assert flushed == []
    reachable.set()

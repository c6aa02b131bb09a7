"""The root trace span of a command.

With `OTEL_EXPORTER_OTLP_ENDPOINT` set, one trace follows the command through the leader to the
resulting assignment. Otherwise, the OpenTelemetry SDK is not imported.
"""

import os
import socket
from collections.abc import Iterator
from contextlib import contextmanager


@contextmanager
def command_span(name: str) -> Iterator[None]:
    """Trace the enclosed code as one command, and flush the spans on exit."""
    if not any(variable.startswith("OTEL_") for variable in os.environ):
        yield
        return
    # These imports are slow, and most runs do not need them.
    from importlib.metadata import version  # noqa: PLC0415

    from opentelemetry import trace  # noqa: PLC0415

    from conveyor_grpc.telemetry import configure_telemetry, process_name  # noqa: PLC0415

    telemetry = configure_telemetry(
        process_name("conveyor-cli", os.environ),
        version=version("conveyor-cli"),
        instance_id=f"{socket.gethostname()}:{os.getpid()}",
    )
    try:
        with trace.get_tracer("conveyor_cli").start_as_current_span(name):
            yield
    finally:
        telemetry.shutdown()

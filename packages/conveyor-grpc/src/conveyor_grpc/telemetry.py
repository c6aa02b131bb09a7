"""Sets up tracing with OpenTelemetry's own configurator, so all `OTEL_*` variables work.

Requires the `process` extra. Libraries use only the OpenTelemetry API, and a process calls
`configure_telemetry` once before its event loop starts. The SDK is imported only if there is
something to export, because the import takes a third of the startup time.
"""

from __future__ import annotations

import atexit
import logging
import os
import threading
from collections.abc import Mapping
from typing import Any, Protocol
from urllib.parse import unquote

FLUSH_TIMEOUT_S = 3.0

_ENDPOINT, _TRACES_ENDPOINT = "OTEL_EXPORTER_OTLP_ENDPOINT", "OTEL_EXPORTER_OTLP_TRACES_ENDPOINT"
_TRACES = "OTEL_TRACES_EXPORTER"
_EXPORTERS = (_TRACES, "OTEL_METRICS_EXPORTER", "OTEL_LOGS_EXPORTER")

_log = logging.getLogger(__name__)


class Provider(Protocol):
    """An OpenTelemetry tracer, meter or logger provider."""

    def shutdown(self) -> None:
        """Flush the remaining data."""


class Telemetry:
    """The configured providers, if any. Shut them down last, or the final spans are lost."""

    def __init__(self, provider: Provider | None = None, *others: Provider) -> None:
        self._providers = () if provider is None else (provider, *others)

    @property
    def enabled(self) -> bool:
        """Whether anything is exported."""
        return bool(self._providers)

    def shutdown(self, timeout_s: float = FLUSH_TIMEOUT_S) -> None:
        """Flush for at most `timeout_s`, so that an unavailable collector cannot delay the exit."""
        providers, self._providers = self._providers, ()
        flushers = [
            threading.Thread(target=provider.shutdown, name="telemetry-flush", daemon=True)
            for provider in providers
        ]
        for flusher in flushers:
            flusher.start()
        for flusher in flushers:
            flusher.join(timeout_s / len(flushers))


def telemetry_is_wanted(environ: Mapping[str, str]) -> bool:
    """Return whether the `OTEL_*` variables configure any export."""
    if environ.get("OTEL_SDK_DISABLED", "").strip().lower() == "true":
        return False
    exporters = {name: environ.get(name, "").strip().lower() for name in _EXPORTERS}
    if environ.get("OTEL_CONFIG_FILE") or set(exporters.values()) - {"", "none"}:
        return True
    return not exporters[_TRACES] and any(map(environ.get, (_ENDPOINT, _TRACES_ENDPOINT)))


def process_name(default: str, environ: Mapping[str, str]) -> str:
    """Return the service name from the `OTEL_*` variables, or `default`."""
    return (
        environ.get("OTEL_SERVICE_NAME")
        or _resource_attributes(environ).get("service.name")
        or default
    )


def configure_telemetry(
    service_name: str,
    *,
    version: str,
    instance_id: str,
    endpoint: str | None = None,
    attributes: Mapping[str, str] | None = None,
) -> Telemetry:
    """Export spans to `endpoint`, and whatever else the `OTEL_*` variables configure.

    If OpenTelemetry rejects the configuration, the error is logged and nothing is exported.

    Args:
        service_name: The `service.name` of all spans, such as "conveyor-router".
        version: The `service.version`.
        instance_id: The `service.instance.id`: the node or sidecar ID.
        endpoint: `http://host:port` (plaintext) or `https://host:port`. Overrides the variables.
        attributes: Additional resource attributes.
    """
    if endpoint:
        os.environ[_ENDPOINT] = endpoint
        os.environ.pop(_TRACES_ENDPOINT, None)
    if not telemetry_is_wanted(os.environ):
        return Telemetry()
    if any(map(os.environ.get, (_ENDPOINT, _TRACES_ENDPOINT))):
        os.environ[_TRACES] = os.environ.get(_TRACES) or "otlp"
    from opentelemetry import _logs, metrics, trace  # noqa: PLC0415
    from opentelemetry.sdk._configuration import _OTelSDKConfigurator  # noqa: PLC0415

    class Configurator(_OTelSDKConfigurator):  # The class is designed for subclassing.
        pass

    resource = {
        "service.version": version,
        "service.instance.id": instance_id,
        **(attributes or {}),
        **_resource_attributes(os.environ),
        "service.name": service_name,
    }
    try:
        Configurator().configure(resource_attributes=resource)  # type: ignore[no-untyped-call]
    except (RuntimeError, ValueError, ImportError) as error:
        _log.warning(
            "tracing is disabled because the OpenTelemetry settings are invalid: %s", error
        )
        return Telemetry()
    _warn_of_tls()
    providers: list[Any] = [
        trace.get_tracer_provider(),
        metrics.get_meter_provider(),
        _logs.get_logger_provider(),
    ]
    for provider in providers:
        atexit.unregister(provider.shutdown)  # It can block for 30 s; `Telemetry` calls it instead.
    return Telemetry(*providers)


def _resource_attributes(environ: Mapping[str, str]) -> dict[str, str]:
    pairs = [pair.partition("=") for pair in environ.get("OTEL_RESOURCE_ATTRIBUTES", "").split(",")]
    return {key.strip(): unquote(value.strip()) for key, _, value in pairs if key.strip()}


def _warn_of_tls() -> None:
    """Warn that an endpoint without a scheme uses TLS, which most collectors do not."""
    endpoint = os.environ.get(_TRACES_ENDPOINT) or os.environ.get(_ENDPOINT, "")
    if endpoint and "://" not in endpoint and "OTEL_EXPORTER_OTLP_INSECURE" not in os.environ:
        _log.warning(
            "sending traces to %s over TLS because the endpoint has no scheme; use http://%s for "
            "plaintext",
            endpoint,
            endpoint,
        )

"""Prometheus, from Debian's package."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import contextmanager

from harness.servers.process import (
    ServerProcess,
    accepts_connections,
    server_directory,
    unprivileged,
)
from harness.servers.programs import debian_command


@contextmanager
def prometheus(configuration: str, port: int, files: Mapping[str, str]) -> Iterator[None]:
    """Run Prometheus on a loopback port, with files beside its configuration."""
    with server_directory("prometheus") as directory:
        for name, content in {**files, "prometheus.yml": configuration}.items():
            (directory / name).write_text(content)
        command = [
            *debian_command("prometheus", "prometheus"),
            f"--config.file={directory}/prometheus.yml",
            f"--storage.tsdb.path={directory}/data",
            f"--web.listen-address=127.0.0.1:{port}",
        ]
        with ServerProcess(command, directory, lambda: accepts_connections(port), **unprivileged()):
            yield

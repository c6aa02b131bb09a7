"""nginx as a reverse proxy."""

from __future__ import annotations

import subprocess
from collections.abc import Iterator, Mapping
from contextlib import contextmanager

from harness.servers.process import (
    ServerProcess,
    accepts_connections,
    server_directory,
    unprivileged,
)
from harness.servers.programs import debian_command

_TEMPORARY = ("client_body", "proxy", "fastcgi", "uwsgi", "scgi")


def version() -> str:
    """Fetch the server and return its version."""
    command = [*debian_command("nginx", "nginx"), "-v"]
    said = subprocess.check_output(command, stderr=subprocess.STDOUT, text=True)
    return said.partition("/")[2].split()[0]


@contextmanager
def nginx(server: str, port: int, files: Mapping[str, bytes]) -> Iterator[None]:
    """Run a `server` block that listens on a loopback port, with files beside its configuration."""
    temporary = "".join(f"{name}_temp_path {name};" for name in _TEMPORARY)
    configuration = (
        "daemon off; master_process off; pid nginx.pid; events {}\n"
        f"http {{ access_log off; {temporary}\n{server}\n}}"
    )
    with server_directory("nginx") as directory:
        for name, content in {**files, "nginx.conf": configuration.encode()}.items():
            (directory / name).write_bytes(content)
        command = [*debian_command("nginx", "nginx"), "-p", f"{directory}/", "-e", "stderr"]
        command += ["-c", "nginx.conf"]
        with ServerProcess(command, directory, lambda: accepts_connections(port), **unprivileged()):
            yield

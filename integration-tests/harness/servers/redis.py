"""Redis with a password and an append-only file."""

from __future__ import annotations

import subprocess
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Any

import redis

from conveyor_cli.processes import free_ports
from harness.servers.process import ServerProcess, accepts_connections, server_directory
from harness.servers.programs import debian_command

PASSWORD = "test-password"


def version() -> str:
    """Fetch the server and return its version."""
    command = [*debian_command("redis-server", "redis-server"), "--version"]
    return subprocess.check_output(command, text=True).partition("v=")[2].split()[0]


@dataclass
class RedisServer:
    """A running server, and a client for it."""

    port: int
    process: ServerProcess
    client: redis.Redis

    @property
    def login(self) -> dict[str, str]:
        """The connection settings of a connector."""
        return {"url": f"redis://127.0.0.1:{self.port}", "password": PASSWORD}

    def add(self, stream: str, entries: Iterable[dict[Any, Any]]) -> None:
        """Append entries to a stream."""
        with self.client.pipeline(transaction=False) as pipeline:
            for entry in entries:
                pipeline.xadd(stream, entry)
            pipeline.execute()


@contextmanager
def redis_server(*options: str) -> Iterator[RedisServer]:
    """Run a server on loopback."""
    (port,) = free_ports(1)
    command = [*debian_command("redis-server", "redis-server"), "--bind", "127.0.0.1"]
    command += ["--port", str(port), "--requirepass", PASSWORD, "--save", ""]
    command += ["--appendonly", "yes", "--appendfsync", "no", *options]
    with (
        server_directory("redis") as directory,
        ServerProcess(command, directory, lambda: accepts_connections(port)) as process,
        redis.Redis("127.0.0.1", port, password=PASSWORD, protocol=2, socket_timeout=60) as client,
    ):
        yield RedisServer(port, process, client)

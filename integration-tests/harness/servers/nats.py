"""NATS with JetStream, and a blocking client for tests."""

from __future__ import annotations

import asyncio
import json
import subprocess
from collections.abc import Awaitable, Callable, Iterable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Any

import nats
from nats.aio.client import Client

from conveyor_cli.processes import free_ports
from harness.servers.process import ServerProcess, accepts_connections, server_directory
from harness.servers.programs import debian_command

PASSWORD = "test-password"
USERS = f"""authorization {{ timeout: 60, users: [
  {{user: conveyor, password: {PASSWORD}}}
  {{user: viewer, password: {PASSWORD}, permissions: {{publish: ["$JS.API.STREAM.>"]}}}}
] }}"""


def version() -> str:
    """Fetch the server and return its version."""
    command = [*debian_command("nats-server", "nats-server"), "--version"]
    return subprocess.check_output(command, text=True).split()[-1].removeprefix("v")


@dataclass
class NatsServer:
    """A running server."""

    port: int
    process: ServerProcess

    @property
    def login(self) -> dict[str, str]:
        """The connection settings of a connector."""
        return {
            "url": f"nats://127.0.0.1:{self.port}",
            "username": "conveyor",
            "password": PASSWORD,
        }

    def run(self, work: Callable[[Client], Awaitable[Any]]) -> Any:
        """Call a function with a new connection."""

        async def connected() -> Any:
            url = self.login["url"]
            client = await nats.connect(url, user="conveyor", password=PASSWORD, connect_timeout=60)
            async with client:
                return await work(client)

        return asyncio.run(connected())

    def api(self, subject: str, /, **request: object) -> Any:
        """Call JetStream's API."""
        body = json.dumps(request).encode() if request else b""
        response = json.loads(self.run(lambda to: to.request(f"$JS.API.{subject}", body, 60)).data)
        assert "error" not in response, response
        return response

    def create(self, stream: str, **config: object) -> None:
        """Create a stream, by default for the subjects below its name."""
        self.api(
            f"STREAM.CREATE.{stream}", **{"name": stream, "subjects": [f"{stream}.>"], **config}
        )

    def state(self, stream: str) -> Any:
        """Return the counters of a stream."""
        return self.api(f"STREAM.INFO.{stream}")["state"]

    def publish(self, subject: str, payloads: Iterable[bytes]) -> None:
        """Publish messages, and wait until they are stored."""

        async def publish(client: Client) -> None:
            listed = list(payloads)
            for number, payload in enumerate(listed, 1):
                if number % 1000 and number < len(listed):
                    await client.publish(subject, payload)
                else:
                    await client.jetstream(timeout=60).publish(subject, payload)

        self.run(publish)

    def messages(self, stream: str) -> list[Any]:
        """Return the messages of a stream that has no gaps."""

        async def read(client: Client) -> list[Any]:
            api = client.jetstream(timeout=60)
            state = (await api.stream_info(stream)).state
            return [await api.get_msg(stream, state.first_seq + n) for n in range(state.messages)]

        return list(self.run(read))


@contextmanager
def nats_server(configuration: str = USERS) -> Iterator[NatsServer]:
    """Run a server on loopback."""
    (port,) = free_ports(1)
    with server_directory("nats") as directory:
        (directory / "nats.conf").write_text(
            f'listen: "127.0.0.1:{port}"\njetstream {{store_dir: "{directory}"}}\n{configuration}\n'
        )
        command = [*debian_command("nats-server", "nats-server"), "-c", "nats.conf"]
        with ServerProcess(command, directory, lambda: accepts_connections(port)) as process:
            yield NatsServer(port, process)

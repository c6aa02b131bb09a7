"""Mosquitto from Debian, with passwords, an ACL and a listener for mutual TLS."""

from __future__ import annotations

import getpass
import signal
import subprocess
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from paho.mqtt.client import Client, MQTTMessage, MQTTv5
from paho.mqtt.enums import CallbackAPIVersion
from paho.mqtt.packettypes import PacketTypes
from paho.mqtt.properties import Properties

from conveyor_cli.processes import free_ports
from harness.servers.certificates import self_signed
from harness.servers.process import ServerProcess, accepts_connections, server_directory
from harness.servers.programs import debian_command

PASSWORD = "test-p@ssword"
_RIGHTS = {"admin": "readwrite", "reader": "read", "writer": "write"}
_CONFIG = """
user {user}
password_file passwords
acl_file acl
persistence true
max_queued_messages 1000000
set_tcp_nodelay true
listener {port} 127.0.0.1
{settings}
listener {tls_port} 127.0.0.1
cafile {ca}
certfile {ca}
keyfile {key}
require_certificate true
"""


def version() -> str:
    """Fetch the server and return its version."""
    command = [*debian_command("mosquitto", "mosquitto"), "-h"]
    return subprocess.run(command, capture_output=True, text=True, check=False).stdout.split()[2]


def run_until(client: Client, condition: Callable[[], object]) -> None:
    """Run a client's network loop until a condition holds."""
    deadline = time.monotonic() + 120
    while not condition():
        assert client.loop() == 0 and time.monotonic() < deadline


class Mosquitto:
    """A broker with the users `admin`, `reader` and `writer`, and a client for it."""

    def __init__(self, directory: Path, settings: str) -> None:
        self.port, self.tls_port = free_ports(2)
        self.ca, self.key = self_signed(directory)
        config = _CONFIG.format(**vars(self), user=getpass.getuser(), settings=settings)
        (directory / "mosquitto.conf").write_text(config)
        acl = "".join(f"user {user}\ntopic {right} #\n" for user, right in _RIGHTS.items())
        (directory / "acl").write_text(acl)
        (directory / "passwords").write_text("".join(f"{user}:{PASSWORD}\n" for user in _RIGHTS))
        hashing = [*debian_command("mosquitto", "mosquitto_passwd"), "-U", "passwords"]
        subprocess.run(hashing, cwd=directory, check=True)
        self.process = ServerProcess(
            [*debian_command("mosquitto", "mosquitto"), "-c", "mosquitto.conf"],
            directory,
            lambda: accepts_connections(self.tls_port),
            stop_signal=signal.SIGTERM,
        )

    def login(self, user: str, port: int | None = None) -> dict[str, str]:
        """Return the connection settings of a connector."""
        url = f"mqtt://127.0.0.1:{port or self.port}"
        return {"url": url, "username": user, "password": PASSWORD}

    @contextmanager
    def client(self, session: str = "", window: int = 65535) -> Iterator[Client]:
        """Yield a client of `admin` with manual acknowledgements. A named session persists."""
        client = Client(CallbackAPIVersion.VERSION2, session, protocol=MQTTv5, manual_ack=True)
        client.username_pw_set("admin", PASSWORD)
        properties = Properties(PacketTypes.CONNECT)
        properties.SessionExpiryInterval, properties.ReceiveMaximum = 3600 * bool(session), window
        client.connect("127.0.0.1", self.port, clean_start=not session, properties=properties)
        run_until(client, client.is_connected)
        try:
            yield client
        finally:
            client.disconnect()

    def queued(self, session: str, topic: str) -> list[MQTTMessage]:
        """Subscribe a session to a topic, and return its messages without acknowledging them."""
        messages: list[MQTTMessage] = []
        responses: list[object] = []
        with self.client(session) as client:
            client.on_message = lambda _, __, message: messages.append(message)
            client.on_subscribe = lambda *response: responses.append(response)
            client.subscribe(topic, 1)
            run_until(client, lambda: responses)
        return messages

    def publish(self, topic: str, payloads: Iterable[bytes], qos: int = 1, **options: Any) -> None:
        """Publish messages, and wait for the broker."""
        with self.client() as client:
            for payload in payloads:
                run_until(client, client.publish(topic, payload, qos, **options).is_published)


@contextmanager
def mosquitto(settings: str = "") -> Iterator[Mosquitto]:
    """Run a new broker, with more lines for its configuration file."""
    with server_directory("mosquitto") as directory:
        server = Mosquitto(directory, settings)
        with server.process:
            yield server

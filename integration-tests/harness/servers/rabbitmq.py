"""RabbitMQ from conda-forge, with its own epmd. Erlang's distribution is on loopback, too."""

from __future__ import annotations

import json
import os
import subprocess
import warnings
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pika
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization

from conveyor_cli.processes import free_ports
from harness.servers.certificates import self_signed
from harness.servers.process import ServerProcess, accepts_connections, server_directory
from harness.servers.programs import conda_program

PASSWORD = "test-p@ssword"
MESSAGE_BYTES_MAX = 5 << 20
_RIGHTS = {"admin": "configure write read", "reader": "read", "writer": "write"}
_ERLANG_FLAGS = "+sbwt none -start_epmd false -kernel inet_dist_use_interface {127,0,0,1}"
_CONFIG = """
listeners.tcp.1 = 127.0.0.1:{port}
listeners.ssl.1 = 127.0.0.1:{tls_port}
distribution.listener.interface = 127.0.0.1
ssl_options.cacertfile = {ca}
ssl_options.certfile = {ca}
ssl_options.keyfile = {key}
ssl_options.verify = verify_peer
ssl_options.fail_if_no_peer_cert = false
ssl_cert_login_from = common_name
auth_mechanisms.1 = PLAIN
auth_mechanisms.2 = EXTERNAL
load_definitions = {directory}/definitions.json
max_message_size = {size}
"""


def _programs() -> Path:
    return conda_program("rabbitmq-server", "4.2", "rabbitmq-server").parent


def version() -> str:
    """Fetch the server and return its version."""
    return next(_programs().parent.glob("lib/rabbitmq/**/plugins/rabbit-*")).name.partition("-")[2]


class RabbitMQ:
    """A broker with the users `admin`, `reader` and `writer`, and a client for it."""

    def __init__(self, directory: Path, size: int) -> None:
        self.port, self.tls_port, epmd_port, distribution_port = free_ports(4)
        self.ca, self.key = self_signed(directory)
        config = _CONFIG.format(**vars(self), directory=directory, size=size)
        (directory / "rabbitmq.conf").write_text(config)
        (directory / "advanced.config").write_text("[{rabbit, [{channel_tick_interval, 500}]}].")
        (directory / "definitions.json").write_text(json.dumps(_definitions()))
        (directory / "plugins").write_text("[rabbitmq_auth_mechanism_ssl].")
        self._environment = {
            "PATH": f"{_programs()}{os.pathsep}{os.environ['PATH']}",
            "HOME": str(directory),
            "ERL_AFLAGS": _ERLANG_FLAGS,
            "ERL_CRASH_DUMP_SECONDS": "0",
            "ERL_EPMD_ADDRESS": "127.0.0.1",
            "ERL_EPMD_PORT": str(epmd_port),
            "RABBITMQ_NODENAME": "rabbit@localhost",
            "RABBITMQ_DIST_PORT": str(distribution_port),
            "RABBITMQ_CONFIG_FILE": f"{directory}/rabbitmq.conf",
            "RABBITMQ_ADVANCED_CONFIG_FILE": f"{directory}/advanced.config",
            "RABBITMQ_ENABLED_PLUGINS_FILE": f"{directory}/plugins",
            "RABBITMQ_MNESIA_BASE": f"{directory}/data",
            "RABBITMQ_LOG_BASE": str(directory),
            "RABBITMQ_LOGS": "-",
            "RUNNING_UNDER_SYSTEMD": "true",  # The script then replaces itself with the server.
        }
        self.epmd = self._process("epmd", directory, epmd_port)
        self.process = self._process("rabbitmq-server", directory, self.tls_port)

    def _process(self, name: str, directory: Path, port: int) -> ServerProcess:
        return ServerProcess(
            [name], directory, lambda: accepts_connections(port), environment=self._environment
        )

    def login(self, user: str, port: int | None = None) -> dict[str, str]:
        """Return the connection settings of a connector."""
        url = f"amqp://127.0.0.1:{port or self.port}"
        return {"url": url, "username": user, "password": PASSWORD}

    def certificate_of(self, user: str) -> str:
        """Return a client certificate for `key`. Erlang rejects a self-signed one."""
        ca = x509.load_pem_x509_certificate(self.ca.read_bytes())
        key: Any = serialization.load_pem_private_key(self.key.read_bytes(), None)
        name = x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, user)])
        period = ca.not_valid_before_utc, ca.not_valid_after_utc
        builder = x509.CertificateBuilder(ca.subject, name, key.public_key(), 2, *period)
        return builder.sign(key, hashes.SHA256()).public_bytes(serialization.Encoding.PEM).decode()

    def control(self, *arguments: str) -> None:
        """Run `rabbitmqctl`."""
        subprocess.run(["rabbitmqctl", *arguments], env=os.environ | self._environment, check=True)

    @contextmanager
    def channel(self) -> Iterator[Any]:
        """Yield a blocking channel of `admin`."""
        login = pika.PlainCredentials("admin", PASSWORD)
        parameters = pika.ConnectionParameters("127.0.0.1", self.port, "/", login)
        with warnings.catch_warnings(action="ignore", category=DeprecationWarning):
            connection = pika.BlockingConnection(parameters)
        with connection:
            yield connection.channel()

    def declare(self, queue: str, arguments: dict[str, Any] | None = None) -> None:
        """Create a durable queue."""
        with self.channel() as channel:
            channel.queue_declare(queue, durable=True, arguments=arguments)

    def publish(self, queue: str, bodies: Iterable[bytes], **properties: Any) -> None:
        """Store persistent messages."""
        with self.channel() as channel:
            channel.tx_select()
            persistent = pika.BasicProperties(delivery_mode=2, **properties)
            for body in bodies:
                channel.basic_publish("", queue, body, persistent)
            channel.tx_commit()

    def take(self, queue: str) -> list[tuple[Any, Any, bytes]]:
        """Remove the ready messages, and return the method, properties and body of each."""
        with self.channel() as channel:
            return list(iter(lambda: channel.basic_get(queue, auto_ack=True), (None, None, None)))

    def state(self, queue: str) -> Any:
        """Return the `message_count` and `consumer_count` of a queue."""
        with self.channel() as channel:
            return channel.queue_declare(queue, passive=True).method


def _definitions() -> dict[str, Any]:
    return {
        "vhosts": [{"name": "/"}],
        "users": [{"name": user, "password": PASSWORD, "tags": []} for user in _RIGHTS],
        "permissions": [
            {"user": user, "vhost": "/"}
            | {right: ".*" if right in rights else "^$" for right in _RIGHTS["admin"].split()}
            for user, rights in _RIGHTS.items()
        ],
    }


@contextmanager
def rabbitmq(message_bytes_max: int = MESSAGE_BYTES_MAX) -> Iterator[RabbitMQ]:
    """Run a new broker."""
    with server_directory("rabbitmq", in_memory=True) as directory:
        server = RabbitMQ(directory, message_bytes_max)
        with server.epmd, server.process:
            yield server

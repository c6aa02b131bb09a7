"""PgBouncer in transaction mode."""

from __future__ import annotations

import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from urllib.parse import urlsplit

from conveyor_cli.processes import free_ports
from harness.servers.postgresql import accepts_sessions
from harness.servers.process import ServerProcess, server_directory, unprivileged
from harness.servers.programs import debian_command


def version() -> str:
    """Fetch the server and return its version."""
    command = [*debian_command("pgbouncer", "pgbouncer"), "--version"]
    return subprocess.check_output(command, text=True).split()[1]


@contextmanager
def pgbouncer(database: str, **settings: object) -> Iterator[str]:
    """Run a pool in front of the database with this URI; yield the URI that leads through it."""
    server = urlsplit(database)
    name = server.path.lstrip("/")
    (port,) = free_ports(1)
    uri = f"postgresql://{server.username}@127.0.0.1:{port}/{name}"
    own = {
        "listen_addr": "127.0.0.1",
        "listen_port": port,
        "unix_socket_dir": "",
        "auth_type": "any",
        "pool_mode": "transaction",
    }
    lines = [
        "[databases]",
        f"{name} = host={server.hostname} port={server.port} user={server.username}",
        "[pgbouncer]",
        *(f"{key} = {value}" for key, value in (own | settings).items()),
    ]
    command = [*debian_command("pgbouncer", "pgbouncer"), "pgbouncer.ini"]
    with server_directory("pgbouncer") as directory:
        (directory / "pgbouncer.ini").write_text("".join(f"{line}\n" for line in lines))
        with ServerProcess(command, directory, lambda: accepts_sessions(uri), **unprivileged()):
            yield uri

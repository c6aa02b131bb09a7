"""PostgreSQL. `TEST_POSTGRESQL_VERSION` selects the major version."""

from __future__ import annotations

import os
import signal
import subprocess
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import psycopg

from conveyor_cli.processes import free_ports
from harness.servers.process import ServerProcess, server_directory, unprivileged
from harness.servers.programs import conda_program

VERSIONS = ("18", "14")
"""The default version first, then the oldest that is tested."""
LOGICAL = {"wal_level": "logical", "max_replication_slots": 100, "max_wal_senders": 50}
"""The settings of a server for change data capture."""


def postgresql_program(name: str = "postgres") -> Path:
    """Return one of PostgreSQL's programs, such as `pg_dump`."""
    version = os.environ.get("TEST_POSTGRESQL_VERSION", VERSIONS[0])
    installed = Path("/usr/lib/postgresql", version, "bin", name)
    return installed if installed.exists() else conda_program("postgresql", version, name)


def version() -> str:
    """Fetch the server and return its version."""
    return subprocess.check_output([postgresql_program(), "--version"], text=True).split()[2]


def accepts_sessions(uri: str) -> bool:
    """Tell whether a client can log in."""
    try:
        psycopg.connect(uri).close()
    except psycopg.OperationalError:
        return False
    return True


class PostgresServer(ServerProcess):
    """A new cluster in `directory`, which trusts every role. `uri` is that of its superuser."""

    def __init__(
        self, directory: Path, standby_of: PostgresServer | None = None, **settings: object
    ) -> None:
        (self.port,) = free_ports(1)
        self.uri = f"postgresql://postgres@127.0.0.1:{self.port}/postgres"
        self.data = directory / "data"
        program = "initdb"
        options = ["--username=postgres", "--auth=trust", "--encoding=UTF8", "--locale=C"]
        if standby_of:
            program = "pg_basebackup"
            options = ["-d", standby_of.uri, "--checkpoint=fast", "--write-recovery-conf"]
            options += ["--create-slot", f"--slot=standby_{self.port}"]
        subprocess.run(
            [postgresql_program(program), *options, "--no-sync", "-D", self.data],
            cwd=directory,
            stdout=subprocess.DEVNULL,
            check=True,
            **unprivileged(),
        )
        own = {"listen_addresses": "127.0.0.1", "port": self.port, "unix_socket_directories": ""}
        with (self.data / "postgresql.conf").open("a") as file:
            file.writelines(f"{name} = '{value}'\n" for name, value in (own | settings).items())
        super().__init__(
            [postgresql_program(), "-D", self.data],
            directory,
            lambda: accepts_sessions(self.uri),
            # An immediate shutdown: unlike SIGKILL it also ends the backends.
            stop_signal=signal.SIGQUIT,
            **unprivileged(),
        )


@contextmanager
def postgresql_server(**settings: Any) -> Iterator[PostgresServer]:
    """Run a server with these settings, for a test that restarts or reconfigures it."""
    with server_directory("postgresql") as directory, PostgresServer(directory, **settings) as one:
        yield one


@contextmanager
def shared_postgresql(**settings: Any) -> Iterator[str]:
    """Run a server that avoids the disk; yield the URI of its superuser.

    Each test's database has 300 files, and syncing and deleting them takes longer than most tests.
    """
    with (
        server_directory("postgresql", in_memory=True) as directory,
        PostgresServer(directory, fsync="off", max_wal_size="128MB", **settings) as server,
    ):
        yield server.uri


@contextmanager
def postgresql() -> Iterator[str]:
    """Run a server; yield the URI of its superuser."""
    with postgresql_server() as server:
        yield server.uri


def make_database(server: str, name: str) -> str:
    """Create an empty database; return its URI."""
    with closing(psycopg.connect(server, autocommit=True)) as connection:
        connection.execute(f'CREATE DATABASE "{name}"'.encode())
    return urlsplit(server)._replace(path=f"/{name}").geturl()


def drop_database(server: str, name: str) -> None:
    """Drop a database, even if clients are still connected."""
    with closing(psycopg.connect(server, autocommit=True)) as connection:
        connection.execute(f'DROP DATABASE "{name}" WITH (FORCE)'.encode())

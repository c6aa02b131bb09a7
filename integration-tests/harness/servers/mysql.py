"""MariaDB from Debian, or MySQL from conda-forge if `TEST_MYSQL_VERSION` names one, such as 8.4."""

from __future__ import annotations

import os
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pymysql

from conveyor_cli.processes import free_ports
from harness.servers.process import ServerProcess, server_directory, unprivileged
from harness.servers.programs import conda_program, debian_command

_OPTIONS = (
    "--innodb-buffer-pool-size=32M",
    "--innodb-flush-log-at-trx-commit=2",
    "--innodb-use-native-aio=0",
    "--skip-name-resolve",
)
_BINLOG = (
    "--log-bin=binlog",
    "--binlog-format=ROW",
    "--binlog-row-metadata=FULL",
    "--sync-binlog=1",
)
_GTIDS = ("--gtid-mode=ON", "--enforce-gtid-consistency=ON")
_ROOT = "CREATE USER root@'127.0.0.1';\nGRANT ALL ON *.* TO root@'127.0.0.1' WITH GRANT OPTION;\n"


def _command() -> list[str]:
    if chosen := os.environ.get("TEST_MYSQL_VERSION"):
        return [str(conda_program("mysql-server", chosen, "mysqld")), "--no-defaults"]
    command = debian_command("mariadb-server-core", "mariadbd")
    base = Path(shutil.which(command[-1]) or command[-1]).parents[1]
    return [*command, "--no-defaults", f"--basedir={base}"]


def version() -> str:
    """Fetch the server and return its version."""
    return subprocess.check_output([*_command(), "--version"], text=True).split()[2]


def connect(port: int, database: str | None = None) -> pymysql.Connection:
    """Connect as the superuser, with autocommit."""
    return pymysql.connect(
        host="127.0.0.1", port=port, user="root", database=database, autocommit=True
    )


def _accepts_sessions(port: int) -> bool:
    try:
        connect(port).close()
    except pymysql.Error:
        return False
    return True


def _initialization(command: list[str]) -> tuple[str, str]:
    """Return the option and the input with which the server creates its system tables."""
    if not command[-1].startswith("--basedir="):
        return "--initialize-insecure", _ROOT
    share = Path(command[-1].partition("=")[2], "share")
    tables = next(share.glob("m*/m*_system_tables.sql")).read_text()
    return (
        "--bootstrap",
        f"CREATE DATABASE mysql;\nUSE mysql;\n{tables}\nFLUSH PRIVILEGES;\n{_ROOT}",
    )


@contextmanager
def mysql_server() -> Iterator[int]:
    """Run a new server on loopback, whose user `root` has no password; yield its port."""
    with mysql_process() as (port, _):
        yield port


@contextmanager
def mysql_process(*, binlog: bool = False) -> Iterator[tuple[int, ServerProcess]]:
    """Like `mysql_server`, but also yield the process. `binlog` prepares it for change capture."""
    (port,) = free_ports(1)
    with server_directory("mysql", in_memory=True) as directory:
        command = _command()
        option, script = _initialization(command)
        is_mysql = option != "--bootstrap"
        (directory / "init.sql").write_text(script)
        command += [*_OPTIONS, f"--datadir={directory}/data", f"--tmpdir={directory}"]
        command += ["--mysqlx=OFF"] if is_mysql else ["--innodb-log-file-size=8M"]
        subprocess.run(["mkdir", "data"], cwd=directory, check=True, **unprivileged())
        done = subprocess.run(
            [*command, "--skip-log-bin", option, *[f"--init-file={directory}/init.sql"] * is_mysql],
            input=script,
            text=True,
            capture_output=True,
            cwd=directory,
            check=False,
            **unprivileged(),
        )
        assert done.returncode == 0, done.stderr[-3000:]
        command += ["--bind-address=127.0.0.1", f"--port={port}", f"--socket={directory}/socket"]
        logging = [*_BINLOG, *_GTIDS * is_mysql, f"--server-id={port}", "--log-slave-updates"]
        command += logging if binlog else ["--skip-log-bin"]
        with ServerProcess(
            command, directory, lambda: _accepts_sessions(port), **unprivileged()
        ) as process:
            yield port, process

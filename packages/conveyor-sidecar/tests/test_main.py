"""The sidecar command: its help, invalid settings and exit codes."""

from __future__ import annotations

import contextlib
import os
import re
import signal
import subprocess
import sys
import time
import urllib.request
from importlib.metadata import version
from pathlib import Path

import pytest
from click.testing import CliRunner

from conveyor_config import SidecarSettings, variables
from conveyor_sdk.carrier.native import description
from conveyor_sidecar.main import main

PATIENCE_S = 90
"""The timeout for starting a process, which is slow on a busy machine."""


def test_help_teaches_every_variable() -> None:
    """`--help` lists every variable at the start of a line."""
    text = CliRunner().invoke(main, ["--help"]).output
    for variable in variables(SidecarSettings):
        assert re.search(rf"^  {variable}(  |$)", text, re.MULTILINE), variable
    assert "\b" not in text


@pytest.mark.long
@pytest.mark.processes
def test_version() -> None:
    """`--version` shows the distribution's version, and whether the loops are compiled."""
    installed = version("conveyor-sidecar")
    native = [sys.executable, "-m", "conveyor_sidecar", "--version"]
    plain = {**os.environ, "CONVEYOR_NATIVE": "false"}
    said = subprocess.run(native, capture_output=True, text=True, check=True, env=plain).stdout
    assert said == f"conveyor-sidecar, version {installed} (pure Python)\n"
    said = CliRunner().invoke(main, ["--version"]).output
    assert said == f"conveyor-sidecar, version {installed} ({description()})\n"


@pytest.mark.parametrize(
    ("environment", "words"),
    [
        ({"GRPC_PORT": "ninety"}, "GRPC_PORT"),
        ({"DISCOVERY_START_PORT": "9", "DISCOVERY_END_PORT": "8"}, "DISCOVERY_END_PORT"),
        ({"LISTEN_HOST": "0.0.0.0"}, "CONVEYOR_INSECURE"),
        ({"CONVEYOR_DATA_PLANE__CONECTIONS_MAX": "3"}, "CONVEYOR_DATA_PLANE__CONNECTIONS_MAX"),
    ],
)
def test_settings_that_are_refused(environment: dict[str, str], words: str) -> None:
    """An invalid setting exits with code 2 and a message that names the variable."""
    result = CliRunner().invoke(main, [], env=environment)
    assert result.exit_code == 2
    assert words in result.output


def started(
    tmp_path: Path, port: int, stderr: int = subprocess.PIPE, **more: str
) -> subprocess.Popen[str]:
    return subprocess.Popen(
        [sys.executable, "-m", "conveyor_sidecar"],
        env={
            **os.environ,
            "GRPC_PORT": str(port),
            "CLUSTER_ENDPOINT": "127.0.0.1:1",
            "DISCOVERY_START_PORT": "2",
            "DISCOVERY_END_PORT": "2",
            "CONVEYOR_DATA_DIR": str(tmp_path / "data"),
            **more,
        },
        stderr=stderr,
        text=True,
    )


@pytest.mark.long
@pytest.mark.processes
@pytest.mark.slow
def test_the_process_waits_for_routers_and_ends_cleanly(tmp_path: Path, free_port: int) -> None:
    """A sidecar starts without routers, and exits with 0 on SIGTERM.

    A second one on the same directory or port exits with a distinct code for each.
    """
    process = started(tmp_path, free_port)
    deadline = time.monotonic() + PATIENCE_S
    lock = tmp_path / "data" / "sidecar-id"
    while not lock.exists() and time.monotonic() < deadline:
        time.sleep(0.02)
    second = started(tmp_path, free_port)
    assert "in use by another sidecar" in second.communicate(timeout=PATIENCE_S)[1]
    assert second.returncode == 4
    third = started(tmp_path, free_port, CONVEYOR_DATA_DIR=str(tmp_path / "other"))
    assert "GRPC_PORT" in third.communicate(timeout=PATIENCE_S)[1]
    assert third.returncode == 3
    process.send_signal(signal.SIGTERM)
    process.send_signal(signal.SIGTERM)  # Process managers signal both the group and its leader.
    _, log = process.communicate(timeout=PATIENCE_S)
    assert process.returncode == 0, log


@pytest.mark.long
@pytest.mark.slow
def test_a_sidecar_whose_log_nobody_reads_goes_on_and_ends(
    tmp_path: Path, free_port: int, metrics_port: int
) -> None:
    """A sidecar runs and stops even if its log pipe is full from the start."""
    reader, writer = os.pipe()
    with subprocess.Popen(["head", "-c", "200000", "/dev/zero"], stdout=writer) as filler:
        time.sleep(0.5)
        process = started(
            tmp_path, free_port, writer, METRICS_PORT=str(metrics_port), CONVEYOR_LOG__LEVEL="debug"
        )
        try:
            deadline = time.monotonic() + PATIENCE_S
            page = b""
            while b"conveyor_sidecar_log_lines_dropped_total 0.0" not in page:
                assert time.monotonic() < deadline
                with contextlib.suppress(OSError):
                    page = urllib.request.urlopen(f"http://127.0.0.1:{metrics_port}/metrics").read()
                time.sleep(0.1)
            process.send_signal(signal.SIGTERM)
            assert process.wait(PATIENCE_S) == 0
        finally:
            process.kill()
            filler.kill()
    os.close(reader)
    os.close(writer)

"""Fixtures that run user programs in a separate process."""

from __future__ import annotations

import os
import socket
import subprocess
import sys
import textwrap
from contextlib import contextmanager

import grpc
import pytest

from conveyor_sdk.wire import info_pb2, info_pb2_grpc


@contextmanager
def _program(text, **environ):
    inherited = {key: value for key, value in os.environ.items() if not key.startswith("GRPC_")}
    process = subprocess.Popen(
        [sys.executable, "-c", textwrap.dedent(text)],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
        env={**inherited, **{key: str(value) for key, value in environ.items()}},
    )
    try:
        yield process
    finally:
        process.kill()
        process.communicate()


@contextmanager
def _connected(port):
    with grpc.insecure_channel(f"127.0.0.1:{port}") as channel:
        stub = info_pb2_grpc.ServiceInfoStub(channel)
        stub.Describe(info_pb2.DescribeRequest(), wait_for_ready=True, timeout=30)
        yield channel


@pytest.fixture
def free_port():
    """Return a function that finds a free port."""

    def find():
        with socket.create_server(("127.0.0.1", 0)) as probe:
            return probe.getsockname()[1]

    return find


@pytest.fixture
def program():
    """Run a program from its source text, and kill it on exit from the context."""
    return _program


@pytest.fixture
def connected():
    """Yield a channel to a port once the program there responds."""
    return _connected

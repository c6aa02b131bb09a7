"""A waiting worker preloads libraries, but not at the expense of its pipeline."""

import socket
from importlib import import_module
from unittest.mock import Mock

import pytest

from conveyor_connectors.host import preloading


def test_every_step_works():
    """`preload` ignores errors, so nothing else would notice a renamed module."""
    assert list(preloading._steps(["files", "sql"]))[-1].name == "preload"


@pytest.mark.parametrize(
    ("connectors", "sent", "imports"),
    [(["files"], b"", True), (["files"], b"{", False), (["stdout"], b"", False)],
)
def test_only_a_waiting_worker_imports(monkeypatch, connectors, sent, imports):
    monkeypatch.setattr(preloading, "gc", Mock())
    monkeypatch.setattr(preloading, "import_module", spy := Mock(wraps=import_module))
    host, worker = socket.socketpair()
    with host, worker:
        host.sendall(sent)
        preloading.preload(connectors, worker.fileno())
    assert spy.called == imports

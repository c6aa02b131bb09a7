"""Keeps a server's signals and sockets away from its forked children.

`multiprocessing`, `ProcessPoolExecutor` and `os.fork` copy the whole process, but two things must
not be shared with the copy:

- Signals. The event loop learns of a signal through a socket pair (`signal.set_wakeup_fd`) that the
  child inherits, so SIGTERM to a worker would stop the server. In a child, SIGTERM gets its default
  action back, so that a pool can terminate its workers. SIGINT is ignored, because Ctrl-C reaches
  the whole process group and the server needs its workers while it drains.
- Sockets. A child's copy keeps a connection open after the server is killed. Callers would then
  wait until the last worker exits, and the next server could not bind the port. A child therefore
  closes the server's listening and accepted sockets, and its connections to a sidecar. gRPC does
  not expose its descriptors, so they are identified by address.

A child that calls `exec` (`subprocess`, and `multiprocessing` with `spawn` or `forkserver`)
inherits neither. A forked child cannot use gRPC itself, which is a limitation of gRPC.

gRPC's own fork support is meant for clients and is on by default. In a server, it starts threads in
the child that crash about one child in four, so it is disabled unless the environment overrides
that. gRPC reads the setting on import, so the package imports this module first.
"""

from __future__ import annotations

import logging
import os
import signal
import socket
import sys
import threading
from collections import Counter
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from typing import Any

_VARIABLE = "GRPC_ENABLE_FORK_SUPPORT"
_risky = "grpc" in sys.modules and _VARIABLE not in os.environ
_risky = os.environ.setdefault(_VARIABLE, "0").lower() in ("1", "true", "yes") or _risky

_log = logging.getLogger("conveyor_sdk.forks")

STOP_SIGNALS = (signal.SIGTERM, signal.SIGINT)
"""The signals that ask a process to stop."""
_IN_CHILDREN = {signal.SIGTERM: signal.SIG_DFL, signal.SIGINT: signal.SIG_IGN}
"""Their actions in a child, if the parent's event loop was handling them."""

Place = int | str
"""A listening address: a TCP port, a Unix socket's path, or `@name` for an abstract socket."""

_DESCRIPTORS = "/proc/self/fd" if sys.platform == "linux" else "/dev/fd"


class _Serving:
    """The sockets of this process that its children must not keep."""

    def __init__(self) -> None:
        self.places: Counter[Place] = Counter()
        self.peers: Counter[str] = Counter()
        self.watched = False
        self.warned = not _risky
        self._thread = threading.local()

    def watch(self) -> None:
        """Register the fork hooks, which cannot be unregistered."""
        if not self.watched and hasattr(os, "register_at_fork"):
            self.watched = True
            os.register_at_fork(
                before=self._before, after_in_parent=self._after, after_in_child=self._in_child
            )

    def _before(self) -> None:
        if not self.warned and any(self.places.values()):
            self.warned = True
            _log.warning(
                "forked children of this service may crash because gRPC's fork support is on; "
                "import conveyor_sdk before grpc, or set %s=0",
                _VARIABLE,
            )
        # A signal between the fork and `_in_child` would otherwise reach the server.
        if any(self.places.values()):
            self._thread.mask = signal.pthread_sigmask(signal.SIG_BLOCK, STOP_SIGNALS)

    def _after(self) -> None:
        mask = self._thread.__dict__.pop("mask", None)
        if mask is not None:
            signal.pthread_sigmask(signal.SIG_SETMASK, mask)

    def _in_child(self) -> None:
        if any(self.places.values()) and signal.set_wakeup_fd(-1) != -1:
            for number, effect in _IN_CHILDREN.items():
                if callable(signal.getsignal(number)):
                    signal.signal(number, effect)
        _let_go(self.places, self.peers)
        self.places.clear()
        self.peers.clear()
        self._after()


_serving = _Serving()


@contextmanager
def own_sockets(places: Iterable[Place]) -> Iterator[None]:
    """Close these listeners and their connections in children forked within the block."""
    kept = list(places)
    _serving.watch()
    _serving.places.update(kept)
    try:
        yield
    finally:
        _serving.places.subtract(kept)


@contextmanager
def own_connection(address: str) -> Iterator[None]:
    """Close connections to `host:port` or `unix:path` in children forked within the block."""
    host, _, port = address.rpartition(":")
    peer = port if host == "unix" else _remote(host.strip("[]"), port)
    _serving.watch()
    _serving.peers[peer] += 1
    try:
        yield
    finally:
        _serving.peers[peer] -= 1


def _let_go(places: Counter[Place], peers: Counter[str]) -> None:
    """Close this process's copies of the sockets at these places or connected to these peers.

    The descriptors are pointed at the null device rather than freed, because objects copied from
    the parent still own those numbers and may close them.
    """
    if not any(places.values()) and not any(peers.values()):
        return
    nothing = os.open(os.devnull, os.O_RDWR)
    for name in os.listdir(_DESCRIPTORS):  # noqa: PTH208 - numbers, not paths
        place, peer = _ends_of(int(name))
        if places[place] > 0 or peers[peer] > 0:
            os.dup2(nothing, int(name), inheritable=False)
    os.close(nothing)


def _ends_of(descriptor: int) -> tuple[Place, str]:
    """Return the local address and the peer of a stream socket, or empty strings."""
    try:
        found = socket.socket(fileno=descriptor)
    except OSError:
        return "", ""
    try:
        if found.type != socket.SOCK_STREAM:
            return "", ""
        if found.family == socket.AF_UNIX:
            return _path(found.getsockname()), _path(_peer_of(found))
        if found.family in (socket.AF_INET, socket.AF_INET6):
            peer = _peer_of(found)
            return int(found.getsockname()[1]), _remote(peer[0], peer[1]) if peer else ""
        return "", ""
    finally:
        found.detach()


def _peer_of(connection: socket.socket) -> Any:
    try:
        return connection.getpeername()
    except OSError:
        return ""


def _path(name: str | bytes) -> str:
    return f"@{os.fsdecode(name[1:])}" if isinstance(name, bytes) else name


def _remote(host: str, port: object) -> str:
    """Return a peer's address, with all loopback names normalized to `localhost`."""
    near = host in ("localhost", "::1") or host.removeprefix("::ffff:").startswith("127.")
    return f"{'localhost' if near else host}:{port}"

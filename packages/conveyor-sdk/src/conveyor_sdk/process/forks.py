"""Forked children of a process that serves: its signals and its sockets are not theirs.

`multiprocessing`, `ProcessPoolExecutor` and `os.fork` copy the whole process. Two things of a
server must not be shared with a copy:

* Signals. The event loop hears of a signal by a byte on a pair of sockets (`signal.set_wakeup_fd`),
  which the child has as well: SIGTERM for a worker would stop the server. In a child, SIGTERM
  has its default effect again, so that a pool can end its workers. SIGINT is ignored: Ctrl-C
  reaches the whole process group, and the server still needs its workers for the calls that it
  finishes; it ends them itself.
* Sockets. While a child has a copy of a connection, the connection outlives the server: whoever
  calls a server that was killed would wait for an answer until the last worker has ended, and the
  next server could not have the port. So a child lets go of every socket that the server listens on
  or has accepted, and of connections to a sidecar. gRPC opens its sockets by itself and tells
  nobody their numbers; they are known by their addresses.

A child that `exec`s (`subprocess`, and `multiprocessing` with `spawn` or `forkserver`) inherits
neither. A forked child cannot serve or call gRPC itself, which is a limit of gRPC.

gRPC's own support of forks is for clients, and on by default: beside a server it starts threads in
the child that crash it, one child in four. So it is switched off, unless the environment says
something else. gRPC looks at that when it is imported, so this module comes first in the package.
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
"""What asks a process to end."""
_IN_CHILDREN = {signal.SIGTERM: signal.SIG_DFL, signal.SIGINT: signal.SIG_IGN}
"""Their effect in children, where an event loop of the parent had handled them."""

Place = int | str
"""Where a server listens: a TCP port, or the path of a unix socket, `@name` for an abstract one."""

_DESCRIPTORS = "/proc/self/fd" if sys.platform == "linux" else "/dev/fd"


class _Serving:
    """What this process has that its children must not have."""

    def __init__(self) -> None:
        self.places: Counter[Place] = Counter()
        self.peers: Counter[str] = Counter()
        self.watched = False
        self.warned = not _risky
        self._thread = threading.local()

    def watch(self) -> None:
        """Be told of each fork from now on; there is no way to end that."""
        if not self.watched and hasattr(os, "register_at_fork"):
            self.watched = True
            os.register_at_fork(
                before=self._before, after_in_parent=self._after, after_in_child=self._in_child
            )

    def _before(self) -> None:
        if not self.warned and any(self.places.values()):
            self.warned = True
            _log.warning(
                "forked children of this service may crash: gRPC's support of forks is on; import "
                "conveyor_sdk before grpc, or set %s=0",
                _VARIABLE,
            )
        # A signal that comes between fork and _in_child would still be the server's.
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
    """Keep the sockets at these places, and what they accept, from children forked meanwhile."""
    kept = list(places)
    _serving.watch()
    _serving.places.update(kept)
    try:
        yield
    finally:
        _serving.places.subtract(kept)


@contextmanager
def own_connection(address: str) -> Iterator[None]:
    """Keep connections to `host:port`, or `unix:path`, from children that are forked meanwhile."""
    host, _, port = address.rpartition(":")
    peer = port if host == "unix" else _remote(host.strip("[]"), port)
    _serving.watch()
    _serving.peers[peer] += 1
    try:
        yield
    finally:
        _serving.peers[peer] -= 1


def _let_go(places: Counter[Place], peers: Counter[str]) -> None:
    """Close this process's copies of the sockets at these places, or connected to these peers.

    Their numbers stay taken, by the null device: objects that the child has copied, too, believe
    that the numbers are theirs, and may close them.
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
    """Return the place and the peer of a stream socket; empty where there is none."""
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
    """Name a peer; this machine has several names for itself."""
    near = host in ("localhost", "::1") or host.removeprefix("::ffff:").startswith("127.")
    return f"{'localhost' if near else host}:{port}"

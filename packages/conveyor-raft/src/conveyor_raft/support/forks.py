"""Closes a node's lock, sockets and process link in forked children.

`os.fork`, `multiprocessing` and `ProcessPoolExecutor` copy all file descriptors, and a resource is
released only with its last copy. Forked workers would therefore keep the data directory locked and
the port bound after the node has stopped or was killed.

The child releases the descriptors right after the fork, before application code runs. It redirects
them to the null device instead of closing them, because copied objects may still close those
numbers. gRPC does not expose its descriptors, so its sockets are found by port.
"""

from __future__ import annotations

import os
import socket
import sys
from collections import Counter

_DESCRIPTORS = "/proc/self/fd" if sys.platform == "linux" else "/dev/fd"


class _Owned:
    """The descriptors and TCP ports that children must not inherit."""

    def __init__(self) -> None:
        self.descriptors: set[int] = set()
        self.ports: Counter[int] = Counter()
        os.register_at_fork(after_in_child=self.let_go)

    def let_go(self) -> None:
        """Release the inherited descriptors. Called in the child."""
        descriptors, ports = self.descriptors, +self.ports
        self.descriptors, self.ports = set(), Counter()
        if ports:
            numbers = map(int, os.listdir(_DESCRIPTORS))  # noqa: PTH208 - numbers, not paths
            descriptors |= {number for number in numbers if _port_of(number) in ports}
        if descriptors:
            nothing = os.open(os.devnull, os.O_RDWR)
            for number in descriptors:
                os.dup2(nothing, number, inheritable=False)
            os.close(nothing)


_owned = _Owned()


def own_descriptor(number: int) -> None:
    """Keep a descriptor from being inherited by future children."""
    _owned.descriptors.add(number)


def disown_descriptor(number: int) -> None:
    """Unregister a descriptor that is about to be closed."""
    _owned.descriptors.discard(number)


def own_port(port: int) -> None:
    """Keep a port's listening and accepted sockets from being inherited by children."""
    _owned.ports[port] += 1


def disown_port(port: int) -> None:
    """Unregister a port that is no longer bound."""
    _owned.ports[port] -= 1


def _port_of(descriptor: int) -> int:
    """Return the local port of a TCP socket, or 0 for any other descriptor."""
    try:
        found = socket.socket(fileno=descriptor)
    except OSError:
        return 0
    try:
        of_tcp = found.family in (socket.AF_INET, socket.AF_INET6)
        return int(found.getsockname()[1]) if of_tcp and found.type == socket.SOCK_STREAM else 0
    except OSError:
        return 0
    finally:
        found.detach()

"""What a forked child must not keep of a node: its lock, its port, its link to Raft's process.

What for: `os.fork`, `multiprocessing` and `ProcessPoolExecutor` copy all descriptors, and what they
stand for ends with the last copy. Beside forked workers a node that has ended, or was killed, would
keep its data directory locked and its port taken until the last worker has ended.

Rules kept: a child lets go right after the fork, before any code of the application runs there. The
numbers stay taken, by the null device, because objects that were copied, too, may close them. gRPC
tells nobody the numbers of its sockets, so they are known by their port.
"""

from __future__ import annotations

import os
import socket
import sys
from collections import Counter

_DESCRIPTORS = "/proc/self/fd" if sys.platform == "linux" else "/dev/fd"


class _Owned:
    """The descriptors and TCP ports that belong to this process alone."""

    def __init__(self) -> None:
        self.descriptors: set[int] = set()
        self.ports: Counter[int] = Counter()
        os.register_at_fork(after_in_child=self.let_go)

    def let_go(self) -> None:
        """Close this process's copies; it is a child now."""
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
    """Keep a descriptor from children that are forked from now on."""
    _owned.descriptors.add(number)


def disown_descriptor(number: int) -> None:
    """The descriptor is about to be closed."""
    _owned.descriptors.discard(number)


def own_port(port: int) -> None:
    """Keep the sockets of a port, and what they accept, from children forked from now on."""
    _owned.ports[port] += 1


def disown_port(port: int) -> None:
    """Nothing listens at the port any more."""
    _owned.ports[port] -= 1


def _port_of(descriptor: int) -> int:
    """Return the own port of a TCP socket; 0 for everything else."""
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

"""A private network on this machine: one namespace per host, all on one bridge.

The namespaces are named with `cvn` and the process ID, so networks are isolated from the machine
and from each other. Deleting the namespaces, which always happens on exit, removes everything.
Requires root.
"""

from __future__ import annotations

import ctypes
import itertools
import os
import re
import shutil
import signal
import subprocess
import threading
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import TypeVar

from harness.netfilter import PacketFilter

T = TypeVar("T")

_NAMES = Path("/run/netns")
_FILES = Path("/etc/netns")
_CLONE_NEWNET = 0x40000000
_NETWORKS = itertools.count()


class Host:
    """One namespace with an address."""

    def __init__(self, name: str, address: str) -> None:
        self.name = name
        self.address = address
        self.filter = self.within(PacketFilter)

    def command(self, *words: str) -> list[str]:
        """Return a command that runs `words` on this host, without an intermediate process."""
        return ["ip", "netns", "exec", self.name, *words]

    def knows(self, names: Mapping[str, str]) -> None:
        """Set the host's name resolution.

        It affects processes started after the first call. Later calls also update those processes.
        """
        # `ip netns exec` bind-mounts the file over /etc/hosts, so it must exist and keep its inode.
        hosts = _FILES / self.name / "hosts"
        hosts.parent.mkdir(parents=True, exist_ok=True)
        lines = [f"{address} {name}\n" for name, address in names.items()]
        hosts.write_text("".join(["127.0.0.1 localhost\n", *lines]))

    def within(self, function: Callable[[], T]) -> T:
        """Call a function in a thread in this host's namespace, so that its sockets are there."""
        outcome: list[T] = []
        failure: list[BaseException] = []

        def enter() -> None:
            try:
                with (_NAMES / self.name).open() as namespace:
                    if ctypes.CDLL(None, use_errno=True).setns(namespace.fileno(), _CLONE_NEWNET):
                        raise OSError(ctypes.get_errno(), "setns")
                outcome.append(function())
            except BaseException as error:
                failure.append(error)

        thread = threading.Thread(target=enter)
        thread.start()
        thread.join()
        if failure:
            raise failure[0]
        return outcome[0]


def why_not() -> str:
    """Return why network namespaces are unavailable, or an empty string."""
    if os.geteuid() != 0:
        return "network namespaces need root"
    if shutil.which("ip") is None:
        return "network namespaces need the program ip (iproute2)"
    try:
        with network(1) as (host,):
            host.filter.drop({"10.77.0.9": 50})
    except (OSError, subprocess.CalledProcessError) as error:
        return f"network namespaces do not work here: {error}"
    return ""


@contextmanager
def network(count: int) -> Iterator[Sequence[Host]]:
    """Create connected hosts at 10.77.0.1 and up, and delete them on exit."""
    prefix = f"cvn{os.getpid()}x{next(_NETWORKS)}"
    bridge = f"{prefix}b"
    names = [f"{prefix}n{number}" for number in range(1, count + 1)]
    hosts: list[Host] = []
    _sweep()
    try:
        _ip("netns", "add", bridge)
        _ip("-n", bridge, "link", "add", "bridge", "type", "bridge")
        _ip("-n", bridge, "link", "set", "bridge", "up")
        for number, name in enumerate(names, 1):
            _ip("netns", "add", name)
            ends = ("link", "add", f"to{number}", "type", "veth", "peer", "name", "eth0")
            _ip("-n", bridge, *ends, "netns", name)
            _ip("-n", bridge, "link", "set", f"to{number}", "master", "bridge", "up")
            _ip("-n", name, "address", "add", f"10.77.0.{number}/24", "dev", "eth0")
            _ip("-n", name, "link", "set", "eth0", "up")
            _ip("-n", name, "link", "set", "lo", "up")
            hosts.append(Host(name, f"10.77.0.{number}"))
        yield hosts
    finally:
        for host in hosts:
            host.filter.close()
        for name in [*names, bridge]:
            _delete(name)


def _sweep() -> None:
    """Remove the namespaces of processes that were killed before they could clean up."""
    for path in _NAMES.glob("cvn*"):
        owner = re.fullmatch(r"cvn(\d+)x\d+(b|n\d+)", path.name)
        if owner is None or Path("/proc", owner[1]).exists():
            continue
        listed = subprocess.run(
            ["ip", "netns", "pids", path.name], capture_output=True, text=True, check=False
        )
        for process in map(int, listed.stdout.split()):
            with suppress(ProcessLookupError):
                os.kill(process, signal.SIGKILL)
        _delete(path.name)


def _delete(name: str) -> None:
    subprocess.run(["ip", "netns", "delete", name], capture_output=True, check=False)
    shutil.rmtree(_FILES / name, ignore_errors=True)


def _ip(*words: str) -> None:
    subprocess.run(["ip", *words], check=True, capture_output=True, text=True)

"""Scans local ports and Unix sockets for services every few seconds.

Services start, stop and restart without notice, so the scan is the only way to learn of them. Each
round connects to the ports concurrently and asks those that accept to identify themselves. It
returns the complete current state, never a difference.

Rules:

- A refused connection means that the process is gone, immediately.
- A slow process stays. A round waits `probe_deadline_ms` for its probes but does not cancel them,
  and a late response counts in the next round. So a slow process is discovered, too.
- A process that has not responded for `unresponsive_after_ms` is withdrawn as frozen. That also
  takes `_MISSES_MAX` rounds, so that a pause of the sidecar itself withdraws nothing.
- A process that fails `_MISSES_MAX` probes in a row with an error is withdrawn.
- If the sidecar cannot open a connection, for example because it has too many open files, the
  previous state is kept.
- If a socket directory is configured, each Unix socket in it with a printable name is scanned like
  a port.
- The sidecar's own ports are skipped.
- A port of an unrelated program costs a few milliseconds per round. The reason for ignoring it is
  logged once, and again when it changes.
"""

from __future__ import annotations

import asyncio
import errno
import logging
import time
from collections.abc import Awaitable, Callable, Iterable
from dataclasses import dataclass
from pathlib import Path

from conveyor_sidecar.discovery.reflection import FoundProcess, identify
from conveyor_sidecar.errors import ProbeBusyError, ProbeError, ProbeRejectedError

logger = logging.getLogger(__name__)

_MISSES_MAX = 3
_PORTS_MAX = 1024
_SOCKETS_MAX = 256
_AT_ONCE_MAX = 32
_HOSTS = ("127.0.0.1", "[::1]")
_OWN_SHORTAGES = (errno.EMFILE, errno.ENFILE, errno.ENOBUFS, errno.ENOMEM)

Identify = Callable[[str, int], Awaitable[FoundProcess]]


@dataclass(slots=True)
class _Port:
    """The state of one port between rounds."""

    found: FoundProcess | None = None
    misses: int = 0
    ignored_for: str = ""
    probe: asyncio.Task[None] | None = None
    silent_since: float | None = None
    """When the oldest probe without a response started."""
    silent_rounds: int = 0

    def responded(self) -> None:
        self.silent_since, self.silent_rounds = None, 0


class PortScanner:
    """Scans the ports from `start_port` to `end_port`, inclusive, on loopback."""

    def __init__(
        self,
        start_port: int,
        end_port: int,
        *,
        skip_ports: Iterable[int] = (),
        probe_deadline_ms: int = 500,
        identify: Identify = identify,
        sockets: Path | None = None,
        unresponsive_after_ms: int = 30_000,
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        if end_port < start_port or end_port - start_port >= _PORTS_MAX:
            raise ValueError(
                f"DISCOVERY_START_PORT..DISCOVERY_END_PORT is {start_port}..{end_port}; "
                f"it must hold between 1 and {_PORTS_MAX} ports"
            )
        skipped = set(skip_ports)
        self._ports: dict[int | str, _Port] = {
            port: _Port() for port in range(start_port, end_port + 1) if port not in skipped
        }
        self._sockets = sockets
        self.probe_deadline_ms = probe_deadline_ms
        self.unresponsive_after_ms = unresponsive_after_ms
        self._clock = clock
        self._identify = identify
        self._slots = asyncio.Semaphore(_AT_ONCE_MAX)
        self._probes: set[asyncio.Task[None]] = set()
        self._trouble = ""

    async def scan(self) -> tuple[FoundProcess, ...]:
        """Scan once and return the processes with Conveyor services, ordered by port."""
        if self._sockets is not None:
            await self._list_sockets(self._sockets)
        async with asyncio.TaskGroup() as group:
            for port, state in self._ports.items():
                group.create_task(self._check(port, state))
        return tuple(state.found for state in self._ports.values() if state.found is not None)

    async def close(self) -> None:
        """Cancel the probes that are still waiting for a response."""
        for probe in self._probes:
            probe.cancel()
        if self._probes:
            await asyncio.wait(self._probes)

    @property
    def _timeout_ms(self) -> int:
        """How long one probe may take."""
        return max(self.probe_deadline_ms, self.unresponsive_after_ms)

    async def _list_sockets(self, directory: Path) -> None:
        """Refresh the list of sockets. A removed socket is dropped after one more probe."""
        try:
            present = await asyncio.to_thread(_sockets_in, directory)
        except OSError as error:
            self._warn(f"cannot list the socket directory: {error}")
            present = []
        known = {name for name, state in self._ports.items() if state.found is not None}
        sockets = [f"unix:{path}" for path in present[:_SOCKETS_MAX]]
        self._ports = {
            name: state
            for name, state in self._ports.items()
            if isinstance(name, int) or name in known or name in sockets
        }
        for name in sockets:
            self._ports.setdefault(name, _Port())

    async def _check(self, port: int | str, state: _Port) -> None:
        """Start a probe unless one is still pending, and wait for it until the round's deadline."""
        async with self._slots:
            if state.silent_since is None:
                state.silent_since = self._clock()
            if state.probe is None or state.probe.done():
                if state.probe is not None and not state.probe.cancelled():
                    state.probe.result()  # Surface a bug in a late probe.
                state.probe = asyncio.create_task(self._probe(port, state), name=f"probe {port}")
                self._probes.add(state.probe)
                state.probe.add_done_callback(self._probes.discard)
            await asyncio.wait([state.probe], timeout=self.probe_deadline_ms / 1000)
        self._judge_silence(port, state)

    def _judge_silence(self, port: int | str, state: _Port) -> None:
        """Withdraw a process that has been silent for too long, over several rounds."""
        if state.silent_since is None:
            return
        state.silent_rounds += 1
        silent_ms = (self._clock() - state.silent_since) * 1000
        if state.silent_rounds >= _MISSES_MAX and silent_ms >= self._timeout_ms:
            reason = (
                f"its process has not responded for {self._timeout_ms / 1000:g} s. If it is only "
                "slow, raise CONVEYOR_DISCOVERY__UNRESPONSIVE_AFTER_MS"
            )
            self._ignore(port, state, reason, logging.INFO)

    async def _probe(self, port: int | str, state: _Port) -> None:
        try:
            host = await self._open_host(port)
            if host is None:
                self._gone(port, state)
                return
            found = await self._identify(host, self._timeout_ms)
        except (ProbeBusyError, TimeoutError):
            return  # `_check` decides how long the port may stay silent.
        except ProbeError as error:
            level = logging.WARNING if isinstance(error, ProbeRejectedError) else logging.INFO
            self._missed(port, state, str(error), level)
            return
        except OSError as error:
            self._warn(f"cannot scan for services at the moment: {error}")
            state.responded()  # The sidecar itself is out of resources.
            return
        if state.found is None:
            logger.info("found %s at %s", _names(found), found.endpoint)
        state.found, state.misses, state.ignored_for = found, 0, ""
        state.responded()

    async def _open_host(self, port: int | str) -> str | None:
        """Return the endpoint that accepts a connection, or None if all refuse.

        Raises:
            OSError: The attempt timed out, or the sidecar is out of resources.
        """
        for endpoint in [port] if isinstance(port, str) else [f"{host}:{port}" for host in _HOSTS]:
            try:
                async with asyncio.timeout(self._timeout_ms / 1000):
                    _, writer = await _connect(endpoint)
            except OSError as error:
                if isinstance(error, TimeoutError) or error.errno in _OWN_SHORTAGES:
                    raise
                continue
            writer.transport.abort()
            return endpoint
        return None

    def _warn(self, text: str) -> None:
        """Log a warning unless it is the same as the previous one."""
        if text != self._trouble:
            logger.warning("%s", text)
        self._trouble = text

    def _gone(self, port: int | str, state: _Port) -> None:
        if state.found is not None:
            logger.info("port %s is now closed", port)
        state.found, state.misses, state.ignored_for = None, 0, ""
        state.responded()

    def _missed(self, port: int | str, state: _Port, reason: str, level: int) -> None:
        state.responded()
        state.misses += 1
        if state.found is None or state.misses >= _MISSES_MAX:
            self._ignore(port, state, reason, level)

    def _ignore(self, port: int | str, state: _Port, reason: str, level: int) -> None:
        if state.found is not None:
            logger.warning("the services on port %s are withdrawn: %s", port, reason)
            state.found = None
        elif reason != state.ignored_for:
            logger.log(level, "port %s is ignored: %s", port, reason)
        state.ignored_for = reason


def _sockets_in(directory: Path) -> list[Path]:
    """Return a directory's sockets, sorted by name. This may block on a slow disk."""
    paths = [path for path in directory.iterdir() if str(path).isprintable()]
    return sorted(path for path in paths if path.is_socket())


async def _connect(endpoint: str) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
    host, _, port = endpoint.rpartition(":")
    if host == "unix":
        return await asyncio.open_unix_connection(port)
    return await asyncio.open_connection(host.strip("[]"), int(port))


def _names(found: FoundProcess) -> str:
    if found.services:
        return ", ".join(f"{service.kind} {service.name}" for service in found.services)
    if found.connectors is not None:
        return "a connector host"
    if found.described:
        return "a process that offers no services"
    return "a service without ServiceInfo (" + ", ".join(found.listed) + ")"

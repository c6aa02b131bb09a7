"""Which services live beside this sidecar: a scan of local ports and sockets, every few seconds.

Services come, go and come back without telling anybody; the scan is the only source of that news.
Each round opens one TCP connection per port, all at once, and asks those that accept what they are.
The answer of a round is the whole truth as this sidecar sees it, never a difference.

Rules kept here:

* A refused connection means gone, at once.
* A slow process stays. A round waits ``probe_deadline_ms`` for its probes, but does not cancel
  them: a late response counts in the next round. So a slow process is discovered, too.
* A process that has not responded for ``unresponsive_after_ms`` is frozen, and is withdrawn. That
  also takes ``_MISSES_MAX`` rounds, so that a pause of the sidecar itself withdraws nothing.
* A process that fails ``_MISSES_MAX`` probes in a row with an error is withdrawn.
* A sidecar that cannot open a connection, because it has too many files open, learns nothing: all
  stays as it was.
* Every unix socket of one directory, if that is set, is looked at like a port, unless its name
  cannot be printed.
* Own ports (data plane, metrics) are skipped.
* A port that is not ours costs a few milliseconds per round; why it is ignored is said once, and
  again when the reason changes.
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
    """What is remembered of one port between rounds."""

    found: FoundProcess | None = None
    misses: int = 0
    ignored_for: str = ""
    probe: asyncio.Task[None] | None = None
    silent_since: float | None = None
    """When the first probe began that has had no response."""
    silent_rounds: int = 0

    def responded(self) -> None:
        self.silent_since, self.silent_rounds = None, 0


class PortScanner:
    """Scans ``start_port..end_port`` (both included) on loopback."""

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
        """One round over all ports; returns every process of ours that is there, by port."""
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
        """Look at the sockets that there are now; one that is gone is forgotten after its probe."""
        try:
            present = await asyncio.to_thread(_sockets_in, directory)
        except OSError as error:
            self._warn(f"no sockets can be found: {error}")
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
                    state.probe.result()  # a bug in a late probe must not go unnoticed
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
            return  # the port is still silent; `_check` decides how long it may be
        except ProbeError as error:
            level = logging.WARNING if isinstance(error, ProbeRejectedError) else logging.INFO
            self._missed(port, state, str(error), level)
            return
        except OSError as error:
            self._warn(f"services cannot be looked for at the moment: {error}")
            state.responded()  # the shortage is the sidecar's own
            return
        if state.found is None:
            logger.info("found %s at %s", _names(found), found.endpoint)
        state.found, state.misses, state.ignored_for = found, 0, ""
        state.responded()

    async def _open_host(self, port: int | str) -> str | None:
        """The endpoint at which somebody accepts; None when every one refuses.

        Raises:
            OSError: It is not known, for want of time or of something of our own.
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
        """Say it once, until there is something else to say."""
        if text != self._trouble:
            logger.warning("%s", text)
        self._trouble = text

    def _gone(self, port: int | str, state: _Port) -> None:
        if state.found is not None:
            logger.info("nothing listens on port %s any more", port)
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
    """The sockets of a directory by name; it may be on a disk that is slow."""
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
    if found.described:
        return "a process that offers nothing to call"
    return "a service without ServiceInfo (" + ", ".join(found.listed) + ")"

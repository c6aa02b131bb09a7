"""Load the routers with many sidecar clients, from a separate process over real sockets.

Each sidecar in a `Crowd` has its own connections, `SidecarClient` and `ClusterSession`. It
registers, watches its routing table, sends heartbeats and retries like a real sidecar. Only its
services are fake: nothing listens at their addresses.

With `benchmarks/` on the import path:

    async with Crowd(router_addresses, sidecars=1000, services=2) as crowd:
        figures = await crowd.register()         # register all at once
        figures = await crowd.observe(20)        # count calls and tables for 20 seconds
        figures = await crowd.heard()            # wait for a new heartbeat from each
        counts = await crowd.watches()           # count the table watches at each router
        await crowd.silence(6)                   # simulate the crash of six sidecars

`health` returns the routers' view of the sidecars, and `storm` runs a whole measurement. Times are
in seconds unless a name ends in `_ms`. To run it against a new cluster of three routers:

    python benchmarks/control/sidecars.py [--sidecars 100 1000] [--services 2] [--secured]
"""

from __future__ import annotations

import argparse
import asyncio
import json
import logging
import os
import sys
import time
from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Sequence
from pathlib import Path
from typing import Any, Self

import grpc

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

from consensus import rows
from consensus.processor_time import processor_seconds

from control.cluster import routers
from control.security import Certificates
from conveyor_grpc.channel import LeaderChannel
from conveyor_grpc.clients import RouterAdminClient, SidecarClient
from conveyor_grpc.errors import ControlError, from_rpc_error
from conveyor_grpc.event_loop import run_process
from conveyor_grpc.identity.call_security import CallSecurity
from conveyor_grpc.identity.principals import Principal, Role
from conveyor_grpc.wire import registry_pb2
from conveyor_sidecar.cluster_client import Registrar, SidecarIdentity, heartbeat_request
from conveyor_sidecar.cluster_client.session import ClusterSession
from conveyor_sidecar.discovery import DescribedService, FoundProcess

HEARTBEAT_S = 5.0
"""A sidecar's default heartbeat interval."""
LEASES_LAST_S = 10.0
"""The minimum duration of a lease with default settings."""
REGISTER, HEARTBEAT = "RegisterSidecarRequest", "SidecarHeartbeatRequest"
_PASSED_ON = frozenset({"ok", "not_leader", "not_ready"})
"""Response codes after which another call does not repeat any work."""
_MESSAGE_BYTES_MAX = 16 * 1024 * 1024
_LINE_BYTES_MAX = 1024 * 1024


class Tally:
    """Call statistics of all sidecars since the last `clear`."""

    def __init__(self) -> None:
        self.clear()

    def clear(self) -> None:
        """Reset the statistics."""
        self.answers: Counter[tuple[str, str]] = Counter()
        self.latencies: defaultdict[str, list[float]] = defaultdict(list)
        self.tables = 0

    def of(self, request: str) -> dict[str, Any]:
        """Return the figures of one kind of call."""
        codes = {code: count for (name, code), count in self.answers.items() if name == request}
        latencies = sorted(self.latencies[request])
        return {
            "sent": sum(codes.values()),
            "answered": codes.get("ok", 0),
            "repeated": sum(count for code, count in codes.items() if code not in _PASSED_ON),
            "codes": codes,
            "p50_ms": latencies[len(latencies) // 2] * 1000 if latencies else 0.0,
            "p99_ms": latencies[len(latencies) * 99 // 100] * 1000 if latencies else 0.0,
        }


class CountingChannel(LeaderChannel):
    """A channel with its own connections that counts calls, including retries."""

    def __init__(
        self, endpoints: Sequence[str], number: int, tally: Tally, security: CallSecurity | None
    ) -> None:
        # Channels of one process share a connection if all of their options are equal.
        size = _MESSAGE_BYTES_MAX + number
        super().__init__(endpoints, message_bytes_max=size, security=security)
        self._tally = tally
        self.heard_s = 0.0
        """The start time of the latest successful heartbeat."""

    async def call(self, method: Any, request: Any, **options: Any) -> Any:
        """Call as a `LeaderChannel` does."""
        return await super().call(lambda one: self._counted(method(one)), request, **options)

    def _counted(self, send: Any) -> Any:
        async def counted(request: Any, **options: Any) -> Any:
            name, code, began = type(request).__name__, "cancelled", time.perf_counter()
            try:
                answer = await send(request, **options)
                code = "ok"
                self._tally.latencies[name].append(time.perf_counter() - began)
                if name == HEARTBEAT:
                    self.heard_s = began
            except grpc.aio.AioRpcError as error:
                code = from_rpc_error(error, "").code
                raise
            finally:
                self._tally.answers[name, code] += 1
            return answer

        return counted


class Sidecar:
    """One sidecar of the crowd."""

    def __init__(
        self,
        endpoints: Sequence[str],
        number: int,
        services: int,
        name: str,
        tally: Tally,
        *,
        certificates: Certificates | None,
    ) -> None:
        self.registered = asyncio.Event()
        self._tally = tally
        self._identity = SidecarIdentity(f"{name}-{number}", f"{name}-{number}-{os.getpid()}")
        security = None
        if certificates is not None:
            own = Principal(Role.SIDECAR, self._identity.sidecar_id, "default")
            security = certificates.security(own)
        self._channel = CountingChannel(endpoints, number, tally, security)
        client = SidecarClient(self._channel)
        port = 1024 + number * (services + 1)
        described = [DescribedService(f"made-up-{one}", "transform") for one in range(services)]
        processes = [
            FoundProcess(f"127.0.0.1:{port + 1 + place}", (), (one,), described=True)
            for place, one in enumerate(described)
        ]
        self._session = ClusterSession(
            client,
            self._identity,
            Registrar(client, self._identity),
            heartbeat_interval_s=HEARTBEAT_S,
            endpoint=lambda: asyncio.sleep(0, f"127.0.0.1:{port}"),
            processes=lambda: processes,
            heartbeat=self._heartbeat,
            on_registered=lambda _: self.registered.set(),
            on_table=self._on_table,
        )
        self._running: asyncio.Task[None] | None = None

    @property
    def lives(self) -> bool:
        """Whether the sidecar is running or has yet to start."""
        return self._running is None or not self._running.done()

    @property
    def heard_s(self) -> float:
        """The start time of the latest successful heartbeat."""
        return self._channel.heard_s

    @property
    def watched(self) -> str:
        """The router from which it watches its table."""
        return self._channel.watched or "none"

    def start(self) -> None:
        """Start the session and register."""
        self._running = asyncio.create_task(self._session.run())
        self._session.register_soon()

    async def silence(self) -> None:
        """Stop without deregistering."""
        if self._running is not None:
            self._running.cancel()
            await asyncio.wait([self._running])
        await self._channel.close()

    def _heartbeat(self, revision: int) -> Any:
        return heartbeat_request(
            self._identity,
            revision_applied=revision,
            statistics=None,
            records_max=1,
            dead_letters=(),
            last_errors={},
        )

    def _on_table(self, table: Any) -> None:
        self._tally.tables += 1


class Served:
    """The crowd's subprocess side, controlled by JSON lines."""

    def __init__(
        self,
        endpoints: Sequence[str],
        sidecars: int,
        services: int,
        name: str,
        certificates: Certificates | None,
    ) -> None:
        self._tally = Tally()
        self._sidecars = [
            Sidecar(endpoints, number, services, name, self._tally, certificates=certificates)
            for number in range(sidecars)
        ]

    async def run(self) -> None:
        """Execute commands until standard input is closed."""
        lines = asyncio.StreamReader(limit=_LINE_BYTES_MAX)
        loop = asyncio.get_running_loop()
        await loop.connect_read_pipe(lambda: asyncio.StreamReaderProtocol(lines), sys.stdin)
        self._say({"ready": len(self._sidecars)})
        async for line in lines:
            command, *arguments = json.loads(line)
            try:
                self._say(await getattr(self, f"do_{command}")(*arguments))
            except Exception as error:
                self._say({"error": f"{type(error).__name__}: {error}"})

    async def do_register(self, timeout_s: float) -> dict[str, Any]:
        """Start all at once."""
        self._tally.clear()
        began, used = time.perf_counter(), time.process_time()
        for one in self._sidecars:
            one.start()
            await asyncio.sleep(0)  # Real sidecars connect independently.
        waiting = [asyncio.create_task(one.registered.wait()) for one in self._sidecars]
        done, late = await asyncio.wait(waiting, timeout=timeout_s)
        for task in late:
            task.cancel()
        figures = self._tally.of(REGISTER)
        figures["registered"] = len(done)
        figures["seconds"] = time.perf_counter() - began
        figures["client_processor_seconds"] = time.process_time() - used
        return figures

    async def do_observe(self, seconds: float) -> dict[str, Any]:
        """Count for a while."""
        self._tally.clear()
        used = time.process_time()
        await asyncio.sleep(seconds)
        return {
            "seconds": seconds,
            "heartbeats": self._tally.of(HEARTBEAT),
            "registrations": self._tally.of(REGISTER),
            "tables": self._tally.tables,
            "client_processor_seconds": time.process_time() - used,
        }

    async def do_heard(self, timeout_s: float) -> dict[str, Any]:
        """Wait until each running sidecar has completed a new heartbeat."""
        self._tally.clear()
        began, used = time.perf_counter(), time.process_time()
        waiting = [one for one in self._sidecars if one.lives]
        while waiting and time.perf_counter() - began < timeout_s:
            await asyncio.sleep(0.05)
            waiting = [one for one in waiting if one.heard_s < began]
        return {
            **self._tally.of(HEARTBEAT),
            "seconds": time.perf_counter() - began,
            "unheard": len(waiting),
            "client_processor_seconds": time.process_time() - used,
        }

    async def do_watches(self) -> dict[str, int]:
        """Count the watches at each router."""
        return dict(Counter(one.watched for one in self._sidecars if one.lives))

    async def do_silence(self, count: int) -> dict[str, Any]:
        """Stop `count` sidecars without deregistering them."""
        dying = [one for one in self._sidecars if one.lives][:count]
        await asyncio.gather(*(one.silence() for one in dying))
        return {"silenced": len(dying)}

    @staticmethod
    def _say(answer: dict[str, Any]) -> None:
        print(json.dumps(answer), flush=True)


class Crowd:
    """Sidecars in a process of their own; see the module's docstring."""

    def __init__(
        self,
        endpoints: Iterable[str],
        *,
        sidecars: int,
        services: int = 2,
        name: str = "crowd",
        certificates: Certificates | None = None,
    ) -> None:
        """Build the command. `name` is the prefix of this crowd's sidecar IDs."""
        self._command = [
            *(sys.executable, __file__, "--serve", ",".join(endpoints), "--name", name),
            *("--sidecars", str(sidecars), "--services", str(services)),
            *(() if certificates is None else ("--authority", str(certificates.folder))),
        ]
        self._process: asyncio.subprocess.Process | None = None

    async def __aenter__(self) -> Self:
        """Start the process; its sidecars connect to nothing before `register`."""
        self._process = await asyncio.create_subprocess_exec(
            *self._command,
            stdin=asyncio.subprocess.PIPE,
            stdout=asyncio.subprocess.PIPE,
            limit=_LINE_BYTES_MAX,
            env={**os.environ, "GRPC_VERBOSITY": "NONE"},
        )
        await self._answer()
        return self

    async def __aexit__(self, *_: object) -> None:
        """Kill the process, which stops all its sidecars."""
        assert self._process is not None
        if self._process.returncode is None:
            self._process.kill()
        await self._process.communicate()

    async def register(self, timeout_s: float = 120.0) -> dict[str, Any]:
        """Start all sidecars at once, and wait until they are registered.

        Returns:
            The number of `registered` sidecars and the `seconds` taken; the numbers of calls
                `sent`, `answered` and `repeated` (retried after an unknown outcome); the response
                `codes`; and `p50_ms` and `p99_ms` of the successful calls.
        """
        return await self._ask("register", timeout_s)

    async def observe(self, seconds: float) -> dict[str, Any]:
        """Return the `heartbeats`, `registrations` and `tables` of the next `seconds`."""
        return await self._ask("observe", seconds)

    async def heard(self, timeout_s: float = 60.0) -> dict[str, Any]:
        """Wait until every running sidecar has completed a new heartbeat.

        Returns:
            Heartbeat statistics in the format of `register`, the `seconds` taken, and the number of
                sidecars still `unheard` at the timeout.
        """
        return await self._ask("heard", timeout_s)

    async def watches(self) -> dict[str, int]:
        """Return the number of table watches at each router."""
        return await self._ask("watches")

    async def silence(self, count: int) -> None:
        """Stop `count` sidecars at once without deregistering them."""
        await self._ask("silence", count)

    async def _ask(self, *command: Any) -> dict[str, Any]:
        assert self._process is not None
        assert self._process.stdin is not None
        self._process.stdin.write(json.dumps(command).encode() + b"\n")
        return await self._answer()

    async def _answer(self) -> dict[str, Any]:
        assert self._process is not None
        assert self._process.stdout is not None
        line = await self._process.stdout.readline()
        if not line:
            raise RuntimeError("the process of the sidecars has ended")
        answer: dict[str, Any] = json.loads(line)
        if "error" in answer:
            raise RuntimeError(answer["error"])
        return answer


async def health(admin: RouterAdminClient) -> dict[str, int]:
    """Return how many sidecars the routers have recorded as `healthy`, `unhealthy`, ..."""
    names = registry_pb2.ServiceHealth.Name
    listed = await admin.list("Sidecar")
    found = Counter(names(one.sidecar.health) for one in listed.resources)
    return {name.removeprefix("SERVICE_HEALTH_").lower(): count for name, count in found.items()}


class Verdicts:
    """Collects the sidecars that the routers declare silent or remove.

    It starts watching after `LEASES_LAST_S`. No lease can expire earlier, and streaming the
    registration events would add to the routers' load.
    """

    def __init__(self, admin: RouterAdminClient) -> None:
        self.silent: set[str] = set()
        self._admin = admin
        self._watching: asyncio.Task[None] | None = None

    async def __aenter__(self) -> Self:
        """Start watching."""
        self._watching = asyncio.create_task(self._watch())
        return self

    async def __aexit__(self, *_: object) -> None:
        """Stop watching."""
        assert self._watching is not None
        self._watching.cancel()
        await asyncio.wait([self._watching])

    async def _watch(self) -> None:
        await asyncio.sleep(LEASES_LAST_S)
        while True:
            try:
                async for event in self._admin.watch_events(kind="Sidecar"):
                    if event.reason.startswith("not heard of"):
                        self.silent.add(event.name)
            except ControlError:
                await asyncio.sleep(0.1)


async def storm(
    endpoints: Sequence[str],
    pids: Sequence[int],
    *,
    sidecars: int,
    services: int = 2,
    kill: Callable[[str], object] | None = None,
    certificates: Certificates | None = None,
) -> list[dict[str, Any]]:
    """Register many sidecars at once with running routers, and return the result rows.

    Args:
        endpoints: The client addresses of all routers.
        pids: The router processes, whose CPU time is measured.
        sidecars: The number of sidecars.
        services: Services per sidecar.
        kill: Kills the router at an address. If given, the leader is killed at the end, and the
            time until the next leader has heard from every sidecar is measured.
        certificates: The CA of a secured cluster.
    """
    security = None if certificates is None else certificates.security()
    async with LeaderChannel(endpoints, security=security) as channel:
        admin = RouterAdminClient(channel)
        crowd = Crowd(endpoints, sidecars=sidecars, services=services, certificates=certificates)
        async with Verdicts(admin) as verdicts, crowd:
            entries = (await admin.cluster_status()).commit_index
            used = sum(map(processor_seconds, pids))
            began = await crowd.register()
            used_to_register = sum(map(processor_seconds, pids)) - used
            entries = (await admin.cluster_status()).commit_index - entries
            await crowd.observe(HEARTBEAT_S)
            used = sum(map(processor_seconds, pids))
            after = await crowd.observe(3 * HEARTBEAT_S)
            used = sum(map(processor_seconds, pids)) - used
            watches = await crowd.watches()
            recorded = await health(admin)
            heard, used_to_hear = None, 0.0
            if kill is not None and channel.leader is not None:
                kill(channel.leader)
                living = [pid for pid in pids if Path(f"/proc/{pid}").exists()]
                used_to_hear = -sum(map(processor_seconds, living))
                heard = await crowd.heard()
                used_to_hear += sum(map(processor_seconds, living))
                await crowd.observe(3 * HEARTBEAT_S)
    case = f"{sidecars} sidecars with {sidecars * services} services at once"
    if certificates is not None:
        case += ", with certificates"
    figures = {
        ("registered after", "s"): began["seconds"],
        ("not registered", ""): sidecars - began["registered"],
        ("registrations repeated", ""): began["repeated"] + after["registrations"]["sent"],
        ("registration, p99", "ms"): began["p99_ms"],
        ("log entries", ""): entries,
        ("routers' CPU time to register", "s"): used_to_register,
        ("sidecars' CPU time to register", "s"): began["client_processor_seconds"],
        ("recorded as silent", ""): len(verdicts.silent),
        ("not healthy in the end", ""): sidecars - recorded.get("healthy", 0),
        ("heartbeat, p99", "ms"): after["heartbeats"]["p99_ms"],
        ("routers' CPU cores in steady state", ""): used / after["seconds"],
        ("watches at the busiest router", ""): max(watches.values()),
    }
    if heard is not None:
        figures["all heartbeats answered by the next leader after", "s"] = heard["seconds"]
        figures["routers' CPU time until then", "s"] = used_to_hear
        figures["sidecars' CPU time until then", "s"] = heard["client_processor_seconds"]
        figures["heartbeats sent until then", ""] = heard["sent"]
        figures["not heard by the next leader", ""] = heard["unheard"]
    measured = {key: [float(value)] for key, value in figures.items()}
    return rows.rows_of(case, measured, bench="routers")


async def measure(sidecars: int, services: int, *, secured: bool = False) -> list[dict[str, Any]]:
    """Run `storm` against a new cluster of three routers with default settings."""
    async with routers(secured=secured) as running:
        at = dict(zip(running.addresses, running.processes, strict=True))
        return await storm(
            running.addresses,
            [router.pid for router in running.processes],
            sidecars=sidecars,
            services=services,
            kill=lambda address: at[address].kill(),
            certificates=running.certificates,
        )


def main() -> int:
    """Run the benchmark, or a crowd's subprocess."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--sidecars", type=int, nargs="+", default=[100, 1000])
    parser.add_argument("--services", type=int, default=2, help="Services per sidecar.")
    parser.add_argument("--json", type=Path, metavar="FILE", help="Write the results to this file.")
    parser.add_argument("--secured", action="store_true", help="Use mutual TLS.")
    parser.add_argument("--serve", help=argparse.SUPPRESS)
    parser.add_argument("--name", help=argparse.SUPPRESS)
    parser.add_argument("--authority", type=Path, help=argparse.SUPPRESS)
    options = parser.parse_args()
    if options.serve:
        logging.disable()  # A thousand sidecars would log the same messages.
        endpoints = options.serve.split(",")
        certificates = None if options.authority is None else Certificates(options.authority)
        crowd = Served(endpoints, options.sidecars[0], options.services, options.name, certificates)
        run_process(crowd.run())
        return 0
    measured = []
    for count in options.sidecars:
        measured += asyncio.run(measure(count, options.services, secured=options.secured))
    rows.save(measured, options.json)
    rows.tell(measured)
    return 0


if __name__ == "__main__":
    sys.exit(main())

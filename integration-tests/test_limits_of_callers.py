"""Per-caller limits keep one caller's overload from affecting the others."""

from __future__ import annotations

import asyncio
import statistics
import time
from collections.abc import AsyncIterator, Awaitable
from contextlib import AsyncExitStack, asynccontextmanager, closing
from pathlib import Path

import grpc
import pytest
import pytest_asyncio
from harness.secured_router import SecuredRouter, secured_router
from harness.unfinished_calls import Unfinished, reset_at_once

from conveyor_grpc.clients import RouterAdminClient
from conveyor_grpc.errors import BusyError, InvalidRequestError, TooLargeError, status_of
from conveyor_grpc.identity.principals import Principal, Role
from conveyor_grpc.server import HANDSHAKE_MAX_S
from conveyor_grpc.wire import admin_pb2, sidecar_pb2
from conveyor_grpc.wire.admin_pb2_grpc import RouterAdminStub
from conveyor_grpc.wire.sidecar_pb2_grpc import SidecarServiceStub

pytestmark = pytest.mark.asyncio(loop_scope="module")
ANN, EVE = Principal(Role.OPERATOR, "ann"), Principal(Role.READER, "eve")
BOB = Principal(Role.OPERATOR, "bob")
"""A caller that has sent no earlier requests."""
APPLY = "/conveyor.control.v1.RouterAdmin/Apply"
SIDECARS = "/conveyor.control.v1.SidecarService"
MIB = 1 << 20
SIZES = [
    pytest.param(0.1, id="a tenth"),
    pytest.param(1.0, id="whole", marks=pytest.mark.long),
]
"""The scale of the overload."""
UNNOTICED_S, FLOODED_S = 0.05, 0.1
"""The allowed p99 latency of other callers, during slow calls and during a flood."""
BESIDE_OTHER_TESTS = 5
"""The factor by which small runs may be slower, since they share the machine with other tests."""


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def router(tmp_path_factory: pytest.TempPathFactory) -> AsyncIterator[SecuredRouter]:
    async with secured_router(tmp_path_factory.mktemp("router")) as router:
        yield router


async def usual_s(admin: RouterAdminClient, count: int = 20) -> float:
    """Return the median latency of a call."""
    found = []
    for _ in range(count):
        began = time.perf_counter()
        await admin.list("Pipeline")
        found.append(time.perf_counter() - began)
        await asyncio.sleep(0.01)
    return statistics.median(found)


@asynccontextmanager
async def unnoticed_by_others(router: SecuredRouter) -> AsyncIterator[None]:
    """Check that the block affects neither another caller's latency nor the Raft term."""
    async with router.channel(EVE) as channel:
        admin = RouterAdminClient(channel)
        term, quiet_s = (await admin.cluster_status()).term, await usual_s(admin)
        yield
        # Other work on the machine slows both down.
        assert await usual_s(admin) < max(UNNOTICED_S, 4 * quiet_s)
        assert (await admin.cluster_status()).term == term


def without_processor_s(router: SecuredRouter) -> float:
    """Return the time that the router and this process have waited for a CPU, if known."""
    files = [Path(f"/proc/{process}/schedstat") for process in (router.process.pid, "self")]
    return sum(int(one.read_text().split()[1]) for one in files if one.exists()) / 1e9


@asynccontextmanager
async def answered_meanwhile(router: SecuredRouter, bound_s: float) -> AsyncIterator[None]:
    """Probe the router every 10 ms as another caller, for at least a second.

    The p99 latency must be below `bound_s`, excluding time spent waiting for a CPU.
    """
    async with router.channel(Principal(Role.READER, f"probe-{time.monotonic_ns()}")) as channel:
        admin, over = RouterAdminClient(channel, timeout_s=30), asyncio.Event()
        await admin.list("Pipeline")

        async def call_s() -> float:
            began = time.perf_counter() - without_processor_s(router)
            await admin.list("Pipeline")
            return time.perf_counter() - without_processor_s(router) - began

        async def probe() -> list[float]:
            calls = []
            while not over.is_set() or len(calls) < 100:
                calls.append(asyncio.create_task(call_s()))
                await asyncio.sleep(0.01)
            return sorted(await asyncio.gather(*calls))

        probing = asyncio.create_task(probe())
        try:
            yield
        finally:
            over.set()
            took_s = await probing
        assert took_s[len(took_s) * 99 // 100 - 1] < bound_s


async def ended(calls: list[Awaitable[object]]) -> list[object]:
    return list(await asyncio.gather(*calls, return_exceptions=True))


@pytest.mark.long
@pytest.mark.parametrize(
    ("count", "bound_s"),
    [
        (130, BESIDE_OTHER_TESTS * UNNOTICED_S),
        pytest.param(400, UNNOTICED_S, marks=pytest.mark.long),
    ],
)
async def test_a_caller_with_too_many_streams_is_told_to_wait(
    router: SecuredRouter, count: int, bound_s: float
) -> None:
    """A caller's first 100 streams continue while its further ones are rejected as busy."""
    async with (
        unnoticed_by_others(router),
        router.channel(Principal(Role.OPERATOR, f"ann-{count}")) as channel,
        AsyncExitStack() as streams,
    ):

        async def first_event(after_s: float = 0.0) -> object:
            await asyncio.sleep(after_s)
            stream = channel.stream_any(
                lambda one: RouterAdminStub(one).WatchEvents,
                admin_pb2.WatchEventsRequest(),
                silence_s=30,
            )
            streams.push_async_callback(stream.aclose)
            return await anext(stream)

        first = await ended([first_event() for _ in range(count)])
        refused = [one for one in first if isinstance(one, BusyError)]
        assert len(refused) == count - 100
        assert sum(isinstance(one, admin_pb2.Event) for one in first) == 100
        assert {one.retry_after_s for one in refused} == {1.0}
        async with answered_meanwhile(router, bound_s):
            again = await ended([first_event(at / len(refused)) for at in range(len(refused))])
        for one in again:
            assert isinstance(one, BusyError)
            assert f"operator ann-{count} has 100 streams in flight on this router" in one.message
            assert isinstance(one.__cause__, grpc.aio.AioRpcError)
            assert one.__cause__.code() is grpc.StatusCode.RESOURCE_EXHAUSTED


@pytest.mark.long
async def test_half_sent_messages_cost_their_sender_alone(router: SecuredRouter) -> None:
    """Of 256 half-sent calls of 4 MiB, the router reads four and rejects most others."""
    before = router.memory_bytes
    async with unnoticed_by_others(router):
        senders = [
            await Unfinished.connect(router.address, router.credentials(ANN)) for _ in range(4)
        ]
        sending = [
            asyncio.create_task(one.send_halves(APPLY, streams=64, size=4 * MIB)) for one in senders
        ]
        async with asyncio.timeout(30):
            while sum(len(one.refused) for one in senders) < 156:
                await asyncio.sleep(0.05)
        async with router.channel(EVE) as channel:
            await usual_s(RouterAdminClient(channel))
        assert router.memory_bytes - before < 64 * MIB
        assert sum(one.sent for one in senders) < 32 * MIB
        assert {status for one in senders for status in one.refused.values()} <= {
            str(grpc.StatusCode.RESOURCE_EXHAUSTED.value[0])
        }
        for task, one in zip(sending, senders, strict=True):
            task.cancel()
            one.close()


@pytest.mark.long
@pytest.mark.parametrize("size", SIZES)
async def test_calls_that_are_taken_back_at_once_keep_nobody_waiting(
    router: SecuredRouter, size: float
) -> None:
    """A flood of cancelled calls, before or after the settings exchange, delays no other caller."""
    flood = reset_at_once(APPLY, int(20_000 * size))
    bound_s = FLOODED_S if size == 1 else BESIDE_OTHER_TESTS * FLOODED_S
    async with unnoticed_by_others(router):
        for confirms in (False, True):
            sender = await Unfinished.connect(router.address, router.credentials(ANN))
            with closing(sender):
                if confirms:
                    await sender.send(b"")
                async with answered_meanwhile(router, bound_s):
                    await sender.send(flood)
    assert "Traceback" not in router.log.read_text()


@pytest.mark.long
async def test_what_would_be_much_work_is_refused_before_it_is_done(
    router: SecuredRouter,
) -> None:
    """Requests with too many elements, deep nesting or invalid bytes are rejected cheaply."""
    document = admin_pb2.ApplyRequest(documents=[b""]).SerializeToString()
    stage = sidecar_pb2.SidecarHeartbeatRequest(stages=[{}]).SerializeToString()
    labels = sidecar_pb2.RegisterSidecarRequest(labels={f"{at:x}": "" for at in range(350_000)})
    too_many = TooLargeError, "more than 200,000 elements"
    router.forget_peak()
    before = router.memory_bytes
    async with unnoticed_by_others(router), router.channel(BOB) as channel:
        for method, data, kind, words in (
            (APPLY, document * 2_000_000, *too_many),
            (f"{SIDECARS}/Heartbeat", stage * 2_000_000, *too_many),
            (f"{SIDECARS}/RegisterSidecar", labels.SerializeToString(), *too_many),
            (APPLY, b"\x0b" * 1_000, InvalidRequestError, "cannot parse the request"),
            (APPLY, b"\xff" * 100, InvalidRequestError, "cannot parse the request"),
        ):
            with pytest.raises(kind, match=words) as refusal:
                await channel.call_any(
                    lambda one, method=method: one.unary_unary(method), data, timeout_s=20
                )
            assert status_of(refusal.value) is grpc.StatusCode.INVALID_ARGUMENT
    assert router.peak_bytes - before < 64 * MIB


@pytest.mark.long
@pytest.mark.parametrize("size", SIZES)
async def test_who_connects_and_says_nothing_is_cut_off(router: SecuredRouter, size: float) -> None:
    """Silent connections are closed after the ten-second handshake timeout."""
    before = router.memory_bytes
    async with unnoticed_by_others(router):
        host, _, port = router.address.rpartition(":")
        silent = [await asyncio.open_connection(host, int(port)) for _ in range(int(2_000 * size))]
        assert router.memory_bytes - before < 64 * MIB
        bound_s = BESIDE_OTHER_TESTS * FLOODED_S
        async with asyncio.timeout(HANDSHAKE_MAX_S + 5), answered_meanwhile(router, bound_s):
            assert {await reader.read() for reader, _ in silent} == {b""}
        for _, writer in silent:
            writer.close()


@pytest.mark.long
async def test_a_quick_script_waits_and_comes_through(tmp_path: Path) -> None:
    """The CLI's client waits for the retry delay that the router requests."""
    environment = {"CONVEYOR_GRPC__CALLER_REQUESTS_PER_SEC": "20"}
    async with secured_router(tmp_path, environment) as router, router.channel(ANN) as channel:
        patient = RouterAdminClient(channel, timeout_s=20)
        came = await ended([patient.list("Pipeline") for _ in range(230)])
        assert not [one for one in came if isinstance(one, Exception)]
        hasty = RouterAdminClient(channel, timeout_s=1.2)
        said = await ended([hasty.list("Pipeline") for _ in range(60)])
        refused = [str(one) for one in said if isinstance(one, BusyError)]
        assert "operator ann exceeds 20 requests per second" in refused[0]


@pytest.mark.long
async def test_a_sidecar_with_a_thousand_stages_meets_no_limit(router: SecuredRouter) -> None:
    """Heartbeats that report a thousand stages are accepted."""
    stages = [
        sidecar_pb2.StageCounters(pipeline=f"shop/p{number}", stage="work")
        for number in range(1_000)
    ]
    request = sidecar_pb2.SidecarHeartbeatRequest(sidecar_id="pod-1", boot_id="1", stages=stages)
    async with router.channel(Principal(Role.SIDECAR, "pod-1", "shop")) as channel:

        async def beat() -> str:
            answer = await channel.call_any(
                lambda one: SidecarServiceStub(one).Heartbeat, request, timeout_s=20
            )
            return str(answer.cluster_id)

        assert len(set(await asyncio.gather(*(beat() for _ in range(50))))) == 1

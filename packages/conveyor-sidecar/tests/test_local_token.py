"""The local token between real sidecars and their services."""

from __future__ import annotations

import asyncio
import logging
import time
from collections.abc import AsyncIterator
from pathlib import Path

import grpc
import grpc.aio
import pytest
from grpc_health.v1 import health_pb2, health_pb2_grpc
from grpc_reflection.v1alpha import reflection

from conveyor_grpc.clients.settings import SettingsClient
from conveyor_grpc.identity.access import ALLOWED
from conveyor_grpc.identity.authority import Authority, key_pem, new_key
from conveyor_grpc.identity.principals import Principal, Role
from conveyor_grpc.plain_sidecar import plain_sidecar_channel
from conveyor_sdk import PushClient, PushError, Record, Server, lookup, source, transform
from conveyor_sdk.carrier import Offer, StreamLimits, StreamRefused, connect
from conveyor_sdk.process.channels import open_channel
from conveyor_sdk.process.local_token import VARIABLE, bearer, presented
from conveyor_sdk.wire import frame_pb2, info_pb2, sink_pb2, state_pb2
from conveyor_sdk.wire.state_pb2_grpc import StageStateStub
from conveyor_sidecar.data_plane.local_callers import LocalCallers
from conveyor_sidecar.data_plane.server import DataPlane
from conveyor_sidecar.dead_letters import read_dead_letters
from conveyor_sidecar.discovery import PortScanner, identify
from conveyor_sidecar.errors import LocalTokenError
from conveyor_sidecar.routing.peers.grpc_link import GREET_METHOD
from conveyor_sidecar.routing.peers.stream_link import LANES_PURPOSE

TOKEN = "the-token-of-this-pod"
WITH_TOKEN = {VARIABLE: TOKEN}
WAYS = {
    "stream carrier": {},
    "HTTP/2 client": {"CONVEYOR_DATA_PLANE__STREAM_CARRIER": "false"},
    "gRPC library": {
        "CONVEYOR_DATA_PLANE__STREAM_CARRIER": "false",
        "CONVEYOR_DATA_PLANE__HTTP2_CLIENT": "false",
    },
}
LIBRARY = pytest.param("gRPC library", marks=pytest.mark.long)
OF_SIDECARS = (
    "DeadLetters",
    "ConnectorChecks",
    "Accounts",
    "Taps",
    "Shadows",
    "StageLogs",
    "Settings",
    "DataPlane",
    "StageState",
    "Ingress",
)


@source(name="numbers", bounded=True)
async def numbers(resume: int | None) -> AsyncIterator[tuple[int, int]]:
    for number in range(resume or 0, 10):
        yield number, number + 1


@pytest.mark.asyncio
@pytest.mark.parametrize("way", ["stream carrier", "HTTP/2 client", LIBRARY])
async def test_a_pipeline_runs_where_everybody_wants_the_token(
    router, sidecar, collected, tmp_path: Path, way: str, caplog: pytest.LogCaptureFixture
) -> None:
    """All four kinds of service accept the sidecar's token, which never appears in the log."""
    caplog.set_level(logging.INFO)
    (tmp_path / "token").write_text(f"{TOKEN}\n")
    asked: list[str] = []

    @transform(name="keyed")
    async def keyed(value: int) -> Record[dict[str, int]]:
        return Record({"n": value}, key=str(value))

    @lookup(name="names")
    async def names(key: str) -> dict[str, str]:
        asked.append(key)
        return {"name": f"number {key}"}

    stages = [
        {"id": "numbers", "source": "numbers"},
        {"id": "keyed", "transform": "keyed"},
        {"id": "names", "lookup": "names"},
        {"id": "collect", "sink": "collect"},
    ]
    async with (
        Server([numbers, keyed], environ=WITH_TOKEN) as first,
        Server([names, collected.service], environ=WITH_TOKEN) as second,
    ):
        await sidecar("a", first.port, **WITH_TOKEN, **WAYS[way])
        await sidecar("b", second.port, **{VARIABLE: f"@{tmp_path / 'token'}"}, **WAYS[way])
        await router.until(lambda: sum(len(s.services) for s in router.sidecars.values()) == 4)
        await router.apply({"spec": {"stages": stages}})
        await router.until(lambda: any(one.finished for one in router.positions.values()))
    assert len(collected.values) == len(asked) == 10
    streamed = caplog.text.count("over the stream transport, at")
    assert streamed >= 3 if way == "stream carrier" else not streamed
    assert "requires a token" not in caplog.text
    assert TOKEN not in caplog.text


@pytest.mark.asyncio
@pytest.mark.parametrize("way", ["HTTP/2 client", LIBRARY])
async def test_records_wait_while_a_plain_service_refuses_the_token(
    router, sidecar, serve, tmp_path: Path, way: str
) -> None:
    """A rejected token uses no attempt, and is redacted if the service echoes it."""
    wanted, fixed, refused, written = "another-token-entirely", False, 0, []

    async def write(data: bytes, context: grpc.aio.ServicerContext) -> bytes:
        nonlocal refused, wanted
        shown = dict(context.invocation_metadata())["authorization"]
        if shown != f"Bearer {wanted}":
            refused += 1
            if fixed and sink_pb2.SinkRequest.FromString(data).records:
                wanted = TOKEN  # The token changes between a call and the sidecar's check of it.
            await context.abort(grpc.StatusCode.UNAUTHENTICATED, f"{shown} is unknown")
        written.extend(sink_pb2.SinkRequest.FromString(data).records)
        return b""

    def add(server: grpc.aio.Server) -> None:
        methods = {"Write": grpc.unary_unary_rpc_method_handler(write)}
        handler = grpc.method_handlers_generic_handler("conveyor.service.v1.Sink", methods)
        server.add_generic_rpc_handlers((handler,))

    def told() -> str:
        heartbeat = router.heartbeats.get("b")
        return "".join(stage.last_error for stage in heartbeat.stages) if heartbeat else ""

    listed = ["conveyor.service.v1.ServiceInfo", "conveyor.service.v1.Sink"]
    described = info_pb2.ServiceDescription(name="shop", kind=info_pb2.KIND_SINK)
    port = await serve(listed, [described], add)
    retry = {"attempts": 1, "backoff": "5ms", "max": "20ms"}
    stages = [{"id": "numbers", "source": "numbers"}, {"id": "s", "sink": "shop", "retry": retry}]
    async with Server([numbers]) as first:
        await sidecar("a", first.port, **WITH_TOKEN)
        await sidecar("b", port, **WITH_TOKEN, **WAYS[way])
        await router.until(lambda: len(router.sidecars) == 2)
        await router.apply({"spec": {"stages": stages}})
        await router.until(lambda: refused > 6 and told())
        assert f"the same {VARIABLE}" in told()
        assert TOKEN not in told()
        fixed = True
        await router.until(lambda: any(one.finished for one in router.positions.values()))
    assert len(written) == 10
    assert not list(read_dead_letters(tmp_path / "b" / "dead-letters" / "default~p"))


@pytest.mark.asyncio
@pytest.mark.parametrize(
    ("token", "said"), [("", "requires a token"), ("x" * 16, "rejects this sidecar's token")]
)
async def test_a_scan_says_what_to_do_about_a_service_that_refuses(
    token: str, said: str, caplog: pytest.LogCaptureFixture
) -> None:
    async with Server([numbers], environ=WITH_TOKEN) as server:
        scanner = PortScanner(
            server.port, server.port, identify=lambda at, _: identify(at, 10_000, token=token)
        )
        assert await scanner.scan() == await scanner.scan() == ()
    (warning,) = [one.getMessage() for one in caplog.records if one.levelno == logging.WARNING]
    assert f"{said}; give the sidecar and the processes beside it the same {VARIABLE}" in warning


@pytest.mark.asyncio
@pytest.mark.parametrize("reflects", [True, False])
async def test_a_scan_shows_the_token_to_no_other_program(reflects: bool) -> None:
    shown: list[str] = []

    class Listening(grpc.aio.ServerInterceptor):
        async def intercept_service(self, continuation, handler_call_details):
            shown.append(presented(handler_call_details.invocation_metadata))
            return await continuation(handler_call_details)

    server = grpc.aio.server(interceptors=[Listening()])
    if reflects:
        reflection.enable_server_reflection(["acme.Shop"], server)
    port = server.add_insecure_port("127.0.0.1:0")
    await server.start()
    try:
        scanner = PortScanner(port, port, identify=lambda at, _: identify(at, 10_000, token=TOKEN))
        assert await scanner.scan() == ()
    finally:
        await server.stop(None)
    assert set(shown) == {""}


@pytest.mark.long
@pytest.mark.asyncio
async def test_a_sidecar_wants_the_token_for_everything_but_probes(
    router, sidecar, collected, monkeypatch: pytest.MonkeyPatch
) -> None:
    stages = [{"id": "orders", "source": "orders"}, {"id": "collect", "sink": "collect"}]
    methods = [one for one in ALLOWED if one.split("/")[1].rpartition(".")[2] in OF_SIDECARS]
    assert len(methods) >= 15
    async with Server([collected.service], environ=WITH_TOKEN) as server:
        running = await sidecar("a", server.port, **WITH_TOKEN)
        await router.until(lambda: "a" in router.sidecars)
        await router.apply({"spec": {"stages": stages}})
        endpoint = router.sidecars["a"].endpoint
        async with open_channel(endpoint) as channel:
            for method in methods:
                for shown in ("", f"{TOKEN}x"):
                    call = channel.unary_stream(method)(b"", metadata=bearer(shown))
                    assert await call.code() is grpc.StatusCode.UNAUTHENTICATED, method
                    assert VARIABLE in await call.details()
            await health_pb2_grpc.HealthStub(channel).Check(health_pb2.HealthCheckRequest())
        async with PushClient("orders", sidecar=endpoint, patience=1) as client:
            with pytest.raises(PushError, match=f"has none; .*{VARIABLE}; it was never sent"):
                await client.push(1)
        monkeypatch.setenv(VARIABLE, TOKEN)
        async with PushClient("orders", sidecar=endpoint, patience=20) as client:
            await client.push(2)
        assert collected.values == [2]
        async with plain_sidecar_channel(endpoint) as commands:
            settings = await SettingsClient(commands).list()
        assert settings
        assert TOKEN not in f"{settings} {running.settings!r} {running.settings.model_dump_json()}"


@pytest.mark.asyncio
async def test_a_peer_s_stream_needs_the_token_besides_its_ticket() -> None:
    plane = DataPlane(lambda _: None, "127.0.0.1:0", streams=StreamLimits(), token=TOKEN)
    port = await plane.start()
    plane.open()
    try:
        async with open_channel(f"127.0.0.1:{port}") as channel:
            hello = frame_pb2.Hello(carriers=["stream"]).SerializeToString()
            answer = await channel.unary_unary(GREET_METHOD)(hello, metadata=bearer(TOKEN))
        offer = Offer.parse(frame_pb2.HelloAck.FromString(answer).carriers[0])
        assert offer is not None
        with pytest.raises(StreamRefused, match=VARIABLE):
            await connect(offer, "127.0.0.1", LANES_PURPOSE, lambda _: None)
        assert plane.links == 0
    finally:
        await plane.stop(0.1)


@pytest.mark.asyncio
@pytest.mark.parametrize("network_is_open", [False, True])
async def test_a_caller_over_tls_needs_no_token_and_one_on_loopback_always(
    network_is_open: bool,
) -> None:
    async def echo(data: bytes, _: object) -> bytes:
        return data

    authority, key = Authority.create(time.time()), new_key()
    who = Principal(Role.SIDECAR, "a", "default")
    own = [(key_pem(key), authority.issue(who, key.public_key(), "test", time.time()))]
    server = grpc.aio.server(interceptors=[LocalCallers(TOKEN, network_is_open=network_is_open)])
    methods = {"Echo": grpc.unary_unary_rpc_method_handler(echo)}
    server.add_generic_rpc_handlers((grpc.method_handlers_generic_handler("A", methods),))
    plain = server.add_insecure_port("127.0.0.1:0")
    secured = server.add_secure_port("127.0.0.1:0", grpc.ssl_server_credentials(own))
    await server.start()
    try:
        async with open_channel(f"127.0.0.1:{plain}") as channel:
            call = channel.unary_unary("/A/Echo")(b"a")
            assert await call.code() is grpc.StatusCode.UNAUTHENTICATED
        async with open_channel(
            f"127.0.0.1:{secured}",
            {"grpc.ssl_target_name_override": "sidecar.test"},
            credentials=grpc.ssl_channel_credentials(authority.pem),
        ) as channel:
            assert await channel.unary_unary("/A/Echo")(b"a") == b"a"
    finally:
        await server.stop(None)


@pytest.mark.asyncio
async def test_a_push_source_and_a_checkpoint_show_the_token(router, sidecar, collected) -> None:
    """Pushes and state reads carry the token, so the transform can report that it has no state."""

    @source.push
    async def orders(ctx) -> None:
        await ctx.emit(1)

    @transform(name="same")
    async def same(value: int) -> int:
        return value

    async with Server([orders, same, collected.service], environ=WITH_TOKEN) as server:
        await sidecar("a", server.port, **WITH_TOKEN)
        await router.until(lambda: "a" in router.sidecars)
        await router.apply({"spec": {"source": "orders", "sink": "collect"}})
        await asyncio.wait_for(collected.waiting.wait(), 20)
        async with open_channel(router.sidecars["a"].endpoint) as channel:
            request = state_pb2.ReadStateRequest(service="same")
            call = StageStateStub(channel).ReadState(request, metadata=bearer(TOKEN))
            assert await call.details() == "transform 'same' has no state"


@pytest.mark.asyncio
async def test_a_sidecar_does_not_start_with_an_empty_token(sidecar, free_port: int) -> None:
    running = await sidecar("a", free_port, **{VARIABLE: ""})
    with pytest.raises(LocalTokenError, match=f"{VARIABLE} does not contain a valid token"):
        await running.task

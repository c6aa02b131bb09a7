"""Services with static endpoints: TLS, tokens, and the addresses that their names may have.

Names are resolved by a fake, and no connection leaves loopback, whatever the sidecar requests.
"""

from __future__ import annotations

import asyncio
import re
import socket
import time
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path
from typing import Any

import grpc
import grpc.aio
import pytest
import pytest_asyncio

from conveyor_grpc.identity.authority import Authority, key_pem, new_key
from conveyor_grpc.identity.principals import Principal, Role
from conveyor_registry.model import ServiceDocument, ServiceTls
from conveyor_sdk import Server, source
from conveyor_sdk.carrier import StreamLimits, StreamListener
from conveyor_sdk.carrier.exchange import SERVICES_PURPOSE
from conveyor_sdk.process.channels import open_channel
from conveyor_sdk.process.local_token import VARIABLE, presented
from conveyor_sdk.wire import sink_pb2
from conveyor_sidecar.dead_letters import read_dead_letters
from conveyor_sidecar.routing import client_pool, stream_dialer
from conveyor_sidecar.routing.client_pool import ClientPool, NotPinnedError
from conveyor_sidecar.routing.services.static_endpoints import StaticEndpoint, StaticEndpoints
from conveyor_sidecar.routing.stream_dialer import StreamDialer

LOCAL, REMOTE = "the-token-of-this-pod", "the-token-of-the-shop"
ELSEWHERE = "192.0.2.7"
_ON_LOOPBACK = re.compile(r"(ipv[46]:)?((127\.0\.0\.1|\[::1]|\[::ffff:127\.0\.0\.1]):\d+,?)+")


class Network:
    """Fake name resolution, and a record of the requested channels."""

    def __init__(self) -> None:
        self.names: dict[str, list[str]] = {}
        self.questions = 0
        self.targets: list[str] = []


@pytest.fixture
def closed_port() -> Iterator[int]:
    """Yield a reserved port that refuses connections."""
    with socket.socket() as held:
        held.bind(("127.0.0.1", 0))
        yield held.getsockname()[1]


@pytest_asyncio.fixture
async def network(monkeypatch: pytest.MonkeyPatch, closed_port: int) -> Network:
    """Record every channel, and redirect those beyond loopback to `closed_port`."""
    made = Network()

    async def getaddrinfo(host: str, port: int | None, **_: int) -> list[tuple[Any, ...]]:
        made.questions += 1
        found = [host] if host == "127.0.0.1" else made.names.get(host)
        if found is None:
            raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")
        return [(socket.AF_INET, socket.SOCK_DGRAM, 0, "", (one, port)) for one in found]

    def opened(target: str, *args: Any, **more: Any) -> grpc.aio.Channel:
        made.targets.append(target)
        safe = target if _ON_LOOPBACK.fullmatch(target) else f"127.0.0.1:{closed_port}"
        return open_channel(safe, *args, **more)

    real_connect = stream_dialer.connect

    async def connect(offer: Any, host: str, *args: Any, **more: Any) -> Any:
        made.targets.append(f"stream {host}")
        if host not in {"127.0.0.1", "::1"}:
            raise ConnectionRefusedError
        return await real_connect(offer, host, *args, **more)

    monkeypatch.setattr(asyncio.get_running_loop(), "getaddrinfo", getaddrinfo)
    monkeypatch.setattr(client_pool, "open_channel", opened)
    monkeypatch.setattr(stream_dialer, "connect", connect)
    return made


@source(name="numbers", bounded=True)
async def numbers(resume: int | None) -> AsyncIterator[tuple[int, int]]:
    for number in range(resume or 0, 10):
        yield number, number + 1


class Pipeline:
    """A pipeline that sends ten numbers from sidecar `a` to a sink with a static endpoint."""

    def __init__(self, router: Any, folder: Path) -> None:
        self._router = router
        self._folder = folder
        self.secrets = folder / "secrets"
        self.secrets.mkdir()

    @asynccontextmanager
    async def to(self, sidecar: Any, name: str = "shop", **spec: Any) -> AsyncIterator[None]:
        """Run the pipeline, which must complete without dead letters after the block."""
        router, whole = self._router, self._router.table
        head = {"apiVersion": "conveyor/v1", "kind": "Sink", "metadata": {"name": name}}
        document = ServiceDocument.of({**head, "spec": spec})

        def table(sidecar_id: str) -> Any:
            made, own = whole(sidecar_id), router.sidecars[sidecar_id]
            for entry in made.pipelines:
                entry.documents.add(kind="Sink", name=name, document=document.canonical())
                entry.instances.add(
                    stage="out",
                    term=1,
                    sidecar_id=sidecar_id,
                    boot_id=own.boot_id,
                    sidecar_endpoint=own.endpoint,
                    service_endpoint=spec["endpoint"],
                ).capabilities.name = name
            return made

        router.table = table
        retry = {"attempts": 1, "backoff": "5ms", "max": "20ms"}
        stages = [{"id": "in", "source": "numbers"}, {"id": "out", "sink": name, "retry": retry}]
        async with Server([numbers], environ={VARIABLE: LOCAL}) as server:
            settings = {VARIABLE: LOCAL, "CONVEYOR_SECRETS_DIR": str(self.secrets)}
            await sidecar("a", server.port, **settings)
            await router.until(lambda: "a" in router.sidecars)
            await router.apply({"spec": {"stages": stages}})
            yield
            await router.until(lambda: any(one.finished for one in router.positions.values()))
        assert not list(read_dead_letters(self._folder / "a" / "dead-letters" / "default~p"))

    async def tells(self, pattern: str) -> None:
        """Wait until a stage reports an error that matches the pattern."""
        heartbeats = self._router.heartbeats
        await self._router.until(
            lambda: any(
                re.search(pattern, stage.last_error)
                for heartbeat in heartbeats.values()
                for stage in heartbeat.stages
            )
        )


@pytest.fixture
def pipeline(router, tmp_path: Path) -> Pipeline:
    return Pipeline(router, tmp_path)


class Shop(grpc.aio.ServerInterceptor):
    """A plain gRPC sink that records the token of every call, for any method."""

    def __init__(self, token: str = "") -> None:
        self.token = token
        self.shown: set[str] = set()
        self.written = 0

    async def intercept_service(self, continuation, handler_call_details):
        self.shown.add(presented(handler_call_details.invocation_metadata))
        return await continuation(handler_call_details)

    async def write(self, data: bytes, context: grpc.aio.ServicerContext) -> bytes:
        if presented(context.invocation_metadata()) != self.token:
            await context.abort(grpc.StatusCode.UNAUTHENTICATED, "who is that?")
        self.written += len(sink_pb2.SinkRequest.FromString(data).records)
        return b""

    @asynccontextmanager
    async def served(
        self, credentials: grpc.ServerCredentials | None = None, port: int = 0
    ) -> AsyncIterator[int]:
        server = grpc.aio.server(interceptors=[self])
        methods = {"Write": grpc.unary_unary_rpc_method_handler(self.write)}
        handler = grpc.method_handlers_generic_handler("conveyor.service.v1.Sink", methods)
        server.add_generic_rpc_handlers((handler,))
        if credentials is None:
            port = server.add_insecure_port(f"127.0.0.1:{port}")
        else:
            port = server.add_secure_port(f"127.0.0.1:{port}", credentials)
        await server.start()
        try:
            yield port
        finally:
            await server.stop(1)


def issued(authority: Authority) -> tuple[bytes, bytes]:
    """Return a key and its certificate for the name `sidecar.test`."""
    key, who = new_key(), Principal(Role.SIDECAR, "shop", "default")
    return key_pem(key), authority.issue(who, key.public_key(), "test", time.time())


async def until(test: Callable[[], object]) -> None:
    async with asyncio.timeout(20):
        while not test():
            await asyncio.sleep(0.01)


@pytest.mark.asyncio
async def test_records_wait_until_authority_certificate_and_token_are_right(
    network: Network, pipeline: Pipeline, sidecar, caplog: pytest.LogCaptureFixture
) -> None:
    """Each credential problem is reported to the routers, and can be fixed without a restart."""
    authority, shop, secrets = Authority.create(time.time()), Shop(REMOTE), pipeline.secrets
    network.names["shop.test"] = ["127.0.0.1"]
    key, certificate = issued(authority)
    (secrets / "key").write_bytes(key)
    (secrets / "certificate").write_bytes(certificate)
    (secrets / "token").write_text("an-older-token\n")
    tls = {name: f"${{file:{name}}}" for name in ("ca", "certificate", "key")}
    wants = grpc.ssl_server_credentials([issued(authority)], authority.pem, True)
    async with (
        shop.served(wants) as port,
        pipeline.to(
            sidecar,
            endpoint=f"shop.test:{port}",
            tls={**tls, "serverName": "sidecar.test"},
            token="${file:token}",
        ),
    ):
        await pipeline.tells(r"^waits for \$\{file:ca}$")
        assert not [one for one in network.targets if f":{port}" in one]
        (secrets / "ca").write_bytes(Authority.create(time.time()).pem)
        await pipeline.tells("cannot connect to shop.test.*CERTIFICATE_VERIFY_FAILED")
        assert not shop.shown
        (secrets / "ca").write_bytes(authority.pem)
        await pipeline.tells("who is that.*set `token` in the service's manifest")
        (secrets / "token").write_text(f"{REMOTE}\n")
    assert (shop.written, shop.shown) == (10, {"an-older-token", REMOTE})
    assert not re.search(f"in plaintext|{REMOTE}|an-older-token|PRIVATE KEY", caplog.text)


@pytest.mark.asyncio
@pytest.mark.parametrize("host", ["127.0.0.1", pytest.param("shop.test", marks=pytest.mark.long)])
async def test_without_tls_it_runs_is_warned_of_and_never_gets_the_local_token(
    network: Network, pipeline: Pipeline, sidecar, host: str, caplog: pytest.LogCaptureFixture
) -> None:
    shop = Shop()
    network.names["shop.test"] = ["127.0.0.1"]
    async with shop.served() as port, pipeline.to(sidecar, endpoint=f"{host}:{port}"):
        pass
    assert (shop.written, shop.shown) == (10, {""})
    assert caplog.text.count("in plaintext") == (host == "shop.test")


@pytest.mark.asyncio
async def test_a_service_of_the_sdk_takes_the_document_s_token_on_the_stream_carrier(
    network: Network, pipeline: Pipeline, sidecar, collected, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level("INFO")
    (pipeline.secrets / "token").write_text(REMOTE)
    network.names["localhost"] = ["127.0.0.1"]
    async with Server([collected.service], environ={VARIABLE: REMOTE}) as server:
        endpoint = f"localhost:{server.port}"
        async with pipeline.to(sidecar, "collect", endpoint=endpoint, token="${file:token}"):
            pass
    assert collected.values == list(range(10))
    assert re.search(rf"{endpoint} \(static \w+\) over the stream transport", caplog.text)


@pytest.mark.asyncio
async def test_a_name_that_leads_to_a_link_local_address_is_not_connected_to(
    network: Network, pipeline: Pipeline, sidecar
) -> None:
    """gRPC gets only a name's allowed addresses, and never the name itself."""
    shop = Shop()
    network.names["shop.test"] = ["169.254.7.7"]
    async with shop.served() as port, pipeline.to(sidecar, endpoint=f"shop.test:{port}"):
        await pipeline.tells("not connecting to shop.test.*169.254.7.7: it is link-local")
        assert not [one for one in network.targets if f":{port}" in one]
        network.names["shop.test"] = ["169.254.7.7", "127.0.0.1"]
    assert shop.written == 10
    assert [one for one in network.targets if f":{port}" in one] == [f"ipv4:127.0.0.1:{port}"]


@pytest.mark.long
@pytest.mark.asyncio
async def test_a_service_that_comes_back_is_looked_up_anew(
    network: Network, pipeline: Pipeline, sidecar, free_port: int
) -> None:
    """A reconnect resolves and validates the name again."""
    first, second = Shop("it takes nothing"), Shop()
    network.names["shop.test"] = ["127.0.0.1"]
    async with AsyncExitStack() as later, pipeline.to(sidecar, endpoint=f"shop.test:{free_port}"):
        await pipeline.tells("cannot connect")
        async with first.served(port=free_port):
            await pipeline.tells("who is that")
            network.names["shop.test"] = ["169.254.7.7"]
        await pipeline.tells("link-local")
        await later.enter_async_context(second.served(port=free_port))
        network.names["shop.test"] = ["127.0.0.1"]
    assert second.written == 10
    assert not [one for one in network.targets if "169.254" in one or "shop" in one]


@asynccontextmanager
async def connecting(
    static: StaticEndpoint, secret: str = ""
) -> AsyncIterator[tuple[ClientPool, Callable[[], str]]]:
    """Yield a pool that connects to an endpoint, and a function that returns its problem."""
    pool = ClientPool(pinned_only=True)
    statics = StaticEndpoints(pool, lambda _: secret)
    statics.update([static])
    task = asyncio.create_task(statics.connect(static.name))
    try:
        yield pool, lambda: statics.problem(static.name)
    finally:
        task.cancel()
        await asyncio.wait([task])
        await pool.close()


@pytest.mark.virtual_time
@pytest.mark.asyncio
@pytest.mark.parametrize(
    "address",
    [
        *("169.254.169.254", "fe80::1%lo", "::ffff:169.254.169.254", "100.100.100.200"),
        *("fd00:ec2::254", "0.0.0.0", "::", "224.0.0.1"),
    ],
)
async def test_what_cannot_be_registered_cannot_be_resolved_to(
    network: Network, address: str
) -> None:
    network.names["shop.test"] = [address]
    async with connecting(StaticEndpoint("shop.test:1")) as (pool, problem):
        await until(problem)
        assert f"it resolves to {address}: " in problem()
        for endpoint in ("shop.test:1", "unknown.test:1"):
            with pytest.raises(NotPinnedError):
                pool.channel(endpoint)
    assert not network.targets


@pytest.mark.asyncio
async def test_a_name_is_followed_but_not_from_another_machine_to_loopback(
    network: Network, closed_port: int
) -> None:
    """A remote name may move, but not to loopback, and keeps its addresses while DNS is down."""
    network.names["shop.test"] = [ELSEWHERE]
    async with connecting(StaticEndpoint(f"shop.test:{closed_port}")) as (_, problem):
        await until(problem)
        del network.names["shop.test"]
        asked = network.questions
        await until(lambda: network.questions > asked)
        assert problem().startswith("cannot connect")
        network.names["shop.test"] = ["192.0.2.8"]
        await until(lambda: len(network.targets) == 2)
        network.names["shop.test"] = ["127.0.0.1"]
        await until(lambda: "this machine, but the name previously" in problem())
    assert network.targets == [f"ipv4:{one}:{closed_port}" for one in (ELSEWHERE, "192.0.2.8")]


@pytest.mark.asyncio
async def test_a_name_may_have_addresses_of_both_families(network: Network) -> None:
    network.names["shop.test"] = ["::1", "127.0.0.1"]
    async with Shop().served() as port, connecting(StaticEndpoint(f"shop.test:{port}")) as made:
        await until(lambda: made[0].connected(f"shop.test:{port}"))


@pytest.mark.asyncio
@pytest.mark.parametrize("tls", [None, {"serverName": "shop.test"}])
async def test_a_certificate_has_to_have_the_name(network: Network, tls: Any) -> None:
    """A certificate that matches neither the endpoint's name nor `serverName` is rejected."""
    authority, shop = Authority.create(time.time()), Shop()
    network.names["other.test"] = ["127.0.0.1"]
    async with shop.served(grpc.ssl_server_credentials([issued(authority)])) as port:
        given = ServiceTls.model_validate({"ca": "${env:CA}", **(tls or {})})
        static = StaticEndpoint(f"other.test:{port}", given)
        async with connecting(static, authority.pem.decode()) as (pool, problem):
            await until(problem)
            assert re.search("(?i)hostname|peer name", problem()), problem()
            # The stream transport is therefore not used either.
            assert pool.plain_hosts(static.name) == ()
    assert not shop.shown


@pytest.mark.asyncio
@pytest.mark.parametrize("keys", [["ca"], ["certificate", "key"]])
async def test_what_is_no_pem_is_told_and_ends_nothing(network: Network, keys: list[str]) -> None:
    tls, shop = ServiceTls.model_validate(dict.fromkeys(keys, "${env:A}")), Shop()
    async with shop.served() as port:
        static = StaticEndpoint(f"127.0.0.1:{port}", tls)
        async with connecting(static, "hunter-2") as (_, problem):
            await until(problem)
            assert "is not valid PEM" in problem()
            assert "hunter" not in problem()
    assert not shop.shown


@pytest.mark.asyncio
async def test_another_machine_cannot_offer_a_socket_of_this_one(network: Network) -> None:
    """A remote Unix socket offer is ignored, and a port offer uses the pinned address."""
    listener = StreamListener(SERVICES_PURPOSE, lambda *_: lambda _: None)
    for place, tried in ((await listener.listen_unix(), []), ("tcp:1", [f"stream {ELSEWHERE}"])):

        async def ask(_: object, place: str = place) -> list[str]:
            return [f"stream {place} ticket"]

        dialer = StreamDialer(
            SERVICES_PURPOSE, ask, limits=StreamLimits(), hosts=lambda _: (ELSEWHERE,)
        )
        assert await dialer.dial("shop.test:1", None, lambda _: None) is None
        assert network.targets == tried
    await listener.close()

"""A service that requires a token, called over both transports."""

from __future__ import annotations

from pathlib import Path

import grpc
import pytest
from grpc_health.v1 import health_pb2, health_pb2_grpc

from conveyor_sdk import PushClient, SdkError, ServeError, Server, sink
from conveyor_sdk.carrier import Offer, StreamRefused, connect
from conveyor_sdk.carrier.exchange import SERVICES_PURPOSE, WRITE_METHOD
from conveyor_sdk.process.channels import open_channel
from conveyor_sdk.process.local_token import VARIABLE, bearer, read_local_token, token_for
from conveyor_sdk.wire import info_pb2, info_pb2_grpc, record_pb2, sink_pb2

TOKEN = "the-token-of-this-pod"
WRONG = {"": "has none", TOKEN[:-1]: "has a different one", f"{TOKEN}x": "has a different one"}


def served(written: list[object]) -> Server:
    @sink(name="ledger")
    async def ledger(value: bytes) -> None:
        written.append(value)

    return Server([ledger], environ={VARIABLE: TOKEN})


@pytest.mark.asyncio
async def test_over_grpc_only_probes_need_no_token() -> None:
    written: list[object] = []
    request = sink_pb2.SinkRequest(records=[record_pb2.Record(payload=b"1")]).SerializeToString()
    async with served(written) as server, open_channel(f"127.0.0.1:{server.port}") as channel:
        for shown, said in WRONG.items():
            metadata = bearer(shown)
            for call in (
                channel.unary_unary(WRITE_METHOD)(request, metadata=metadata),
                channel.unary_unary("/conveyor.service.v1.ServiceInfo/Describe")(
                    b"", metadata=metadata
                ),
                channel.unary_stream(f"{WRITE_METHOD}Stream")(request, metadata=metadata),
            ):
                assert await call.code() is grpc.StatusCode.UNAUTHENTICATED
                details = await call.details()
                assert said in details
                assert VARIABLE in details
                assert TOKEN[:8] not in details
        assert not written
        health = await health_pb2_grpc.HealthStub(channel).Check(health_pb2.HealthCheckRequest())
        assert health.status == health_pb2.HealthCheckResponse.SERVING
        await channel.unary_unary(WRITE_METHOD)(request, metadata=bearer(TOKEN))
    assert written == [b"1"]


@pytest.mark.asyncio
async def test_on_the_stream_carrier_the_ticket_is_not_enough() -> None:
    async with served([]) as server, open_channel(f"127.0.0.1:{server.port}") as channel:
        info = info_pb2_grpc.ServiceInfoStub(channel)
        described = await info.Describe(info_pb2.DescribeRequest(), metadata=bearer(TOKEN))
        offer = Offer.parse(described.carriers[0])
        assert offer is not None
        for shown, said in WRONG.items():
            with pytest.raises(StreamRefused, match=f"{said}; give .* {VARIABLE}"):
                await connect(offer, "127.0.0.1", SERVICES_PURPOSE, lambda _: None, token=shown)
        stream = await connect(offer, "127.0.0.1", SERVICES_PURPOSE, lambda _: None, token=TOKEN)
        stream.finish()
        await stream.closed()


def test_a_token_is_given_as_it_is_or_in_a_file(tmp_path: Path) -> None:
    (tmp_path / "token").write_text(f"{TOKEN}\n")
    assert read_local_token(TOKEN) == read_local_token(f"@{tmp_path / 'token'}") == TOKEN
    assert read_local_token(None) == ""


@pytest.mark.parametrize(
    "setting", ["", "hunter-2", "hunter-2 with some spaces", "hunter-2" + "ä" * 9, "@empty", "@no"]
)
def test_what_is_no_token_opens_nothing_and_is_not_repeated(
    setting: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    (tmp_path / "empty").touch()
    monkeypatch.setenv(VARIABLE, setting)

    @sink(name="ledger")
    async def ledger(value: bytes) -> None: ...

    with pytest.raises(ServeError, match=VARIABLE) as refused:
        Server([ledger])
    assert "hunter" not in str(refused.value)
    with pytest.raises(SdkError, match=VARIABLE):
        PushClient("orders")


@pytest.mark.parametrize("form", ["{}", " {} \n", "{}\r\n", "\ufeff{}\r\n"])
def test_what_an_editor_adds_to_a_file_is_not_of_the_token(form: str, tmp_path: Path) -> None:
    (tmp_path / "token").write_bytes(form.format(TOKEN).encode())
    assert read_local_token(f"@{tmp_path / 'token'}") == TOKEN


def test_the_token_stays_on_its_machine() -> None:
    """The token is used only for local addresses. The test opens no connection."""
    for beside in ("127.0.0.1:9091", "[::1]:9091", "localhost:9091", "unix:/run/a.sock"):
        assert token_for(beside, TOKEN) == TOKEN
    for elsewhere in ("192.0.2.7:9091", "127.0.0.1.example:9091", "localhost.example:1", "a:1"):
        assert token_for(elsewhere, TOKEN) == ""

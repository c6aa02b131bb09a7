"""Over mutual TLS, a tap is audited under its user's name, also when a router opens it."""

import time
from contextlib import aclosing
from pathlib import Path

import pytest
from harness.secured_router import credentials_of

from conveyor_grpc.channel import LeaderChannel
from conveyor_grpc.clients import TapsClient
from conveyor_grpc.identity.authority import Authority
from conveyor_grpc.identity.call_security import CallSecurity
from conveyor_grpc.identity.callers import FOR_KEY, CallerInterceptor
from conveyor_grpc.identity.principals import Principal, Role
from conveyor_grpc.server import Server, ServerOptions
from conveyor_grpc.wire.taps_pb2 import TapRequest
from conveyor_grpc.wire.taps_pb2_grpc import add_TapsServicer_to_server
from conveyor_sidecar.record_taps import RecordTaps

EVE = Principal(Role.READER, "eve", "shop")


@pytest.mark.asyncio
@pytest.mark.parametrize("caller", [EVE, Principal(Role.ROUTER, "1")], ids=["cli", "dashboard"])
async def test_a_tap_names_its_user(
    caller: Principal, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    """A line break in the request cannot start another log line."""
    authority = Authority.create(time.time())
    own = credentials_of(tmp_path / "sidecar", authority, Principal(Role.SIDECAR, "a", "shop"))
    options = ServerOptions(credentials=own.server())
    server = Server("127.0.0.1:0", options, extra_interceptors=[CallerInterceptor(own)])
    add_TapsServicer_to_server(RecordTaps(), server.open())
    security = CallSecurity.to_sidecars(credentials_of(tmp_path / "caller", authority, caller))
    request, metadata = TapRequest(pipeline="shop/p", stages=["a\nb"]), [(FOR_KEY, EVE.path)]
    async with (
        server,
        LeaderChannel([server.address], security=security, metadata=metadata) as channel,
        aclosing(TapsClient(channel).tap(request)) as stream,
    ):
        await anext(stream)
    (line,) = [one for one in caplog.records if one.name == "conveyor.audit"]
    assert (line.who, line.method, line.what) == (str(EVE), "Tap", r"'shop/p (a\nb)'")

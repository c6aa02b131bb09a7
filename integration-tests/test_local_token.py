"""Processes that require the local token, and a remote service that requires TLS."""

from __future__ import annotations

import asyncio
import time
from pathlib import Path

import grpc
import grpc.aio
import pytest
from harness.apps import app
from harness.deployment import deployed

from conveyor_grpc.identity.authority import Authority, key_pem, new_key
from conveyor_grpc.identity.principals import Principal, Role
from conveyor_sdk.process.local_token import VARIABLE, presented
from conveyor_sdk.wire import transform_pb2

LOCAL, REMOTE = "marked-local-token-4711", "marked-remote-token-0815"
MANIFEST = """
apiVersion: conveyor/v1
kind: Transform
metadata: {name: prices}
spec:
  endpoint: 127.0.0.1:PORT
  tls: {ca: ${file:ca.pem}, serverName: sidecar.test}
  token: ${env:PRICES_TOKEN}
---
apiVersion: conveyor/v1
kind: Pipeline
metadata: {name: orders}
spec: {source: orders, steps: [prices], sink: append}
"""
IN_THE_CLEAR = """
apiVersion: conveyor/v1
kind: Sink
metadata: {name: unused}
spec: {endpoint: "shop.invalid:50053"}
"""


@pytest.mark.long
@pytest.mark.asyncio
@pytest.mark.timeout(240)
async def test_each_token_goes_its_own_way_and_is_told_nowhere(tmp_path: Path) -> None:
    """Each token is sent only to its own service, and never appears in logs or output."""
    authority, key, shown = Authority.create(time.time()), new_key(), set()
    who = Principal(Role.SIDECAR, "prices", "default")
    chain = authority.issue(who, key.public_key(), "test", time.time())

    async def process(data: bytes, context: grpc.aio.ServicerContext) -> bytes:
        shown.add(presented(context.invocation_metadata()))
        records = transform_pb2.TransformRequest.FromString(data).records
        answer = transform_pb2.TransformResponse(records=records, parents=range(len(records)))
        return answer.SerializeToString()

    prices = grpc.aio.server()
    methods = {"Process": grpc.unary_unary_rpc_method_handler(process)}
    handler = grpc.method_handlers_generic_handler("conveyor.service.v1.Transform", methods)
    prices.add_generic_rpc_handlers((handler,))
    credentials = grpc.ssl_server_credentials([(key_pem(key), chain)])
    port = prices.add_secure_port("127.0.0.1:0", credentials)
    await prices.start()
    secrets, lines, written = tmp_path / "secrets", tmp_path / "lines", tmp_path / "written"
    secrets.mkdir()
    (secrets / "ca.pem").write_bytes(Authority.create(time.time()).pem)
    lines.write_text("".join(f'{{"partition": 0, "offset": {n}}}\n' for n in range(50)))
    environment = {VARIABLE: LOCAL, "CONVEYOR_LOG__LEVEL": "debug"}
    beside = {
        "APPEND_OUTPUT": str(written),
        "CONVEYOR_SECRETS_DIR": str(secrets),
        "PRICES_TOKEN": REMOTE,
        "HEARTBEAT_INTERVAL_SECS": "0.5",
        "WORKERS": "2",
    }
    try:
        async with deployed(tmp_path, routers=1, environment=environment) as running:
            service, _ = running.cluster.add_service("append", app("append_sink"), beside)
            running.cluster.start()
            await running.wait_for_services(1)
            assert "in plaintext" in await running.apply(IN_THE_CLEAR)
            said = await running.apply(MANIFEST.replace("PORT", str(port)))
            assert "in plaintext" not in said
            sidecar = service.environment["SIDECAR_ENDPOINT"]
            pushing = asyncio.create_task(
                running.conveyor("push", "orders", str(lines), "--sidecar", sidecar)
            )
            said += await running.tells("CERTIFICATE_VERIFY_FAILED", "why", "orders")
            (secrets / "ca.pem").write_bytes(authority.pem)
            assert "50 records acknowledged" in await pushing
            said += await running.conveyor("get", "documents", "-o", "yaml")
            assert "token: ${env:PRICES_TOKEN}" in said
            said += await running.conveyor("set", "sidecar/append-sidecar")
            running.cluster.environment[VARIABLE] = "another-token-entirely"
            said += await running.conveyor("set", "sidecar/append-sidecar", expect=1)
            assert "the call has a different one; give the sidecar and the processes" in said
    finally:
        await prices.stop(None)
    assert len(set(written.read_text().splitlines())) == 50
    assert shown == {REMOTE}
    logs = "".join(path.read_text() for path in (tmp_path / "logs").iterdir())
    assert "requires a token" not in logs
    assert "marked-" not in said + logs

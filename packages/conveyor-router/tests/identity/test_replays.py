"""Replayed requests have no further effect, and each name belongs to one sidecar."""

from __future__ import annotations

import asyncio
import json
import time
from typing import Any

import pytest
from cryptography import x509
from harness.half_sent_joins import half_sent_joins
from harness.issuing_router import ANN, LEASE_S, IssuingRouter

from conveyor_grpc.caller_limits import RECEIVED_AT_ONCE
from conveyor_grpc.channel import LeaderChannel
from conveyor_grpc.clients import CheckpointClient, RouterAdminClient, SidecarClient
from conveyor_grpc.clients.identity import IdentityClient, join_cluster
from conveyor_grpc.errors import InvalidRequestError, RefusedError, UnauthenticatedError
from conveyor_grpc.identity.authority import key_pem, new_key, request_for
from conveyor_grpc.identity.call_security import CallSecurity
from conveyor_grpc.identity.join_tokens import JoinToken
from conveyor_grpc.identity.principals import WORKERS_MAX, Principal, Role, principal_in
from conveyor_grpc.wire import checkpoint_pb2, registry_pb2, sidecar_pb2
from conveyor_grpc.wire.identity_pb2 import JoinRequest
from conveyor_raft.testing.certificates import Issued
from conveyor_raft.transport.certificates import PeerCertificate
from conveyor_sdk.wire import info_pb2

pytestmark = [pytest.mark.asyncio, pytest.mark.processes]
FLIGHTS = {
    "apiVersion": "conveyor/v1",
    "kind": "Pipeline",
    "metadata": {"name": "flights"},
    "spec": {"source": "in", "sink": "out"},
}
UNHEALTHY = registry_pb2.SERVICE_HEALTH_UNHEALTHY
A = Principal(Role.SIDECAR, "a", "default")


async def token_for(secured: IssuingRouter, role: str, uses: int) -> JoinToken:
    """Create a join token."""
    authority = x509.load_pem_x509_certificate(secured.issuer.pem)
    token = JoinToken.create(authority, "conveyor", (secured.address,))
    async with secured.channel(ANN) as channel:
        await IdentityClient(channel).create_token(
            token, role, namespace="", uses=uses, lifetime_s=600
        )
    return token


async def join(token: JoinToken, name: str, key: Any = None) -> Principal:
    """Join with a token, and return the principal."""
    request = JoinRequest(request=request_for(key or new_key()), name=name)
    answer = await join_cluster(token, request, timeout_s=20)
    return named(answer.certificate)


def named(certificate: bytes) -> Principal:
    chain = x509.load_pem_x509_certificates(certificate)
    return principal_in(PeerCertificate.read(chain).uris, "conveyor")


def registration(boot: str) -> sidecar_pb2.RegisterSidecarRequest:
    """Return the registration of a sidecar `a` with a source and a sink."""
    source = info_pb2.ServiceDescription(name="in", kind=info_pb2.KIND_SOURCE, partitions=["p0"])
    sink = info_pb2.ServiceDescription(name="out", kind=info_pb2.KIND_SINK)
    services = [
        sidecar_pb2.LocalService(
            service_id=f"a-{one.name}", description=one, endpoint=f"127.0.0.1:{port}"
        )
        for port, one in enumerate((source, sink), 50_051)
    ]
    return sidecar_pb2.RegisterSidecarRequest(
        sidecar_id="a", boot_id=boot, endpoint="a:9091", services=services
    )


@pytest.mark.long
async def test_a_join_token_is_used_once(secured: IssuingRouter) -> None:
    """A retry of the same request counts as the same use, as its response may be lost."""
    token, key = await token_for(secured, "reader", uses=1), new_key()
    for _ in range(2):
        assert await join(token, "eve", key) == Principal(Role.READER, "eve")
    with pytest.raises(UnauthenticatedError):
        await join(token, "mallory")


@pytest.mark.long
async def test_old_words_of_a_sidecar_change_nothing(secured: IssuingRouter) -> None:
    """Position commits and heartbeats from before its restart are ignored."""

    def commit(ordinal: int) -> checkpoint_pb2.PositionCommit:
        return checkpoint_pb2.PositionCommit(
            pipeline="default/flights", stage="in", partition="p0", term=1, ordinal=ordinal
        )

    async with secured.channel(ANN) as of_ann, secured.channel(A) as of_a, asyncio.timeout(60):
        admin, positions = RouterAdminClient(of_ann), CheckpointClient(of_a)
        sidecar = SidecarClient(of_a)

        async def outcome(ordinal: int) -> int:
            answer = await positions.commit_positions("a", [commit(ordinal)])
            return answer.results[0].outcome

        async def position() -> int:
            (found,) = await positions.get_positions("default/flights")
            return found.ordinal

        await sidecar.register_sidecar(registration("one"))
        await admin.apply([json.dumps(FLIGHTS).encode()])
        while await outcome(10) != checkpoint_pb2.COMMIT_OUTCOME_COMMITTED:
            await asyncio.sleep(0.1)
        await outcome(7)
        assert await position() == 10

        await sidecar.register_sidecar(registration("two"))
        assert await outcome(99) == checkpoint_pb2.COMMIT_OUTCOME_FENCED
        assert await position() == 10

        began, renewal = (
            time.monotonic(),
            sidecar_pb2.SidecarHeartbeatRequest(sidecar_id="a", boot_id="one"),
        )
        while True:
            answer = await sidecar.heartbeat(renewal)
            assert answer.commands[0].HasField("re_register")
            listed = (await admin.list("Sidecar")).resources
            if not listed or listed[0].sidecar.health == UNHEALTHY:
                break
            await asyncio.sleep(0.1)
        assert time.monotonic() - began > LEASE_S / 2


@pytest.mark.long
async def test_nobody_takes_the_name_of_a_sidecar_that_lives(secured: IssuingRouter) -> None:
    """A sidecar token is not enough. A sidecar that lost its disk can rejoin after a lease."""
    token = await token_for(secured, "sidecar", uses=2)
    assert await join(token, "a") == A
    async with secured.channel(A) as channel:
        await SidecarClient(channel).register_sidecar(registration("one"))
    with pytest.raises(RefusedError, match=r"sidecar a .* is already running"):
        await join(token, "a")
    async with asyncio.timeout(60):
        while True:
            try:
                assert await join(token, "a") == A
                break
            except RefusedError:  # The token is not used up.
                await asyncio.sleep(0.2)
    with pytest.raises(UnauthenticatedError):
        await join(token, "b")


@pytest.mark.long
async def test_a_sidecar_vouches_for_its_own_processes(secured: IssuingRouter) -> None:
    """It cannot get certificates for any other identity."""
    key = request_for(new_key())
    other = Principal(Role.SIDECAR, "a-3", "default")
    async with secured.channel(A) as channel, secured.channel(other) as of_other:
        client = IdentityClient(channel)
        worker = named((await client.renew(key, worker=2)).certificate)
        assert worker == Principal(Role.SIDECAR, "a-2", "default")
        for number in (1, WORKERS_MAX + 1):
            with pytest.raises(InvalidRequestError, match=f"from 2 to {WORKERS_MAX}"):
                await client.renew(key, worker=number)
        await SidecarClient(of_other).register_sidecar(
            sidecar_pb2.RegisterSidecarRequest(sidecar_id="a-3", boot_id="1", endpoint="b:9091")
        )
        with pytest.raises(
            RefusedError, match="sidecar a-3 of namespace default is already running"
        ):
            await client.renew(key, worker=3)
    async with secured.channel(ANN) as channel:
        with pytest.raises(InvalidRequestError, match="operator ann cannot have worker 2"):
            await IdentityClient(channel).renew(key, worker=2)


@pytest.mark.long
async def test_who_is_revoked_takes_along_whom_he_has_vouched_for(secured: IssuingRouter) -> None:
    """This covers workers that never registered, and the workers of workers."""
    key, presented = new_key(), []
    async with secured.channel(A) as channel:
        renewed = await IdentityClient(channel).renew(request_for(key), worker=9)
        presented.append(Issued(renewed.certificate, key_pem(key)))
    async with LeaderChannel([secured.address], security=secured.security(presented[0])) as channel:
        renewed = await IdentityClient(channel).renew(request_for(key), worker=2)
        presented.append(Issued(renewed.certificate, key_pem(key)))
    async with secured.channel(ANN) as deciding:
        await IdentityClient(deciding).revoke("sidecar", "a", namespace="default", reason="stolen")
    for issued in presented:
        async with LeaderChannel([secured.address], security=secured.security(issued)) as channel:
            async with asyncio.timeout(10):
                with pytest.raises(UnauthenticatedError, match="revoked"):
                    while True:
                        await IdentityClient(channel).renew(request_for(key))
                        await asyncio.sleep(0.1)
    token = await token_for(secured, "sidecar", uses=2)
    assert await join(token, "b") == Principal(Role.SIDECAR, "b", "default")


@pytest.mark.long
async def test_whose_request_does_not_arrive_keeps_nobody_with_his_token_waiting(
    secured: IssuingRouter,
) -> None:
    """This happens with pods on a host that loses packets."""
    token = await token_for(secured, "sidecar", uses=1)
    security = CallSecurity.to_join(token, time.time())
    async with half_sent_joins(secured.address, security, 2 * RECEIVED_AT_ONCE):
        assert await join(token, "a") == A

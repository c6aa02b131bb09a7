"""The identity that a pod gets for its token, with a fake Kubernetes API."""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncIterator
from pathlib import Path

import pytest
import pytest_asyncio
from cryptography import x509
from harness.half_sent_joins import half_sent_joins
from harness.kubernetes_api import KubernetesApi
from harness.obedient_nodes import free_addresses

from conveyor_config import RouterSettings
from conveyor_grpc.caller_limits import NEWCOMERS_AT_ONCE
from conveyor_grpc.channel import LeaderChannel
from conveyor_grpc.clients import RouterAdminClient
from conveyor_grpc.clients.identity import IdentityClient, join_as_pod
from conveyor_grpc.errors import DeniedError, UnauthenticatedError
from conveyor_grpc.identity.authority import Authority, key_pem, new_key, request_for
from conveyor_grpc.identity.call_security import CallSecurity, Presented
from conveyor_grpc.identity.pods import pod_security
from conveyor_grpc.identity.principals import (
    Principal,
    Role,
    principal_in,
    router_name,
    sidecar_of_pod,
)
from conveyor_grpc.wire.identity_pb2 import JoinRequest
from conveyor_raft.transport.certificates import PeerCertificate
from conveyor_router.node import RouterProcess

pytestmark = [pytest.mark.asyncio, pytest.mark.processes]
LONG = 253 * "p"


class Pod:
    """Joins with its token."""

    def __init__(self, router: str, folder: Path) -> None:
        self.router = router
        self.folder = folder

    async def joined(self, token: str, name: str = "") -> tuple[Principal, CallSecurity]:
        """Join with a token, and return the principal and its TLS settings.

        `name` is the requested name, by default the sidecar ID of `a-pod`.
        """
        name = name or sidecar_of_pod(token.partition(":")[0], "a-pod")
        (self.folder / "pod-token").write_text(token)
        key = new_key()
        answer = await join_as_pod(
            [self.router],
            JoinRequest(request=request_for(key), name=name, namespace="conveyor"),
            token=self.folder / "pod-token",
            authorities=self.folder / "ca.pem",
            trust_domain="conveyor",
            timeout_s=20,
        )
        chain = x509.load_pem_x509_certificates(answer.certificate)
        presented = Presented(answer.authorities, key_pem(key), answer.certificate)
        who = principal_in(PeerCertificate.read(chain).uris, "conveyor")
        return who, CallSecurity(router_name("conveyor"), lambda: presented)


@pytest_asyncio.fixture
async def pod(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Pod]:
    """A router that accepts service account tokens, and the accounts that its API knows."""
    monkeypatch.setattr("conveyor_router.identity.token_review.POD_FILES", tmp_path)
    made = Authority.create(time.time())
    (tmp_path / "ca.pem").write_bytes(made.pem)
    (tmp_path / "ca.key").write_bytes(made.key_pem)
    security = {
        "ca": tmp_path / "ca.pem",
        "ca_key": tmp_path / "ca.key",
        "kubernetes": True,
        "kubernetes_operators": "conveyor/controller, conveyor/other",
    }
    addresses = {"listen_addr": free_addresses(1)[0], "raft_addr": "127.0.0.1:0"}
    settings = RouterSettings(node_id=1, data_dir=tmp_path, security=security, **addresses)
    async with KubernetesApi(tmp_path) as api:
        monkeypatch.setenv("KUBERNETES_SERVICE_HOST", "localhost")
        monkeypatch.setenv("KUBERNETES_SERVICE_PORT", str(api.port))
        for account in ("conveyor:controller", "conveyor:default", "shop:controller"):
            api.know(account, account)
        api.know("conveyor:second", "conveyor:default", "a-pod-2")
        api.know("conveyor:long", "conveyor:default", LONG)
        stopping = asyncio.Event()
        router = asyncio.create_task(RouterProcess(settings, version="test").run(stopping))
        yield Pod(addresses["listen_addr"], tmp_path)
        stopping.set()
        await router


@pytest.mark.long
async def test_a_service_account_that_is_named_is_an_operator(pod: Pod) -> None:
    """Its name comes from Kubernetes, not from the request. Other accounts become sidecars."""
    who, security = await pod.joined("conveyor:controller")
    assert str(who) == "operator controller"
    async with LeaderChannel([pod.router], security=security) as channel:
        assert not (await RouterAdminClient(channel).list("Pipeline")).resources
    for account, namespace in (("conveyor:default", "conveyor"), ("shop:controller", "shop")):
        who, security = await pod.joined(account)
        assert who == Principal(Role.SIDECAR, sidecar_of_pod(namespace, "a-pod"), namespace)
        async with LeaderChannel([pod.router], security=security) as channel:
            with pytest.raises(DeniedError):
                await RouterAdminClient(channel).list("Pipeline")
    with pytest.raises(UnauthenticatedError, match="Kubernetes rejected the token"):
        await pod.joined("another")


@pytest.mark.long
async def test_strangers_keep_no_pod_from_joining(pod: Pod) -> None:
    """The pods' connection key is public, so each host has its own limits."""
    stranger = pod_security((pod.folder / "ca.pem").read_bytes(), "conveyor", time.time())
    assert str((await pod.joined("conveyor:default"))[0]).startswith("sidecar a-pod-")
    async with half_sent_joins(pod.router, stranger, NEWCOMERS_AT_ONCE + 10):
        assert str((await pod.joined("conveyor:default"))[0]).startswith("sidecar a-pod-")


@pytest.mark.long
async def test_a_pod_gets_no_name_but_its_own(pod: Pod) -> None:
    """It cannot take the name of another pod's sidecar or workers.

    This holds even if that sidecar is not running and both pods share a service account.
    """
    first, second = (sidecar_of_pod("conveyor", name) for name in ("a-pod", "a-pod-2"))
    for name in (first, f"{first}-2", "a-pod-2", sidecar_of_pod("shop", "a-pod-2")):
        with pytest.raises(
            DeniedError, match=f"pod conveyor/a-pod-2, whose sidecar ID is {second}"
        ):
            await pod.joined("conveyor:second", name)
    assert (await pod.joined("conveyor:second", second))[0].name == second


@pytest.mark.long
async def test_the_longest_name_of_a_pod_leaves_room_for_further_processes(pod: Pod) -> None:
    """The name also differs from that of a pod with the same prefix."""
    name = sidecar_of_pod("conveyor", LONG)
    assert name != sidecar_of_pod("conveyor", LONG[:-1])
    _, security = await pod.joined("conveyor:long", name)
    async with LeaderChannel([pod.router], security=security) as channel:
        answer = await IdentityClient(channel).renew(request_for(new_key()), worker=64)
    chain = x509.load_pem_x509_certificates(answer.certificate)
    assert principal_in(PeerCertificate.read(chain).uris, "conveyor").name == f"{name}-64"

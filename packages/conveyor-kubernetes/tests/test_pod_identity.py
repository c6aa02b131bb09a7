"""The controller obtains and renews its certificate with its pod's token."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from conveyor_grpc.errors import UnreachableError
from conveyor_grpc.wire.identity_pb2 import JoinResponse
from conveyor_kubernetes import pod_identity
from conveyor_kubernetes.pod_identity import PodIdentity


@pytest.mark.asyncio
async def test_it_waits_for_routers_and_stays_new(monkeypatch: pytest.MonkeyPatch) -> None:
    """While no router responds, the current certificate stays in use."""
    answers: Iterator[bytes | None] = iter((None, b"first", None, b"second"))
    asked = asyncio.Event()

    async def join(*_: Any, **__: Any) -> JoinResponse:
        answer = next(answers, b"third")
        if answer is None:
            raise UnreachableError("no router")
        if answer == b"third":
            asked.set()
        return JoinResponse(certificate=answer, authorities=b"all")

    monkeypatch.setattr(pod_identity, "join_as_pod", join)
    monkeypatch.setattr(pod_identity, "RETRY_S", 0.0)
    monkeypatch.setattr(pod_identity, "LOOK_S", 0.0)
    identity = PodIdentity(["router:50051"], Path("token"), Path("ca.crt"))
    security = await identity.security()
    assert (security.server_name, security.newest().chain) == ("router.conveyor", b"first")
    renewing = asyncio.create_task(identity.keep_new())
    await asyncio.sleep(0.02)
    assert security.newest().chain == b"first"  # It is not due for renewal.

    monkeypatch.setattr(pod_identity, "RENEWED_AFTER", 0.0)
    async with asyncio.timeout(10):
        await asked.wait()
    assert security.newest().chain in {b"second", b"third"}
    renewing.cancel()

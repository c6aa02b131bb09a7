"""Token reviews against a fake Kubernetes API (`harness.kubernetes_api`)."""

from __future__ import annotations

import asyncio
import socket
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest
import pytest_asyncio
from harness.kubernetes_api import TOKEN, KubernetesApi

from conveyor_router.identity.token_review import (
    ReviewUnavailable,
    ServiceAccount,
    TokenRefused,
    review,
)

EXTRA = {
    "authentication.kubernetes.io/pod-name": ["orders-7d9c-x2"],
    "authentication.kubernetes.io/pod-uid": ["0f6e"],
}


def known(username: str = "system:serviceaccount:shop:orders", **changed: Any) -> dict[str, Any]:
    user = {"username": username, "uid": "1", "groups": [], "extra": EXTRA}
    return {"user": user | changed.pop("user", {}), "audiences": ["conveyor"], **changed}


@pytest_asyncio.fixture
async def api(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[KubernetesApi]:
    """A fake API, with this process configured as a pod."""
    monkeypatch.setattr("conveyor_router.identity.token_review.POD_FILES", tmp_path)
    async with KubernetesApi(tmp_path) as served:
        monkeypatch.setenv("KUBERNETES_SERVICE_HOST", "localhost")
        monkeypatch.setenv("KUBERNETES_SERVICE_PORT", str(served.port))
        yield served


@pytest.mark.asyncio
async def test_a_good_token_names_its_pod(api: KubernetesApi) -> None:
    """The namespace comes from the token, so the pod cannot choose it."""
    api.tokens["good"] = known()
    assert await review("good") == ServiceAccount("shop", "orders", "orders-7d9c-x2", "0f6e")


@pytest.mark.asyncio
@pytest.mark.parametrize(
    ("answer", "reason"),
    [
        (None, "invalid bearer token"),
        (known(audiences=["https://kubernetes.default.svc"]), "invalid for the target audiences"),
        (known("alice"), "'alice' is not a service account"),
        (known("system:serviceaccount:shop"), "not a service account"),
        (known(user={"extra": {}}), "not bound to a pod"),
    ],
    ids=["unknown", "for others", "a person", "half a name", "not bound to a pod"],
)
async def test_a_token_that_proves_nothing_is_refused(
    api: KubernetesApi, answer: dict[str, Any] | None, reason: str
) -> None:
    """The rejection is permanent and gives the reason."""
    if answer is not None:
        api.tokens["bad"] = answer
    with pytest.raises(TokenRefused, match=reason):
        await review("bad")


@pytest.mark.asyncio
async def test_an_api_that_knows_no_audiences_has_said_nothing(
    api: KubernetesApi, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Such an API accepts its own tokens, which any pod could have forwarded."""
    answer = {"status": {"authenticated": True, "user": known()["user"]}}
    monkeypatch.setattr(api, "_reviewed", lambda question: answer)
    with pytest.raises(TokenRefused, match="was not issued for the audience 'conveyor'"):
        await review("good")


@pytest.mark.asyncio
@pytest.mark.parametrize("token", ["", "x" * 20_000])
async def test_what_is_no_token_is_asked_nobody(api: KubernetesApi, token: str) -> None:
    """Oversized tokens are not sent to the API either."""
    with pytest.raises(TokenRefused):
        await review(token)
    assert api.requests == []


@pytest.mark.asyncio
async def test_the_pods_own_token_may_change(api: KubernetesApi, tmp_path: Path) -> None:
    """The kubelet rotates it. If it is rejected, the error names the required role."""
    api.tokens["good"] = known()
    (tmp_path / "token").write_text("expired")
    with pytest.raises(ReviewUnavailable, match="system:auth-delegator"):
        await review("good")
    (tmp_path / "token").write_text(TOKEN + "\n")
    assert (await review("good")).name == "orders"


@pytest.mark.asyncio
async def test_an_api_in_trouble_has_judged_nothing(api: KubernetesApi) -> None:
    """The same token can therefore be retried."""
    api.tokens["good"] = known()
    api.refuse["POST"] = 1
    with pytest.raises(ReviewUnavailable, match="500: etcdserver: request timed out"):
        await review("good")
    assert await review("good")


@pytest.mark.asyncio
async def test_an_api_that_is_not_there_or_silent_is_named(
    api: KubernetesApi, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The error arrives within a bounded time."""
    monkeypatch.setattr("conveyor_router.identity.token_review.TIMEOUT_S", 0.1)
    silent = socket.create_server(("127.0.0.1", 0))
    port = silent.getsockname()[1]
    monkeypatch.setenv("KUBERNETES_SERVICE_PORT", str(port))
    with pytest.raises(
        ReviewUnavailable, match=f"cannot reach the Kubernetes API at localhost:{port}"
    ):
        await review("good")
    silent.close()
    with pytest.raises(ReviewUnavailable, match="cannot reach the Kubernetes API"):
        await review("good")


@pytest.mark.asyncio
async def test_outside_of_a_pod_it_says_what_is_missing(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    """The error names the missing variables or files."""
    monkeypatch.delenv("KUBERNETES_SERVICE_HOST", raising=False)
    with pytest.raises(ReviewUnavailable, match="KUBERNETES_SERVICE_HOST is not set"):
        await review("good")
    monkeypatch.setenv("KUBERNETES_SERVICE_HOST", "localhost")
    monkeypatch.setenv("KUBERNETES_SERVICE_PORT", "1")
    monkeypatch.setattr("conveyor_router.identity.token_review.POD_FILES", tmp_path)
    with pytest.raises(ReviewUnavailable, match="automountServiceAccountToken"):
        await review("good")


@pytest.mark.asyncio
async def test_an_api_that_is_silent_holds_up_nothing_else(
    api: KubernetesApi, monkeypatch: pytest.MonkeyPatch
) -> None:
    """However many pods are joining, the router's other threaded work continues."""
    monkeypatch.setattr("conveyor_router.identity.token_review.TIMEOUT_S", 60.0)
    with socket.create_server(("127.0.0.1", 0), backlog=128) as silent:
        monkeypatch.setenv("KUBERNETES_SERVICE_PORT", str(silent.getsockname()[1]))
        joining = [asyncio.create_task(review("token")) for _ in range(100)]
        await asyncio.sleep(0.1)
        async with asyncio.timeout(30):
            await asyncio.to_thread(api.tokens.copy)
        for one in joining:
            one.cancel()
        await asyncio.gather(*joining, return_exceptions=True)

"""Verifies service account tokens with the Kubernetes TokenReview API.

The kubelet issues the token for a single pod and for Conveyor's `AUDIENCE`, so the review
identifies the pod and the token cannot be used against the Kubernetes API. The router calls the API
with its own service account, which needs the cluster role `system:auth-delegator`.

The router's credentials are read for each review, because the kubelet rotates them.
"""

from __future__ import annotations

import asyncio
import http.client
import json
import os
import ssl
from collections.abc import Mapping
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path
from typing import Any

AUDIENCE = "conveyor"
POD_FILES = Path("/var/run/secrets/kubernetes.io/serviceaccount")
TIMEOUT_S = 5.0

_PATH = "/apis/authentication.k8s.io/v1/tokenreviews"
_USER = "system:serviceaccount:"
_POD = "authentication.kubernetes.io/pod-"
_ANSWER_BYTES_MAX = 1 << 20
_TOKEN_CHARACTERS_MAX = 16 << 10
_asking = ThreadPoolExecutor(8, "token review")
"""A dedicated pool, so that a slow API cannot block the router's other threaded work."""


@dataclass(frozen=True, slots=True)
class ServiceAccount:
    """The service account and pod that a token belongs to."""

    namespace: str
    name: str
    pod_name: str
    pod_uid: str


class TokenError(Exception):
    """The base class of token review failures."""


class TokenRefused(TokenError):  # noqa: N818
    """The token is invalid. Retrying with the same token will not help."""


class ReviewUnavailable(TokenError):  # noqa: N818
    """The Kubernetes API could not review the token. Retry later."""


async def review(token: str) -> ServiceAccount:
    """Return the service account and the pod that the token belongs to.

    Raises:
        TokenRefused: The token is invalid, has expired, has another audience or is not bound to a
            pod.
        ReviewUnavailable: This router is not in a pod, lacks permission, or a step exceeded
            `TIMEOUT_S`.
    """
    if not token or len(token) > _TOKEN_CHARACTERS_MAX:
        raise TokenRefused(f"invalid service account token of {len(token)} characters")
    return _account_in(await asyncio.get_running_loop().run_in_executor(_asking, _asked, token))


def _asked(token: str) -> Any:
    """Return the `status` of a TokenReview."""
    question = {
        "apiVersion": "authentication.k8s.io/v1",
        "kind": "TokenReview",
        "spec": {"token": token, "audiences": [AUDIENCE]},
    }
    try:
        host, port = os.environ["KUBERNETES_SERVICE_HOST"], os.environ["KUBERNETES_SERVICE_PORT"]
        own = (POD_FILES / "token").read_text().strip()
        trusted = ssl.create_default_context(cafile=str(POD_FILES / "ca.crt"))
        # Python 3.13 rejects CAs without key identifiers, which many clusters have.
        trusted.verify_flags &= ~ssl.VERIFY_X509_STRICT
    except KeyError as missing:
        raise ReviewUnavailable(
            "cannot verify service account tokens: this router is not running in a Kubernetes "
            f"pod ({missing.args[0]} is not set)"
        ) from None
    except OSError as error:
        raise ReviewUnavailable(
            f"cannot read this router's service account in {POD_FILES}: "
            f"{error.strerror or error}; enable automountServiceAccountToken for its pod"
        ) from error
    connection = http.client.HTTPSConnection(host, int(port), timeout=TIMEOUT_S, context=trusted)
    try:
        headers = {"Authorization": f"Bearer {own}", "Content-Type": "application/json"}
        connection.request("POST", _PATH, json.dumps(question), headers)
        answer = connection.getresponse()
        body = answer.read(_ANSWER_BYTES_MAX)
    except (OSError, http.client.HTTPException) as error:
        raise ReviewUnavailable(
            f"cannot reach the Kubernetes API at {host}:{port}: {error or type(error).__name__}"
        ) from error
    finally:
        connection.close()
    if answer.status not in (200, 201):
        raise ReviewUnavailable(_refusal(answer.status, body))
    try:
        return json.loads(body)["status"]
    except (ValueError, KeyError, TypeError) as error:
        raise ReviewUnavailable(
            f"the server at {host}:{port} is not a Kubernetes API: its response has no status"
        ) from error


def _refusal(status: int, body: bytes) -> str:
    try:
        said = json.loads(body)["message"]
    except (ValueError, KeyError, TypeError):
        said = "no reason given"
    hint = (
        "; bind the cluster role system:auth-delegator to the routers' service account"
        if status in (401, 403)
        else ""
    )
    return f"the Kubernetes API rejected this router's token review ({status}: {said}){hint}"


def _account_in(status: Any) -> ServiceAccount:
    if not isinstance(status, Mapping) or status.get("authenticated") is not True:
        reason = status.get("error") if isinstance(status, Mapping) else None
        raise TokenRefused(f"Kubernetes rejected the token: {reason or 'no reason given'}")
    # An API server without audience support omits them and validates the token for itself.
    if AUDIENCE not in (status.get("audiences") or ()):
        raise TokenRefused(f"the token was not issued for the audience {AUDIENCE!r}")
    user = status.get("user") or {}
    extra = user.get("extra") or {}
    name = str(user.get("username", ""))
    parts = name.removeprefix(_USER).split(":")
    if not name.startswith(_USER) or len(parts) != 2 or not all(parts):
        raise TokenRefused(f"{name!r} is not a service account")
    pod_name, pod_uid = (str((extra.get(_POD + key) or ("",))[0]) for key in ("name", "uid"))
    if not pod_name or not pod_uid:
        raise TokenRefused(
            f"the token of {name} is not bound to a pod; use a projected service account token"
        )
    return ServiceAccount(parts[0], parts[1], pod_name, pod_uid)

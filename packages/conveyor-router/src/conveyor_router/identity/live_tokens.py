"""The trust anchors of the currently valid join tokens, for TLS handshakes.

gRPC reads them on its own thread, so they are replaced when the tokens change and never mutated.
"""

from __future__ import annotations

import time
from collections.abc import Mapping

from cryptography import x509
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec

from conveyor_grpc.identity.credentials import Credentials
from conveyor_grpc.identity.join_tokens import anchor
from conveyor_grpc.identity.pods import POD_TOKEN, pod_anchor
from conveyor_raft.router import JoinTokenRecord
from conveyor_router.control_plane import ControlPlane
from conveyor_router.identity.removed_routers import revocations

FOLLOW_S = 5.0
"""The longest time that an expired or deleted token stays trusted."""


class LiveTokens:
    """The router's implementation of `Newcomers`."""

    def __init__(self, *, pods: bool) -> None:
        """Start without any tokens.

        Args:
            pods: Whether pods with a service account token may also connect.
        """
        self._known: Mapping[str, tuple[JoinTokenRecord, x509.Certificate]] = {}
        self._pods = pod_anchor(time.time()) if pods else None
        self._pem = self._joined_pem()

    def anchors_pem(self) -> bytes:
        """Return the trust anchors of all tokens."""
        return self._pem

    def anchor(self, token_id: str) -> x509.Certificate | None:
        """Return the trust anchor of a token, or None if the token is unknown or has expired."""
        if token_id == POD_TOKEN:
            return self._pods
        record, certificate = self._known.get(token_id, (None, None))
        expired = record is None or record.expires_ms <= time.time() * 1000
        return None if expired else certificate

    def update(self, records: Mapping[str, JoinTokenRecord]) -> None:
        """Update the anchors from the replicated tokens."""
        now = time.time()
        live = {key: one for key, one in records.items() if one.expires_ms > now * 1000}
        if live.keys() == self._known.keys():
            return
        self._known = {
            key: self._known.get(key) or (one, _anchor_of(one, now)) for key, one in live.items()
        }
        self._pem = self._joined_pem()

    def _joined_pem(self) -> bytes:
        anchors = [made for _, made in self._known.values()]
        if self._pods is not None:
            anchors.append(self._pods)
        return b"".join(one.public_bytes(serialization.Encoding.PEM) for one in anchors)

    async def follow(self, plane: ControlPlane, credentials: Credentials) -> None:
        """Track the replicated tokens and revocations until the router stops."""
        level = plane.feed.revision
        while not level.closed:
            seen = level.value
            state = plane.feed.state
            self.update(state.join_tokens)
            revoked = revocations(state, plane.node)
            credentials.revoke({path: before_ms / 1000 for path, before_ms in revoked.items()})
            await level.wait_above(seen, FOLLOW_S)


def _anchor_of(record: JoinTokenRecord, now: float) -> x509.Certificate:
    key = ec.EllipticCurvePublicKey.from_encoded_point(ec.SECP256R1(), record.public_key)
    return anchor(record.token_id, key, now)

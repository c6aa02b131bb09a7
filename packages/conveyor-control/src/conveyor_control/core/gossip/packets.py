"""The packet envelope, which identifies the cluster and authenticates a message.

With a cluster key, a packet is accepted only if a holder of the key created it for a cluster of
this name. Packets are not encrypted, and they can be replayed. A replay cannot corrupt the state,
because old versions, heartbeats and generations are never mistaken for newer ones. At worst, a
newly started node briefly considers a dead node alive, or sends a few replies to a forged address.

Without a key, the MAC is only a checksum that detects corruption.

This module performs no I/O.
"""

from __future__ import annotations

from collections.abc import Sequence
from hashlib import blake2b
from hmac import compare_digest

_MAGIC = b"CvGp"
_VERSION = 1
_TAG_BYTES = 8
_PROOF_BYTES = 16
_HEAD_BYTES = len(_MAGIC) + 1 + _TAG_BYTES
OVERHEAD_BYTES = _HEAD_BYTES + _PROOF_BYTES
KEY_BYTES_MIN = 16


class ForeignPacket(Exception):  # noqa: N818 - named after the input
    """A packet was rejected. `kind` is a short category, and the message has the details."""

    def __init__(self, kind: str, text: str) -> None:
        super().__init__(text)
        self.kind = kind


class Envelope:
    """Signs and verifies the packets of one cluster."""

    def __init__(self, cluster: str, keys: Sequence[bytes] = ()) -> None:
        """Sign with the first key and verify with any, which allows key rotation.

        Raises:
            ValueError: A key is too short.
        """
        if any(len(key) < KEY_BYTES_MIN for key in keys):
            raise ValueError(f"a cluster key must have at least {KEY_BYTES_MIN} random bytes")
        self._cluster = cluster
        tag = blake2b(cluster.encode(), digest_size=_TAG_BYTES).digest()
        self._head = _MAGIC + bytes([_VERSION]) + tag
        self._begun = [
            blake2b(digest_size=_PROOF_BYTES, key=blake2b(key).digest() if key else b"")
            for key in keys or [b""]
        ]

    def seal(self, message: bytes) -> bytes:
        """Wrap a message in a signed packet."""
        body = self._head + message
        return body + self._proof(0, body)

    def open(self, packet: bytes) -> bytes:
        """Verify a packet and return its message.

        Raises:
            ForeignPacket: The packet belongs to another cluster or is damaged.
        """
        if len(packet) < OVERHEAD_BYTES or not packet.startswith(_MAGIC):
            raise ForeignPacket(
                "foreign packet", f"{len(packet)} bytes that are not a gossip packet"
            )
        version = packet[len(_MAGIC)]
        if version != _VERSION:
            text = f"it has format {version}, but this release supports only {_VERSION}"
            raise ForeignPacket("other release", text)
        if not packet.startswith(self._head):
            raise ForeignPacket(
                "other cluster", f"it belongs to a cluster other than {self._cluster!r}"
            )
        body, proof = packet[:-_PROOF_BYTES], packet[-_PROOF_BYTES:]
        if not any(compare_digest(self._proof(at, body), proof) for at in range(len(self._begun))):
            raise ForeignPacket("unproven packet", "it is damaged or was signed with another key")
        return body[_HEAD_BYTES:]

    def _proof(self, key: int, body: bytes) -> bytes:
        hashed = self._begun[key].copy()
        hashed.update(body)
        return hashed.digest()

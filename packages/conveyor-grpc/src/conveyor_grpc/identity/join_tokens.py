"""Join tokens, with which a new member authenticates the cluster and gets a certificate.

    conveyor-join-1.conveyor.ApRGh…U2k@10.0.0.1:50051

The middle part holds the CA's public key, the token ID and a secret. The holder derives a private
key and a certificate from the secret and connects with mutual TLS; the routers store only the
matching public key. One handshake therefore authenticates both sides. The secret is never sent, so
neither the routers' log nor a backup can be used to join.

A token does not encode its permissions. The routers store them, and count the token's uses.
"""

from __future__ import annotations

import base64
import binascii
import hashlib
import re
import secrets
from dataclasses import dataclass, replace
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec

from conveyor_grpc.identity.authority import (
    COMMON_NAME,
    Authority,
    key_pem,
    new_key,
    root_certificate,
)
from conveyor_grpc.identity.principals import Principal, Role

_KIND = "conveyor-join-1"
_FORM = re.compile(
    rf"{_KIND}\.(?P<domain>[a-z0-9.-]+)\.(?P<body>[A-Za-z0-9_-]+)(?:@(?P<routers>[^@\s]+))?"
)
_KEY_BYTES, _ID_BYTES, _SECRET_BYTES, _CHECK_BYTES = 33, 6, 16, 2
_ORDER = 0xFFFFFFFF00000000FFFFFFFFFFFFFFFFBCE6FAADA7179E84F3B9CAC2FC632551
"""The order of the P-256 curve, which is the upper bound of private keys."""
_CONNECTION_S = 3_600.0
"""The lifetime of the temporary certificate that a token holder creates."""


@dataclass(frozen=True, slots=True)
class JoinToken:
    """A join token, including its secret."""

    trust_domain: str
    authority_key: bytes
    """The CA's public key, as a compressed point."""
    token_id: str
    secret: bytes
    routers: tuple[str, ...] = ()
    """The routers' addresses when the token was created."""

    @classmethod
    def create(
        cls, authority: x509.Certificate, trust_domain: str, routers: tuple[str, ...]
    ) -> JoinToken:
        """Create a token for a cluster.

        Raises:
            ValueError: The CA's name or key type cannot be represented in a token.
        """
        subject, public_key = authority.subject.rfc4514_string(), authority.public_key()
        if subject != f"CN={COMMON_NAME}" or not isinstance(public_key, ec.EllipticCurvePublicKey):
            raise ValueError(
                f"join tokens require a CA with the subject CN={COMMON_NAME} and a P-256 key, but "
                f"this cluster's CA is {subject}; give new members certificate files instead "
                "(security.certificate)"
            )
        key = _compressed(public_key)
        token_id = secrets.token_hex(_ID_BYTES)
        return cls(trust_domain, key, token_id, secrets.token_bytes(_SECRET_BYTES), routers)

    @classmethod
    def parse(cls, text: str) -> JoinToken:
        """Parse a token. Raise `ValueError` with a user-facing message if it is invalid."""
        found = _FORM.fullmatch("".join(text.split()))  # A terminal may have wrapped the line.
        if found is None:
            raise ValueError(
                f"not a join token: tokens start with {_KIND}; create one with `conveyor token "
                "create`"
            )
        body = found["body"]
        try:
            data = base64.urlsafe_b64decode(body + "=" * (-len(body) % 4))
        except binascii.Error:
            data = b""
        if len(data) != _KEY_BYTES + _ID_BYTES + _SECRET_BYTES + _CHECK_BYTES:
            raise ValueError("the join token is incomplete; copy all of it")
        content, check = data[:-_CHECK_BYTES], data[-_CHECK_BYTES:]
        if check != _check(content):
            raise ValueError("the join token has an invalid checksum; copy it again")
        return cls(
            found["domain"],
            content[:_KEY_BYTES],
            content[_KEY_BYTES:-_SECRET_BYTES].hex(),
            content[-_SECRET_BYTES:],
            tuple(filter(None, (found["routers"] or "").split(","))),
        )

    def __str__(self) -> str:
        content = self.authority_key + bytes.fromhex(self.token_id) + self.secret
        body = base64.urlsafe_b64encode(content + _check(content)).decode().rstrip("=")
        where = f"@{','.join(self.routers)}" if self.routers else ""
        return f"{_KIND}.{self.trust_domain}.{body}{where}"

    def __repr__(self) -> str:
        return f"JoinToken({self.token_id})"  # Keep the secret out of logs.

    def at(self, routers: tuple[str, ...]) -> JoinToken:
        """Return a copy of the token with different router addresses."""
        return replace(self, routers=routers)

    @property
    def public_key(self) -> bytes:
        """The public key that the routers store, as a compressed point."""
        return _compressed(self._key().public_key())

    def authorities_pem(self, now: float) -> bytes:
        """Return the trust anchor for verifying the routers, built from the CA's public key."""
        key = ec.EllipticCurvePublicKey.from_encoded_point(ec.SECP256R1(), self.authority_key)
        return _pem(root_certificate(COMMON_NAME, key, new_key(), now))

    def credentials(self, now: float) -> tuple[bytes, bytes]:
        """Return a PEM certificate and key that prove possession of the token."""
        newcomer = Principal(Role.NEWCOMER, self.token_id)
        own, key = self._key(), new_key()
        issuer = Authority(anchor(self.token_id, own.public_key(), now), own)
        certificate = issuer.issue(
            newcomer, key.public_key(), self.trust_domain, now, lifetime_s=_CONNECTION_S
        )
        return certificate, key_pem(key)

    def _key(self) -> ec.EllipticCurvePrivateKey:
        digest = hashlib.sha512(b"conveyor join token" + self.secret).digest()
        number = 1 + int.from_bytes(digest, "big") % (_ORDER - 1)
        return ec.derive_private_key(number, ec.SECP256R1())


def read_token(text: str) -> JoinToken:
    """Return the join token from a setting, which is either the token or `@FILE`.

    Raises:
        ValueError: The token is invalid.
        OSError: The file cannot be read.
    """
    text = text.strip()
    return JoinToken.parse(Path(text[1:]).read_text("utf-8-sig") if text.startswith("@") else text)


def anchor_pem(token_id: str, public_key: bytes, now: float) -> bytes:
    """Return the trust anchor with which a router admits the holder of a token.

    Raises:
        ValueError: The public key is invalid.
    """
    key = ec.EllipticCurvePublicKey.from_encoded_point(ec.SECP256R1(), public_key)
    return _pem(anchor(token_id, key, now))


def anchor(token_id: str, key: ec.EllipticCurvePublicKey, now: float) -> x509.Certificate:
    """Return the CA certificate under which a token holder issues its temporary one."""
    return root_certificate(f"join {token_id}", key, new_key(), now)


def _compressed(key: ec.EllipticCurvePublicKey) -> bytes:
    return key.public_bytes(serialization.Encoding.X962, serialization.PublicFormat.CompressedPoint)


def _check(content: bytes) -> bytes:
    """Return the checksum that detects a lost or changed character."""
    return hashlib.sha256(content).digest()[:_CHECK_BYTES]


def _pem(certificate: x509.Certificate) -> bytes:
    return certificate.public_bytes(serialization.Encoding.PEM)

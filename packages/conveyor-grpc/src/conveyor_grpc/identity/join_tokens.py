"""A join token: what lets somebody without a certificate get one, and shows him the right cluster.

    conveyor-join-1.conveyor.ApRGh…U2k@10.0.0.1:50051

Its middle has the public key of the cluster's authority, the token's number, and a secret. From the
secret both a private key and a certificate follow, with which the newcomer connects by mutual TLS;
the routers know the public key that belongs to it. So one connection proves the cluster to the
newcomer and the token to the cluster, and the secret never leaves whoever holds it: neither the
routers' log nor a backup has anything that could be used to join.

Rules kept: a token says nothing about what it allows; that stands with the routers, who also count
its uses.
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
"""Of the curve P-256: private keys are numbers below it."""
_CONNECTION_S = 3_600.0
"""For so long the certificate is valid that a newcomer makes for himself."""


@dataclass(frozen=True, slots=True)
class JoinToken:
    """A token as its holder has it."""

    trust_domain: str
    authority_key: bytes
    """The public key of the authority, as a compressed point."""
    token_id: str
    secret: bytes
    routers: tuple[str, ...] = ()
    """Where routers answered when it was made."""

    @classmethod
    def create(
        cls, authority: x509.Certificate, trust_domain: str, routers: tuple[str, ...]
    ) -> JoinToken:
        """Make a new token of a cluster.

        Raises:
            ValueError: a token could not tell who the authority is.
        """
        subject, public_key = authority.subject.rfc4514_string(), authority.public_key()
        if subject != f"CN={COMMON_NAME}" or not isinstance(public_key, ec.EllipticCurvePublicKey):
            raise ValueError(
                f"join tokens need an authority with the name CN={COMMON_NAME} and a key of P-256;"
                f" this cluster's is {subject}: give newcomers certificates in files"
                " (security.certificate)"
            )
        key = _compressed(public_key)
        token_id = secrets.token_hex(_ID_BYTES)
        return cls(trust_domain, key, token_id, secrets.token_bytes(_SECRET_BYTES), routers)

    @classmethod
    def parse(cls, text: str) -> JoinToken:
        """Read a token; raise `ValueError` with words for people if it is none."""
        found = _FORM.fullmatch("".join(text.split()))  # a terminal may have broken the line
        if found is None:
            raise ValueError(
                f"it is no join token: one begins with {_KIND} (conveyor token create)"
            )
        body = found["body"]
        try:
            data = base64.urlsafe_b64decode(body + "=" * (-len(body) % 4))
        except binascii.Error:
            data = b""
        if len(data) != _KEY_BYTES + _ID_BYTES + _SECRET_BYTES + _CHECK_BYTES:
            raise ValueError("the join token is not whole; copy all of it")
        content, check = data[:-_CHECK_BYTES], data[-_CHECK_BYTES:]
        if check != _check(content):
            raise ValueError("the join token has a wrong character; copy it once more")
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
        return f"JoinToken({self.token_id})"  # without its secret

    def at(self, routers: tuple[str, ...]) -> JoinToken:
        """Return the same token for a cluster that is reached elsewhere."""
        return replace(self, routers=routers)

    @property
    def public_key(self) -> bytes:
        """What the routers know of it: a compressed point."""
        return _compressed(self._key().public_key())

    def authorities_pem(self, now: float) -> bytes:
        """Return what the routers must prove: a certificate with their authority's key."""
        key = ec.EllipticCurvePublicKey.from_encoded_point(ec.SECP256R1(), self.authority_key)
        return _pem(root_certificate(COMMON_NAME, key, new_key(), now))

    def credentials(self, now: float) -> tuple[bytes, bytes]:
        """Return a certificate and its key, both PEM, which prove that somebody has the token."""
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
    """Return the join token in a setting: itself, or `@FILE` that has it.

    Raises:
        ValueError: it is none.
        OSError: the file cannot be read.
    """
    text = text.strip()
    return JoinToken.parse(Path(text[1:]).read_text("utf-8-sig") if text.startswith("@") else text)


def anchor_pem(token_id: str, public_key: bytes, now: float) -> bytes:
    """Return what a router must trust so that the holder of a token can connect.

    Raises:
        ValueError: it is no public key.
    """
    key = ec.EllipticCurvePublicKey.from_encoded_point(ec.SECP256R1(), public_key)
    return _pem(anchor(token_id, key, now))


def anchor(token_id: str, key: ec.EllipticCurvePublicKey, now: float) -> x509.Certificate:
    """Return the certificate under which the holder of a token makes his own."""
    return root_certificate(f"join {token_id}", key, new_key(), now)


def _compressed(key: ec.EllipticCurvePublicKey) -> bytes:
    return key.public_bytes(serialization.Encoding.X962, serialization.PublicFormat.CompressedPoint)


def _check(content: bytes) -> bytes:
    """Return what shows that a character was lost or changed."""
    return hashlib.sha256(content).digest()[:_CHECK_BYTES]


def _pem(certificate: x509.Certificate) -> bytes:
    return certificate.public_bytes(serialization.Encoding.PEM)

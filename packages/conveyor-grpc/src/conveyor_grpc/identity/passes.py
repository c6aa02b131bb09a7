"""Dashboard passes: signed bearer tokens for browsers, which have no client certificate.

A user signs a pass with the key of their certificate. Any router can verify it without shared
state, and grants the bearer the signer's permissions until the pass or the certificate expires, or
the signer is revoked.

The signed data starts with a prefix that no other protocol signs with these keys. Because any
holder can use a pass, it is sent only to routers.
"""

from __future__ import annotations

import base64
import binascii
import json
import time
from typing import Any, NamedTuple

from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, padding, rsa

from conveyor_grpc.identity.authority import load_any_key
from conveyor_grpc.identity.credentials import Caller, Credentials

PASS_S = 12 * 3_600.0
"""The default lifetime of a pass."""
PASS_CHARACTERS_MAX = 16_384
_PURPOSE = b"conveyor dashboard pass\n"
_SIGNED_WITH = ec.ECDSA(hashes.SHA256())
_RSA_SIGNED_WITH = (padding.PKCS1v15(), hashes.SHA256())


class Bearer(NamedTuple):
    """The signer of a pass, and the pass's expiry in Unix time."""

    caller: Caller
    until: float


def make_pass(credentials: Credentials, *, life_s: float = PASS_S) -> str:
    """Return a pass signed with these credentials."""
    own = credentials.newest()
    chain = [one.public_bytes(serialization.Encoding.DER) for one in own.certificate.chain]
    said = json.dumps({"chain": [*map(_text, chain)], "until": round(time.time() + life_s)})
    key, signed = load_any_key(own.key_pem), _PURPOSE + said.encode()
    if isinstance(key, rsa.RSAPrivateKey):
        signature = key.sign(signed, *_RSA_SIGNED_WITH)
    else:
        signature = key.sign(signed, _SIGNED_WITH)
    return f"{_text(said.encode())}.{_text(signature)}"


def bearer_of(text: str, credentials: Credentials) -> Bearer:
    """Verify a pass and return its signer.

    Args:
        text: The pass.
        credentials: The verifying router's credentials.

    Raises:
        ValueError: The pass is invalid or has expired, or its signer is not a member of this
            cluster.
    """
    said, chain, until, signature = _parts(text)
    if time.time() >= until:
        raise ValueError("the pass has expired")
    caller = credentials.proved(chain)
    key = caller.certificate.chain[0].public_key()
    try:
        if isinstance(key, ec.EllipticCurvePublicKey):
            key.verify(signature, _PURPOSE + said, _SIGNED_WITH)
        elif isinstance(key, rsa.RSAPublicKey):
            key.verify(signature, _PURPOSE + said, *_RSA_SIGNED_WITH)
        else:
            raise ValueError("the pass was signed with an unsupported key type")
    except InvalidSignature:
        raise ValueError("the pass has an invalid signature") from None
    return Bearer(caller, min(until, caller.certificate.expires_at))


def _parts(text: str) -> tuple[bytes, list[bytes], float, bytes]:
    """Split a pass into its signed data, certificate chain, expiry and signature."""
    try:
        if len(text) > PASS_CHARACTERS_MAX:
            raise ValueError
        body, _, signature = text.partition(".")
        said = _data(body)
        held: Any = json.loads(said)
        return said, [_data(one) for one in held["chain"]], float(held["until"]), _data(signature)
    except (ValueError, TypeError, KeyError, AttributeError, RecursionError, OverflowError):
        raise ValueError("the pass is malformed") from None


def _text(data: bytes) -> str:
    return base64.urlsafe_b64encode(data).decode().rstrip("=")


def _data(text: str) -> bytes:
    """Decode unpadded URL-safe Base64, or raise `ValueError`."""
    try:
        return base64.urlsafe_b64decode(text + "=" * (-len(text) % 4))
    except binascii.Error as error:
        raise ValueError(str(error)) from error

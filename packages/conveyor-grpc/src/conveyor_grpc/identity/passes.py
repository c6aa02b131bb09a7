"""Passes: a browser shows one to a router, since it has no certificate of the cluster.

Whoever has a certificate signs a pass with its key. Every router can check it without having heard
of it before, and lets its bearer see and do what the signer may: until it ends, the certificate
does, or the signer is revoked.

Rules kept: what is signed begins with words that no other protocol has signed with these keys; a
pass is shown to routers alone, because whoever has it can use it.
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
"""A working day."""
PASS_CHARACTERS_MAX = 16_384
_PURPOSE = b"conveyor dashboard pass\n"
_SIGNED_WITH = ec.ECDSA(hashes.SHA256())
_RSA_SIGNED_WITH = (padding.PKCS1v15(), hashes.SHA256())


class Bearer(NamedTuple):
    """For whom a browser speaks, and until when, in Unix time."""

    caller: Caller
    until: float


def make_pass(credentials: Credentials, *, life_s: float = PASS_S) -> str:
    """Return a pass of whoever has these credentials."""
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
    """Return who has signed a pass.

    Args:
        text: The pass.
        credentials: Of the router that is shown it.

    Raises:
        ValueError: it is none, has ended, or its signer is nobody of this cluster; with the reason.
    """
    said, chain, until, signature = _parts(text)
    if time.time() >= until:
        raise ValueError("the pass has ended")
    caller = credentials.proved(chain)
    key = caller.certificate.chain[0].public_key()
    try:
        if isinstance(key, ec.EllipticCurvePublicKey):
            key.verify(signature, _PURPOSE + said, _SIGNED_WITH)
        elif isinstance(key, rsa.RSAPublicKey):
            key.verify(signature, _PURPOSE + said, *_RSA_SIGNED_WITH)
        else:
            raise ValueError("the pass was signed with a key of another kind")
    except InvalidSignature:
        raise ValueError("the pass was not signed by whom it names") from None
    return Bearer(caller, min(until, caller.certificate.expires_at))


def _parts(text: str) -> tuple[bytes, list[bytes], float, bytes]:
    """Return what was said, the certificates and the end in it, and the signature."""
    try:
        if len(text) > PASS_CHARACTERS_MAX:
            raise ValueError
        body, _, signature = text.partition(".")
        said = _data(body)
        held: Any = json.loads(said)
        return said, [_data(one) for one in held["chain"]], float(held["until"]), _data(signature)
    except (ValueError, TypeError, KeyError, AttributeError, RecursionError, OverflowError):
        raise ValueError("this is no pass") from None


def _text(data: bytes) -> str:
    return base64.urlsafe_b64encode(data).decode().rstrip("=")


def _data(text: str) -> bytes:
    """Raise `ValueError` where `binascii.Error`, which is one, is not enough: for no text."""
    try:
        return base64.urlsafe_b64decode(text + "=" * (-len(text) % 4))
    except binascii.Error as error:
        raise ValueError(str(error)) from error

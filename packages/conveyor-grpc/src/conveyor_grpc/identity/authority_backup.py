"""Encrypts the certificate authority with a passphrase, for inclusion in backups.

A restored cluster needs its original CA, because sidecars and users trust no other. The encryption
key is derived with scrypt, and the CA is encrypted and authenticated with AES-256-GCM. Only the
fingerprint of its public key is readable without the passphrase.
"""

from __future__ import annotations

import hashlib
import json
import secrets
import unicodedata
from base64 import b64decode, b64encode
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from cryptography import x509
from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from cryptography.hazmat.primitives.kdf.scrypt import Scrypt

from conveyor_grpc.identity.authority import Authority

ATTACHMENT = "authority"
"""The name of the CA's attachment in a backup."""
PASSPHRASE_MIN = 12
_FORMAT = 1
_SCRYPT = {"n": 2**16, "r": 8, "p": 2}
"""64 MiB, which a router's pod can spare. Other parameters need another format number."""


class WrongPassphraseError(ValueError):
    """The passphrase does not decrypt the authority."""


@dataclass(frozen=True, slots=True)
class AuthorityBackup:
    """What a router needs to issue certificates that the existing clients accept."""

    trust_domain: str
    authorities_pem: bytes
    """All trusted authorities; the issuing one is first."""
    key_pem: bytes = field(repr=False)

    def __post_init__(self) -> None:
        """Raise `ValueError` unless the key belongs to the first authority."""
        Authority.load(self.authorities_pem, self.key_pem)

    def encrypt(self, passphrase: str) -> str:
        """Return the attachment. Blocks for a fraction of a second.

        Raises:
            ValueError: the passphrase is too short.
        """
        if len(_normalized(passphrase)) < PASSPHRASE_MIN:
            raise ValueError(
                f"the passphrase must have at least {PASSPHRASE_MIN} characters;"
                " `openssl rand -base64 24` generates one"
            )
        salt, nonce = secrets.token_bytes(16), secrets.token_bytes(12)
        issuer = fingerprints(self.authorities_pem)[0]
        content = [self.trust_domain, self.authorities_pem.hex(), self.key_pem.hex()]
        ciphertext = _cipher(passphrase, salt).encrypt(
            nonce, json.dumps(content).encode(), issuer.encode()
        )
        binary = {"salt": salt, "nonce": nonce, "ciphertext": ciphertext}
        encoded = {name: b64encode(value).decode() for name, value in binary.items()}
        return json.dumps({"format": _FORMAT, "fingerprint": issuer, **encoded})

    @classmethod
    def decrypt(cls, attachment: str, passphrase: str) -> AuthorityBackup:
        """Return the authority in an attachment.

        Raises:
            WrongPassphraseError: the passphrase is wrong, or the attachment was modified.
            ValueError: the attachment is damaged, or of a newer release.
        """
        fields = _fields(attachment)
        salt, nonce, ciphertext = (
            b64decode(fields[one]) for one in ("salt", "nonce", "ciphertext")
        )
        try:
            content = _cipher(passphrase, salt).decrypt(
                nonce, ciphertext, fields["fingerprint"].encode()
            )
        except InvalidTag:
            raise WrongPassphraseError(
                "the passphrase does not decrypt the certificate authority"
            ) from None
        trust_domain, authorities, key = json.loads(content)
        return cls(trust_domain, bytes.fromhex(authorities), bytes.fromhex(key))


def fingerprints(authorities_pem: bytes) -> list[str]:
    """Return the SHA-256 of the public key of each authority."""
    form = (serialization.Encoding.DER, serialization.PublicFormat.SubjectPublicKeyInfo)
    return [
        hashlib.sha256(one.public_key().public_bytes(*form)).hexdigest()
        for one in x509.load_pem_x509_certificates(authorities_pem)
    ]


def fingerprint_in(attachment: str) -> str:
    """Return the fingerprint of the encrypted CA. Raises `ValueError` like `decrypt`."""
    return _fields(attachment)["fingerprint"]


def read_passphrase(path: Path) -> str:
    """Return the text of a file, without a byte order mark.

    Raises:
        ValueError: the file cannot be read, or is not text.
    """
    try:
        return path.read_text("utf-8-sig")
    except OSError as error:
        raise ValueError(f"cannot read the passphrase file {path}: {error.strerror}") from None
    except UnicodeDecodeError:
        raise ValueError(f"the passphrase file {path} is not UTF-8 text") from None


def _cipher(passphrase: str, salt: bytes) -> AESGCM:
    secret = _normalized(passphrase).encode(errors="surrogateescape")
    return AESGCM(Scrypt(salt, 32, **_SCRYPT).derive(secret))


def _normalized(passphrase: str) -> str:
    """Return the same text whether it was typed, or came from a file or a Kubernetes Secret."""
    return unicodedata.normalize("NFC", passphrase.strip())


def _fields(attachment: str) -> dict[str, str]:
    try:
        fields: Any = json.loads(attachment)
        if fields["format"] == _FORMAT:
            return {one: str(fields[one]) for one in ("fingerprint", "salt", "nonce", "ciphertext")}
    except (ValueError, KeyError, TypeError):
        raise ValueError("the encrypted certificate authority is damaged") from None
    raise ValueError("a newer release encrypted the certificate authority; use that release")

"""The authority in a backup is unreadable and unchangeable without its passphrase."""

from __future__ import annotations

import json
import time
from base64 import b64decode

import pytest

from conveyor_grpc.identity.authority import Authority
from conveyor_grpc.identity.authority_backup import (
    AuthorityBackup,
    WrongPassphraseError,
    fingerprint_in,
    fingerprints,
)

PASSPHRASE = "caf\u00e9 horse battery"
AUTHORITY, NEXT = Authority.create(time.time()), Authority.create(time.time())
SAVED = AuthorityBackup("example.org", AUTHORITY.pem + NEXT.pem, AUTHORITY.key_pem)


@pytest.fixture(scope="module")
def attachment() -> str:
    return SAVED.encrypt(PASSPHRASE)


@pytest.mark.long
def test_the_same_passphrase_from_another_editor_decrypts_it(attachment: str) -> None:
    assert AuthorityBackup.decrypt(attachment, "cafe\u0301 horse battery\r\n") == SAVED


@pytest.mark.long
def test_only_the_fingerprint_is_readable(attachment: str) -> None:
    assert fingerprint_in(attachment) == fingerprints(AUTHORITY.pem)[0]
    assert b"example.org" not in b64decode(json.loads(attachment)["ciphertext"])
    assert "PRIVATE" not in repr(SAVED)


@pytest.mark.long
def test_a_wrong_passphrase_or_a_changed_fingerprint_is_rejected(attachment: str) -> None:
    with pytest.raises(WrongPassphraseError):
        AuthorityBackup.decrypt(attachment, PASSPHRASE.upper())
    changed = json.dumps({**json.loads(attachment), "fingerprint": fingerprints(NEXT.pem)[0]})
    with pytest.raises(WrongPassphraseError):
        AuthorityBackup.decrypt(changed, PASSPHRASE)


@pytest.mark.parametrize(
    ("text", "message"),
    [("", "damaged"), ("[]", "damaged"), ('{"format": 1}', "damaged"), ('{"format": 2}', "newer")],
)
def test_an_unreadable_attachment_is_reported(text: str, message: str) -> None:
    with pytest.raises(ValueError, match=message):
        AuthorityBackup.decrypt(text, PASSPHRASE)


@pytest.mark.parametrize("passphrase", ["", "short", " " * 20])
def test_a_short_passphrase_is_rejected(passphrase: str) -> None:
    with pytest.raises(ValueError, match="at least 12 characters"):
        SAVED.encrypt(passphrase)


def test_a_key_of_another_authority_is_not_saved() -> None:
    with pytest.raises(ValueError, match="does not match"):
        AuthorityBackup("conveyor", AUTHORITY.pem, NEXT.key_pem)

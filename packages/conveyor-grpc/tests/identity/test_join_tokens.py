"""Join tokens are one line, detect corruption, and leave no secret with the routers."""

import time

import pytest
from cryptography import x509

from conveyor_grpc.identity.authority import Authority
from conveyor_grpc.identity.join_tokens import JoinToken, anchor_pem, read_token

NOW = time.time()
AUTHORITY = Authority.create(NOW)
ROUTERS = ("10.0.0.1:50051", "router-2.example:50051")


def token() -> JoinToken:
    return JoinToken.create(AUTHORITY.certificate, "conveyor", ROUTERS)


def test_a_token_is_read_as_it_was_written(tmp_path) -> None:
    """Parsing tolerates line wrapping by a terminal and a trailing newline."""
    made = token()
    assert JoinToken.parse(str(made)) == made
    assert JoinToken.parse(f" {str(made)[:40]}\r\n  {str(made)[40:]} \n") == made
    (tmp_path / "token").write_text(f"{made}\n")
    assert read_token(f"@{tmp_path / 'token'}") == made
    (tmp_path / "token").write_text(f"{made}\r\n", encoding="utf-8-sig")
    assert read_token(f" @{tmp_path / 'token'}\n") == made
    assert len(str(made)) < 160


def test_a_wrong_character_or_a_missing_end_is_noticed() -> None:
    """The error is found before any router is called."""
    text = str(token().at(()))
    other = "A" if text[50] != "A" else "B"
    with pytest.raises(ValueError, match="invalid checksum"):
        JoinToken.parse(text[:50] + other + text[51:])
    with pytest.raises(ValueError, match="incomplete"):
        JoinToken.parse(text[:-4])
    with pytest.raises(ValueError, match="conveyor token create"):
        JoinToken.parse("K10abc::server:secret")


def test_what_the_routers_know_does_not_let_anybody_join() -> None:
    """Routers have only the public key. The secret and private key stay with the holder."""
    made = token()
    anchor = x509.load_pem_x509_certificate(anchor_pem(made.token_id, made.public_key, NOW))
    chain, _ = made.credentials(NOW)
    x509.load_pem_x509_certificate(chain).verify_directly_issued_by(anchor)
    assert made.secret not in anchor_pem(made.token_id, made.public_key, NOW)
    assert made.secret.hex() not in repr(made)


def test_the_holder_knows_the_authority_by_its_key() -> None:
    """The routers' certificates verify against the CA key in the token."""
    believed = x509.load_pem_x509_certificate(token().authorities_pem(NOW))
    assert believed.subject == AUTHORITY.certificate.subject
    assert believed.public_key() == AUTHORITY.certificate.public_key()

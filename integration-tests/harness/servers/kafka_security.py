"""SASL, TLS and ACLs for the test cluster of `kafka`."""

from __future__ import annotations

from pathlib import Path

from harness.servers.certificates import self_signed

USERS = ("sink", "source", "stranger", "connector", "checker")
"""The SASL/PLAIN users. They have no ACLs at first."""
PASSWORD = "test-password"


def login(user: str, protocol: str = "SASL_PLAINTEXT") -> dict[str, str]:
    """Return the client settings of a user."""
    return {
        "security.protocol": protocol,
        "sasl.mechanism": "PLAIN",
        "sasl.username": user,
        "sasl.password": PASSWORD,
    }


def settings(certificate: Path) -> dict[str, str]:
    """Write a self-signed certificate for loopback, and return the broker settings."""
    users = " ".join(f'user_{user}="{PASSWORD}"' for user in USERS)
    module = f"org.apache.kafka.common.security.plain.PlainLoginModule required {users};"
    return {
        "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
        "super.users": "User:ANONYMOUS",
        "sasl.enabled.mechanisms": "PLAIN",
        "listener.name.sasl_plaintext.plain.sasl.jaas.config": module,
        "listener.name.sasl_ssl.plain.sasl.jaas.config": module,
        "ssl.keystore.type": "PEM",
        "ssl.keystore.location": str(_write_keystore(certificate)),
    }


def _write_keystore(certificate: Path) -> Path:
    signed, key = self_signed(certificate.parent)
    signed.replace(certificate)
    keystore = certificate.with_name("keystore.pem")
    keystore.write_bytes(key.read_bytes() + certificate.read_bytes())
    return keystore

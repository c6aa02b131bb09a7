"""SASL, TLS and ACLs for the test cluster of `kafka`."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta
from ipaddress import ip_address
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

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
    key = ec.generate_private_key(ec.SECP256R1())
    name = x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, "test broker")])
    now, day = datetime.now(UTC), timedelta(days=1)
    loopback = x509.SubjectAlternativeName([x509.IPAddress(ip_address("127.0.0.1"))])
    signed = (
        x509.CertificateBuilder(name, name, key.public_key(), 1, now - day, now + day)
        .add_extension(loopback, critical=False)
        .sign(key, hashes.SHA256())
    )
    pem = serialization.Encoding.PEM
    certificate.write_bytes(signed.public_bytes(pem))
    private = key.private_bytes(
        pem, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )
    keystore = certificate.with_name("keystore.pem")
    keystore.write_bytes(private + signed.public_bytes(pem))
    return keystore

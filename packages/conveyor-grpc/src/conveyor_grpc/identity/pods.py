"""The TLS credentials of a pod that has a service account token but no certificate yet.

Routers require a client certificate on every connection. Pods therefore use a well-known key that
authenticates nothing. It only lets them call Join, where the service account token proves their
identity.
"""

from __future__ import annotations

from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ec

from conveyor_grpc.identity.authority import Authority, key_pem, new_key, root_certificate
from conveyor_grpc.identity.call_security import CallSecurity, Presented
from conveyor_grpc.identity.principals import Principal, Role, router_name
from conveyor_raft.transport.certificates import plain_pem

POD_TOKEN = "kubernetes"  # noqa: S105 - a name
"""The token ID that joining pods use."""
_LIFETIME_S = 3_600.0
_KNOWN_KEY = ec.derive_private_key(int.from_bytes(b"known to everybody", "big"), ec.SECP256R1())


def pod_anchor(now: float) -> x509.Certificate:
    """Return the trust anchor for routers that accept service account tokens."""
    return root_certificate(f"join {POD_TOKEN}", _KNOWN_KEY.public_key(), _KNOWN_KEY, now)


def pod_security(authorities_pem: bytes, trust_domain: str, now: float) -> CallSecurity:
    """Return the TLS settings with which a pod calls routers that use these CAs."""
    key = new_key()
    issuer = Authority(pod_anchor(now), _KNOWN_KEY)
    newcomer = Principal(Role.NEWCOMER, POD_TOKEN)
    chain = issuer.issue(newcomer, key.public_key(), trust_domain, now, lifetime_s=_LIFETIME_S)
    presented = Presented(plain_pem(authorities_pem), key_pem(key), chain)
    return CallSecurity(router_name(trust_domain), lambda: presented)

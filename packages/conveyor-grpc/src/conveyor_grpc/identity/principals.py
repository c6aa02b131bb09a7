"""Principals, and the URIs that identify them in certificates.

- Router: `spiffe://DOMAIN/raft/node/3`
- Sidecar: `spiffe://DOMAIN/ns/NAMESPACE/sidecar/ID`
- Operator: `spiffe://DOMAIN/operator/NAME` or `spiffe://DOMAIN/ns/NAMESPACE/operator/NAME`
- Reader: as for an operator, with `reader`
- Holder of a join token: `spiffe://DOMAIN/join/TOKEN`

Python gRPC clients can verify only a server's DNS name, so servers also have DNS names, which are
never resolved. Routers have `router.DOMAIN`. Sidecars have `sidecar.DOMAIN`, and
`NAMESPACE.sidecar.DOMAIN` for connections to each other, because records stay within their
namespace.

URIs are compared exactly, without decoding, normalization or truncation.
"""

from __future__ import annotations

import hashlib
import re
from collections.abc import Iterator
from dataclasses import dataclass
from enum import StrEnum


class Role(StrEnum):
    """The kind of a principal, which determines its permissions in `access`."""

    ROUTER = "router"
    SIDECAR = "sidecar"
    OPERATOR = "operator"
    READER = "reader"
    NEWCOMER = "newcomer"
    """The holder of a join token, who has no certificate yet."""


_NAME = r"[A-Za-z0-9](?:[A-Za-z0-9._-]{0,61}[A-Za-z0-9])?"
_NAMESPACE = r"[a-z0-9](?:[a-z0-9-]{0,61}[a-z0-9])?"
_PATHS = {
    Role.ROUTER: re.compile(r"/raft/node/(?P<name>[1-9][0-9]{0,18})"),
    Role.SIDECAR: re.compile(rf"/ns/(?P<namespace>{_NAMESPACE})/sidecar/(?P<name>{_NAME})"),
    Role.OPERATOR: re.compile(rf"(?:/ns/(?P<namespace>{_NAMESPACE}))?/operator/(?P<name>{_NAME})"),
    Role.READER: re.compile(rf"(?:/ns/(?P<namespace>{_NAMESPACE}))?/reader/(?P<name>{_NAME})"),
    Role.NEWCOMER: re.compile(rf"/join/(?P<name>{_NAME})"),
}

WORKERS_MAX = 64
"""The maximum number of processes per sidecar. Workers of `a` are named `a-2`, `a-3` and so on."""
_FURTHER = re.compile(r"(.+)-([1-9][0-9]?)")
_POD_CHARACTERS = 43
"""How much of a pod's name fits in 63 characters, next to a digest and a worker number."""


@dataclass(frozen=True, slots=True)
class Principal:
    """The identity of a process or user. An empty namespace means all namespaces."""

    role: Role
    name: str
    namespace: str = ""

    def __post_init__(self) -> None:
        """Check that the principal can be written as a URI.

        Raises:
            ValueError: The name or namespace is invalid.
        """
        if _PATHS[self.role].fullmatch(self.path) is None:
            where = f" in the namespace {self.namespace!r:.80}" if self.namespace else ""
            raise ValueError(
                f"{self.name!r:.80}{where} is not a valid {self.role} name: use at most 63 "
                "letters, digits, '.', '_' and '-'; a router's name is its node ID"
            )

    @property
    def path(self) -> str:
        """The path of the principal's URI."""
        if self.role is Role.ROUTER:
            return f"/raft/node/{self.name}"
        if self.role is Role.NEWCOMER:
            return f"/join/{self.name}"
        scope = f"/ns/{self.namespace}" if self.namespace else ""
        return f"{scope}/{self.role}/{self.name}"

    @property
    def revoked_with(self) -> Iterator[str]:
        """The paths whose revocation also revokes this principal.

        These are its own path and, for a worker such as `a-2`, that of the sidecar `a`, which may
        have requested its certificate.
        """
        path = self.path
        yield path
        if self.role is not Role.SIDECAR:
            return
        while (found := _FURTHER.fullmatch(path)) and 2 <= int(found[2]) <= WORKERS_MAX:
            path = found[1]
            yield path

    def uri(self, trust_domain: str) -> str:
        """Return the only URI in the principal's certificate."""
        return f"spiffe://{trust_domain}{self.path}"

    def dns_names(self, trust_domain: str) -> list[str]:
        """Return the DNS names by which clients verify the principal, if it runs a server."""
        if self.role is Role.ROUTER:
            # Plaintext processes should not have to import `cryptography`.
            from conveyor_raft.transport.certificates import dns_name_of  # noqa: PLC0415

            return [router_name(trust_domain), dns_name_of(trust_domain, self.name)]
        if self.role is Role.SIDECAR:
            return [sidecar_name(trust_domain), sidecar_name(trust_domain, self.namespace)]
        return []

    @staticmethod
    def of_path(path: str) -> Principal | None:
        """Return the principal for a URI path, or None if the path is invalid."""
        for role, form in _PATHS.items():
            if found := form.fullmatch(path):
                parts = found.groupdict()
                return Principal(role, parts["name"], parts.get("namespace") or "")
        return None

    def __str__(self) -> str:
        scope = f" of namespace {self.namespace}" if self.namespace else ""
        return f"{self.role} {self.name}{scope}"


def principal_in(uris: tuple[str, ...], trust_domain: str) -> Principal:
    """Return the principal that a certificate's URIs identify, or raise `ValueError`."""
    if len(uris) != 1:
        raise ValueError(f"it has {len(uris)} URIs, and must have exactly one")
    start = f"spiffe://{trust_domain}"
    path = uris[0].removeprefix(start)
    found = None if path == uris[0] else Principal.of_path(path)
    if found is None:
        raise ValueError(
            f"its URI {uris[0]!r:.200} is not a valid identity in the trust domain {trust_domain}"
        )
    return found


def sidecar_of_pod(namespace: str, pod: str) -> str:
    """Return the only sidecar ID for which a pod can get a certificate.

    The ID is the pod's name plus a digest, which distinguishes it from pods of the same name in
    other namespaces and from worker processes.
    """
    digest = hashlib.sha256(f"{namespace}/{pod}".encode()).hexdigest()
    return f"{pod[:_POD_CHARACTERS]}-{digest[:16]}"


def router_name(trust_domain: str) -> str:
    """Return the DNS name that every router's certificate has."""
    return f"router.{trust_domain}"


def sidecar_name(trust_domain: str, namespace: str = "") -> str:
    """Return the DNS name in the certificates of all sidecars, or of one namespace's."""
    return f"{namespace}.sidecar.{trust_domain}" if namespace else f"sidecar.{trust_domain}"

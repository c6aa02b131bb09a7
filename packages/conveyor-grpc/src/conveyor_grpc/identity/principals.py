"""`Principal`: whom a certificate names, in the one form that it may have.

| who | URI |
|---|---|
| a router | `spiffe://DOMAIN/raft/node/3` |
| a sidecar | `spiffe://DOMAIN/ns/NAMESPACE/sidecar/ID` |
| a person who may change things | `spiffe://DOMAIN/operator/NAME` |
| the same, in one namespace | `spiffe://DOMAIN/ns/NAMESPACE/operator/NAME` |
| one who may look | both with `reader` |
| somebody with a join token | `spiffe://DOMAIN/join/TOKEN` |

gRPC's clients in Python can check a DNS name of whom they call, and nothing else. So servers have
some besides: routers `router.DOMAIN`, sidecars `sidecar.DOMAIN`, and `NAMESPACE.sidecar.DOMAIN` for
each other, since records stay in their namespace. No such name is ever resolved.

Rules kept: a URI is compared as a whole; nothing is decoded, normalised or cut.
"""

from __future__ import annotations

import hashlib
import re
from collections.abc import Iterator
from dataclasses import dataclass
from enum import StrEnum


class Role(StrEnum):
    """What a principal is, and with it what it may ask for (`access`)."""

    ROUTER = "router"
    SIDECAR = "sidecar"
    OPERATOR = "operator"
    READER = "reader"
    NEWCOMER = "newcomer"
    """Has a join token, and wants a certificate for it."""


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
"""Processes of one sidecar; further ones are called `a-2`, `a-3` and so on."""
_FURTHER = re.compile(r"(.+)-([1-9][0-9]?)")
_POD_CHARACTERS = 43
"""What a name of 63 has room for, before a digest and the number of a further process."""


@dataclass(frozen=True, slots=True)
class Principal:
    """Somebody who can prove who he is. An empty namespace stands for all."""

    role: Role
    name: str
    namespace: str = ""

    def __post_init__(self) -> None:
        """Refuse what has no form as a URI.

        Raises:
            ValueError: saying which part is wrong.
        """
        if _PATHS[self.role].fullmatch(self.path) is None:
            where = f" in the namespace {self.namespace!r:.80}" if self.namespace else ""
            raise ValueError(
                f"{self.name!r:.80}{where} is no name of a {self.role}: letters, digits, '.', '_'"
                " and '-', at most 63; a router's is its number"
            )

    @property
    def path(self) -> str:
        """What its URI has behind the trust domain."""
        if self.role is Role.ROUTER:
            return f"/raft/node/{self.name}"
        if self.role is Role.NEWCOMER:
            return f"/join/{self.name}"
        scope = f"/ns/{self.namespace}" if self.namespace else ""
        return f"{scope}/{self.role}/{self.name}"

    @property
    def revoked_with(self) -> Iterator[str]:
        """The paths of those with whom its certificates are revoked: its own, and of a sidecar
        those on whose word it may have got them, as `a-2` on that of `a`.
        """
        path = self.path
        yield path
        if self.role is not Role.SIDECAR:
            return
        while (found := _FURTHER.fullmatch(path)) and 2 <= int(found[2]) <= WORKERS_MAX:
            path = found[1]
            yield path

    def uri(self, trust_domain: str) -> str:
        """Return the URI that its certificate has, and no other."""
        return f"spiffe://{trust_domain}{self.path}"

    def dns_names(self, trust_domain: str) -> list[str]:
        """Return the names by which clients check it; none for somebody who serves nothing."""
        if self.role is Role.ROUTER:
            # Who speaks in the clear needs no cryptography.
            from conveyor_raft.transport.certificates import dns_name_of  # noqa: PLC0415

            return [router_name(trust_domain), dns_name_of(trust_domain, self.name)]
        if self.role is Role.SIDECAR:
            return [sidecar_name(trust_domain), sidecar_name(trust_domain, self.namespace)]
        return []

    @staticmethod
    def of_path(path: str) -> Principal | None:
        """Return whom the path of a URI names; None: nobody."""
        for role, form in _PATHS.items():
            if found := form.fullmatch(path):
                parts = found.groupdict()
                return Principal(role, parts["name"], parts.get("namespace") or "")
        return None

    def __str__(self) -> str:
        scope = f" of namespace {self.namespace}" if self.namespace else ""
        return f"{self.role} {self.name}{scope}"


def principal_in(uris: tuple[str, ...], trust_domain: str) -> Principal:
    """Return whom the URIs of a certificate name; raise `ValueError` with the reason if nobody."""
    if len(uris) != 1:
        raise ValueError(f"it has {len(uris)} URIs, and must have exactly one")
    start = f"spiffe://{trust_domain}"
    path = uris[0].removeprefix(start)
    found = None if path == uris[0] else Principal.of_path(path)
    if found is None:
        raise ValueError(
            f"its URI {uris[0]!r:.200} names nobody in the trust domain {trust_domain}"
        )
    return found


def sidecar_of_pod(namespace: str, pod: str) -> str:
    """Return the one id that the sidecar of a pod can get a certificate for: the pod's name, and a
    digest that sets it apart from namesakes in other namespaces, and from further processes.
    """
    digest = hashlib.sha256(f"{namespace}/{pod}".encode()).hexdigest()
    return f"{pod[:_POD_CHARACTERS]}-{digest[:16]}"


def router_name(trust_domain: str) -> str:
    """Return the DNS name that every router's certificate has."""
    return f"router.{trust_domain}"


def sidecar_name(trust_domain: str, namespace: str = "") -> str:
    """Return the DNS name that every sidecar's certificate has, or every one of a namespace."""
    return f"{namespace}.sidecar.{trust_domain}" if namespace else f"sidecar.{trust_domain}"

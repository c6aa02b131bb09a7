"""The TLS settings of a client: its own identity and the expected server name."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import NamedTuple

from conveyor_grpc.identity.credentials import Credentials
from conveyor_grpc.identity.join_tokens import JoinToken
from conveyor_grpc.identity.principals import router_name, sidecar_name


class Presented(NamedTuple):
    """A channel's PEM credentials, in the order that `grpc.ssl_channel_credentials` takes."""

    authorities: bytes
    key: bytes
    chain: bytes

    def __repr__(self) -> str:
        return "Presented(...)"  # Keep the key out of logs.


@dataclass(frozen=True, slots=True)
class CallSecurity:
    """The TLS settings for a channel. A renewed certificate requires a new channel."""

    server_name: str
    """The DNS name expected in the server's certificate. It is never resolved."""
    newest: Callable[[], Presented] = field(repr=False)

    @classmethod
    def to_routers(cls, credentials: Credentials) -> CallSecurity:
        """Return the settings for calls to routers."""
        return cls(router_name(credentials.trust_domain), _newest_of(credentials))

    @classmethod
    def to_sidecars(cls, credentials: Credentials, namespace: str = "") -> CallSecurity:
        """Return the settings for calls to any sidecar, or to the sidecars of one namespace."""
        return cls(sidecar_name(credentials.trust_domain, namespace), _newest_of(credentials))

    @classmethod
    def to_join(cls, token: JoinToken, now: float) -> CallSecurity:
        """Return the settings for calling the routers with a join token."""
        chain, key = token.credentials(now)
        presented = Presented(token.authorities_pem(now), key, chain)
        return cls(router_name(token.trust_domain), lambda: presented)

    @property
    def options(self) -> Mapping[str, str]:
        """The additional channel options."""
        return {"grpc.ssl_target_name_override": self.server_name}


def _newest_of(credentials: Credentials) -> Callable[[], Presented]:
    def newest() -> Presented:
        now = credentials.newest()
        return Presented(now.authorities_pem, now.key_pem, now.chain_pem)

    return newest

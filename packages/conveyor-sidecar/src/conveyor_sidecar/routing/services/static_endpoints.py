"""Connects to services declared by `spec.endpoint` in a manifest, with TLS and token.

Invariants:

- Host names are resolved only here. Addresses that could not be registered are filtered out
  (`conveyor_registry.model.addresses`), and gRPC gets the remaining IP addresses, so a later DNS
  response cannot redirect the connection. A name that has resolved to other machines may not later
  resolve to this machine's loopback.
- No connection is made until all of the manifest's secrets have values.
- The name and the secrets are looked up again while there is no connection; an established
  connection is left alone. If DNS fails, the last addresses are used. A new token takes effect
  immediately.
- The local token is never sent, because any user who may apply a manifest could direct it to any
  address.
"""

from __future__ import annotations

import asyncio
import hashlib
import ipaddress
import logging
import socket
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field

import grpc
import grpc.aio

from conveyor_config.secret_files import NoSecretError
from conveyor_registry.model import ServiceTls, is_loopback
from conveyor_registry.model.addresses import reason_against
from conveyor_registry.model.secret_references import Reference, split
from conveyor_sdk.process.backoff import Backoff
from conveyor_sdk.process.cancellation import cancellations
from conveyor_sdk.process.local_token import fits_metadata
from conveyor_sidecar.routing.client_pool import ClientPool, Pinned
from conveyor_sidecar.routing.services.secrets import waits_for

logger = logging.getLogger(__name__)

RESOLVE_S = 10.0
_CONNECT_S = 5.0
_ADDRESSES_MAX = 16
_PAUSE_MIN_S, _PAUSE_MAX_S = 0.1, 1.0
_HEALTH_METHOD = "/grpc.health.v1.Health/Check"


@dataclass(frozen=True, slots=True)
class StaticEndpoint:
    """A manifest's connection settings for its service, with unresolved secrets."""

    address: str
    tls: ServiceTls | None = None
    token: str | None = None

    @property
    def name(self) -> str:
        """The pool's key for this endpoint; only identical settings share a connection."""
        if self.tls is None and self.token is None:
            return f"{self.address} (static)" if self.on_loopback else self.address
        digest = hashlib.sha256(repr((self.tls, self.token)).encode()).hexdigest()[:12]
        return f"{self.address} ({'static' if self.tls is None else 'TLS'} {digest})"

    @property
    def host(self) -> str:
        """The host name, or the IP address without brackets."""
        return self.address.rpartition(":")[0].strip("[]")

    @property
    def on_loopback(self) -> bool:
        """Whether the address as written is on the sidecar's machine."""
        return is_loopback(self.address)


class _EndpointUnusableError(Exception):
    """The endpoint must not be dialled at the moment; the message gives the reason."""


@dataclass(slots=True)
class _EndpointState:
    """The current state of one static endpoint."""

    static: StaticEndpoint
    token: str = field(default="", repr=False)
    hosts: tuple[str, ...] = ()
    problem: str = ""
    looking: asyncio.Lock = field(default_factory=asyncio.Lock)


async def _resolve(host: str) -> Sequence[str]:
    """Return a host name's addresses in order of preference.

    Raises:
        OSError: The name cannot be resolved.
    """
    found = await asyncio.get_running_loop().getaddrinfo(host, None, type=socket.SOCK_STREAM)
    return [str(address[0]) for *_, address in found]


class StaticEndpoints:
    """Pins the addresses and credentials of static endpoints in a pool.

    Args:
        pool: The channels to services.
        secret: Returns a reference's value or raises `NoSecretError`. Must be thread-safe.
    """

    def __init__(self, pool: ClientPool, secret: Callable[[Reference], str]) -> None:
        self._pool = pool
        self._secret = secret
        self._ways: dict[str, _EndpointState] = {}

    def update(self, wanted: Iterable[StaticEndpoint]) -> None:
        """Adopt the endpoints of a new table. New ones are not dialled before `connect`."""
        known, self._ways = self._ways, {}
        for name, static in {one.name: one for one in wanted}.items():
            if name in known:
                self._ways[name] = known[name]
                continue
            self._ways[name] = _EndpointState(static)
            self._pool.pin(name, None)
            if static.tls is None and not static.on_loopback:
                logger.warning(
                    "records and secrets are sent to the service at %s in plaintext; add `tls` "
                    "to its manifest",
                    static.address,
                )

    def problem(self, name: str) -> str:
        """Return why an endpoint is not connected, or an empty string if unknown."""
        way = self._ways.get(name)
        return "" if way is None else way.problem

    async def connect(self, name: str) -> None:
        """Connect the pool's channel to an endpoint, retrying indefinitely."""
        way = self._ways[name]
        backoff = Backoff(_PAUSE_MIN_S, _PAUSE_MAX_S)
        async with way.looking:
            while not self._pool.connected(name):
                try:
                    pinned = await self._pinned(way)
                except _EndpointUnusableError as error:
                    pinned = None
                    self._note(way, str(error), error.__cause__)
                if self._pool.connected(name):
                    break
                self._pool.pin(name, pinned)
                if pinned is not None and await self._reached(name, way):
                    break
                await asyncio.sleep(backoff.delay())
            way.problem = ""

    async def look_again(self) -> None:
        """Reload the tokens, keeping the old value of any that is temporarily missing."""
        for way in list(self._ways.values()):
            if way.token:
                try:
                    way.token = await self._token(way.static)
                except _EndpointUnusableError:
                    continue

    async def _pinned(self, way: _EndpointState) -> Pinned:
        """Resolve the addresses and secrets that a connection needs."""
        static, tls = way.static, way.static.tls
        way.token = await self._token(static)
        pems = None
        if tls is not None:
            ca, key, chain = [await self._value(one) for one in (tls.ca, tls.key, tls.certificate)]
            pems = (ca.encode() or None, key.encode() or None, chain.encode() or None)
        way.hosts = await self._hosts(way)
        return Pinned(
            hosts=way.hosts,
            port=int(static.address.rpartition(":")[2]),
            server_name=(tls and tls.server_name) or static.host.removesuffix("."),
            tls=pems,
            token=lambda: way.token,
        )

    async def _hosts(self, way: _EndpointState) -> tuple[str, ...]:
        """Return the permitted addresses in order of preference."""
        host = way.static.host
        try:
            found: Sequence[str] = [str(ipaddress.ip_address(host))]
        except ValueError:
            try:
                async with asyncio.timeout(RESOLVE_S):
                    found = await _resolve(host)
            except (OSError, UnicodeError) as error:
                if way.hosts:
                    return way.hosts
                raise _EndpointUnusableError(
                    f"cannot resolve {host}: {str(error) or 'timed out'}"
                ) from None
        reasons = {one: _reason_against(one, way) for one in found}
        allowed = [one for one, reason in reasons.items() if not reason]
        if not allowed:
            refused = "; ".join(f"{one}: {reason}" for one, reason in sorted(reasons.items()))
            raise _EndpointUnusableError(
                f"not connecting to {host}, because it resolves to {refused}. Fix the DNS record, "
                "or `endpoint` in the service's manifest"
            )
        return way.hosts if set(allowed) == set(way.hosts) else tuple(allowed[:_ADDRESSES_MAX])

    async def _token(self, static: StaticEndpoint) -> str:
        token = (await self._value(static.token)).strip()
        if static.token is not None and not fits_metadata(token):
            raise _EndpointUnusableError(
                f"{static.token} is not a valid token: it must be ASCII without spaces"
            )
        return token

    async def _value(self, written: str | None) -> str:
        """Return a reference's value, or an empty string if there is no reference."""
        if written is None:
            return ""
        (reference,) = split(written)
        assert isinstance(reference, Reference)
        try:
            if value := await asyncio.to_thread(self._secret, reference):
                return value
            raise NoSecretError("it is empty")
        except NoSecretError as error:
            raise _EndpointUnusableError(waits_for((reference,))) from error

    async def _reached(self, name: str, way: _EndpointState) -> bool:
        """Connect by making a call, since only a call's status explains a failure."""
        method: grpc.aio.UnaryUnaryMultiCallable[bytes, bytes]
        method = self._pool.channel(name).unary_unary(_HEALTH_METHOD)
        try:
            await method(b"", timeout=_CONNECT_S)
        except grpc.aio.AioRpcError as error:
            if not self._pool.connected(name):
                cause = (error.details() or "").rpartition("last error: ")[2][:512]
                if "Failed to create security handshaker" in cause:
                    cause = (
                        "`ca`, `certificate` or `key` is not valid PEM, or the key does not "
                        "match the certificate"
                    )
                self._note(way, f"cannot connect to {way.static.address}: {cause}")
        except asyncio.CancelledError:
            if cancellations():
                raise  # Otherwise the channel was closed during the call.
        return self._pool.connected(name)

    def _note(self, way: _EndpointState, problem: str, cause: BaseException | None = None) -> None:
        """Record a problem, and log it unless it is the same as before."""
        if problem != way.problem:
            because = "" if cause is None else f": {cause}"
            logger.warning("service at %s: %s%s", way.static.address, problem, because)
        way.problem = problem


def _reason_against(address: str, way: _EndpointState) -> str:
    """Return why an address must not be dialled, or an empty string if it may be."""
    if reason := reason_against(address):
        return reason
    on_loopback = ipaddress.ip_address(address).is_loopback
    if way.static.on_loopback:
        return "" if on_loopback else "it is not on this machine"
    was_elsewhere = way.hosts and not any(ipaddress.ip_address(a).is_loopback for a in way.hosts)
    return (
        "it is this machine, but the name previously resolved to another"
        if on_loopback and was_elsewhere
        else ""
    )

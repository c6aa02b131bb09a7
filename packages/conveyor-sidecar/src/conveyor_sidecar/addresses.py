"""Chooses the addresses that a sidecar listens on and advertises.

Any client that can reach a plaintext port can read and modify records, so these rules apply:

- The sidecar's own `LISTEN_HOST` or `CONVEYOR_INSECURE` takes precedence. With
  `CONVEYOR_INSECURE=false` it stays on loopback regardless of the routers.
- Otherwise the routers decide for the whole cluster. If they run with `CONVEYOR_INSECURE=true`, the
  sidecar listens on loopback and on the local address that routes to them, and nowhere else.
- A sidecar with a certificate listens on the same addresses and requires mutual TLS from remote
  clients.
- A sidecar whose routers are on loopback stays on loopback without asking them.

The routers' response is not authenticated, so it never overrides an explicit setting.
"""

from __future__ import annotations

import asyncio
import logging
import socket
from collections.abc import Iterable, Sequence

from conveyor_config import SidecarSettings, is_loopback, is_wildcard
from conveyor_grpc.clients import SidecarClient
from conveyor_grpc.errors import ControlError
from conveyor_sdk.process.backoff import Backoff

logger = logging.getLogger(__name__)

LOOPBACK = "127.0.0.1"
_RETRY_MIN_S, _RETRY_MAX_S = 0.2, 3.0


class OwnAddresses:
    """The listen and advertise addresses of the data plane.

    Attributes:
        port: The data plane's port, once it is bound.
    """

    def __init__(self, settings: SidecarSettings) -> None:
        self.secured = False
        """Whether this sidecar has a certificate, and so need not ask if the network is trusted."""
        self._settings = settings
        self._network_host = ""
        self._stays_on_loopback = False
        self._advertised = ""
        self.port = 0

    async def settle(self, client: SidecarClient) -> None:
        """Ask the routers whether to listen beyond loopback, unless the settings decide.

        Retries indefinitely until a router responds.
        """
        given = self._settings.listen_host
        if self.secured and given and not is_wildcard(_joined(given, 0)):
            self._network_host = "" if is_loopback(_joined(given, 0)) else given
            return
        if not (self.secured or self._settings.routers_decide):
            return
        backoff, trouble = Backoff(_RETRY_MIN_S, _RETRY_MAX_S, jitter=0.5), ""
        while True:
            try:
                host = await address_towards(self._settings.cluster_endpoint)
                if is_loopback(_joined(host, 0)):
                    self._stays_on_loopback = True
                    return
                trusted = self.secured or await client.links_are_open()
                break
            except (ControlError, OSError) as error:
                if trouble != str(error):
                    logger.warning(
                        "waiting for a router: %s. To accept remote sidecars, routers need a "
                        "--listen-addr such as 0.0.0.0:50051. They then require a certificate: "
                        "set CONVEYOR_JOIN to a token from `conveyor token create --sidecar`, or "
                        "start the routers with CONVEYOR_INSECURE=true",
                        error,
                    )
                trouble = str(error)
            await asyncio.sleep(backoff.delay())
        if trusted:
            self._network_host = host
        else:
            logger.warning(
                "other machines cannot reach this sidecar: it listens on loopback only, because "
                "the routers at %s do not trust the network. Start the routers with "
                "CONVEYOR_INSECURE=true, or give this sidecar a certificate (CONVEYOR_JOIN)",
                ", ".join(self._settings.cluster_endpoint),
            )

    def compare(self, routers: Iterable[str]) -> None:
        """Warn if the routers have network addresses but this sidecar uses loopback."""
        elsewhere = [address for address in routers if not is_loopback(address)]
        if self._stays_on_loopback and elsewhere:
            logger.warning(
                "other machines cannot reach this sidecar: it listens on loopback only, because "
                "CLUSTER_ENDPOINT is a loopback address. Set it to the routers' network "
                "addresses: %s",
                ",".join(elsewhere),
            )

    @property
    def on_network(self) -> bool:
        """Whether the sidecar listens on a network address in addition to loopback."""
        return bool(self._network_host)

    @property
    def hosts(self) -> Sequence[str]:
        """The hosts to listen on, starting with the most widely reachable."""
        own = LOOPBACK if self.secured else self._settings.bind_host
        return (self._network_host, own) if self._network_host else (own,)

    @property
    def listen_address(self) -> str:
        """The first of `hosts` with the configured port, as `host:port`."""
        return _joined(self.hosts[0], self._settings.grpc_port)

    async def advertised(self) -> str:
        """Return the address at which other sidecars reach this one.

        Raises:
            OSError: The address depends on the route to the routers, and there is no route.
        """
        if not self._advertised:
            host = self._settings.advertise_address or self.hosts[0]
            if is_wildcard(_joined(host, 0)):
                host = await address_towards(self._settings.cluster_endpoint)
            self._advertised = _joined(host, self.port)
        return self._advertised

    @property
    def local(self) -> str:
        """The address at which local processes reach this sidecar."""
        own = LOOPBACK if self.secured else self._settings.bind_host
        return _joined(LOOPBACK if is_wildcard(_joined(own, 0)) else own, self.port)


async def address_towards(routers: Iterable[str]) -> str:
    """Return the local address that routes to a router, preferring a non-loopback one.

    Raises:
        OSError: None of the routers can be resolved and routed to.
    """
    found: list[str] = []
    problems: list[str] = []
    for router in routers:
        try:
            found.append(await _address_towards(router))
        except OSError as error:
            problems.append(f"{router}: {error.strerror or error}")
    if not found:
        raise OSError("; ".join(problems))
    return next((host for host in found if not is_loopback(_joined(host, 0))), found[0])


async def _address_towards(router: str) -> str:
    host, _, port = router.rpartition(":")
    loop = asyncio.get_running_loop()
    found = await loop.getaddrinfo(host.strip("[]"), int(port), type=socket.SOCK_DGRAM)
    family, kind, protocol, _, address = found[0]
    # Connecting a datagram socket sends nothing; it only selects the route.
    with socket.socket(family, kind, protocol) as probe:
        probe.connect(address)
        name: str = probe.getsockname()[0]
    return name


def _joined(host: str, port: int) -> str:
    bare_ipv6 = ":" in host and not host.startswith("[")
    return f"[{host}]:{port}" if bare_ipv6 else f"{host}:{port}"

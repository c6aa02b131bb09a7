"""How far a sidecar opens itself, and where it is reached.

Whoever reaches a port without certificates can read and change records, so there is a rule:

* What the sidecar's own `LISTEN_HOST` or `CONVEYOR_INSECURE` says holds. With `false` it keeps to
  loopback, whatever routers say.
* What they leave open the routers decide, once for the cluster: if their operator trusts the
  network (`CONVEYOR_INSECURE=true`), they say so. The sidecar then listens on loopback and at its
  own address on the way to them, and nowhere else.
* One with a certificate listens there too, and lets nobody in from outside who has none.
* A sidecar whose routers are on loopback stays there, and asks nobody.

What a router says here is not authenticated. It counts only for those who have not asked for more.
"""

from __future__ import annotations

import asyncio
import logging
import socket
from collections.abc import Iterable, Sequence

from conveyor_config import SidecarSettings, is_loopback, is_wildcard
from conveyor_grpc.clients import SidecarClient
from conveyor_grpc.errors import ControlError
from conveyor_sidecar.backoff import backoff_delays

logger = logging.getLogger(__name__)

LOOPBACK = "127.0.0.1"
_RETRY_MIN_S, _RETRY_MAX_S = 0.2, 3.0


class OwnAddresses:
    """The addresses of this sidecar's port.

    Attributes:
        port: Of the data plane, once it is bound.
    """

    def __init__(self, settings: SidecarSettings) -> None:
        self.secured = False
        """Whether this sidecar has a certificate: then it need not ask whom it may trust."""
        self._settings = settings
        self._network_host = ""
        self._stays_on_loopback = False
        self._advertised = ""
        self.port = 0

    async def settle(self, client: SidecarClient) -> None:
        """Have the routers decide what the settings leave to them.

        Returns when one has answered, however long that takes.
        """
        given = self._settings.listen_host
        if self.secured and given and not is_wildcard(_joined(given, 0)):
            self._network_host = "" if is_loopback(_joined(given, 0)) else given
            return
        if not (self.secured or self._settings.routers_decide):
            return
        delays, trouble = backoff_delays(_RETRY_MIN_S, _RETRY_MAX_S, jitter=0.5), ""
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
                        "no router answers, and this sidecar waits for one: %s. Routers take calls "
                        "from other machines when they have a --listen-addr such as 0.0.0.0:50051, "
                        "and then want a certificate: set CONVEYOR_JOIN to a token of `conveyor "
                        "token create --sidecar`, or CONVEYOR_INSECURE=true at the routers",
                        error,
                    )
                trouble = str(error)
            await asyncio.sleep(next(delays))
        if trusted:
            self._network_host = host
        else:
            logger.warning(
                "other machines cannot reach this sidecar: the routers at %s do not say that the "
                "network is trusted, so it listens on loopback only. Start the routers with "
                "CONVEYOR_INSECURE=true, or give this sidecar a certificate (CONVEYOR_JOIN)",
                ", ".join(self._settings.cluster_endpoint),
            )

    def compare(self, routers: Iterable[str]) -> None:
        """Warn if the routers are reached over a network by others, and on loopback from here."""
        elsewhere = [address for address in routers if not is_loopback(address)]
        if self._stays_on_loopback and elsewhere:
            logger.warning(
                "other machines cannot reach this sidecar: it listens on loopback only, where its "
                "CLUSTER_ENDPOINT is. Set that to what others call the routers: %s",
                ",".join(elsewhere),
            )

    @property
    def on_network(self) -> bool:
        """Whether it listens at an address of its own, besides loopback."""
        return bool(self._network_host)

    @property
    def hosts(self) -> Sequence[str]:
        """What to listen on; first the one that is reached from farthest."""
        own = LOOPBACK if self.secured else self._settings.bind_host
        return (self._network_host, own) if self._network_host else (own,)

    @property
    def listen_address(self) -> str:
        """`host:port` of the first of `hosts`, with the port that the settings name."""
        return _joined(self.hosts[0], self._settings.grpc_port)

    async def advertised(self) -> str:
        """Where other sidecars reach this one.

        Raises:
            OSError: There is no way to the routers, which would tell.
        """
        if not self._advertised:
            host = self._settings.advertise_address or self.hosts[0]
            if is_wildcard(_joined(host, 0)):
                host = await address_towards(self._settings.cluster_endpoint)
            self._advertised = _joined(host, self.port)
        return self._advertised

    @property
    def local(self) -> str:
        """Where the processes beside this sidecar reach it."""
        own = LOOPBACK if self.secured else self._settings.bind_host
        return _joined(LOOPBACK if is_wildcard(_joined(own, 0)) else own, self.port)


async def address_towards(routers: Iterable[str]) -> str:
    """Return the address of this machine on the way to one of the routers, if need be loopback.

    Raises:
        OSError: No name can be resolved, or there is no way to any.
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
    # Connecting a datagram socket sends nothing; it only chooses the route.
    with socket.socket(family, kind, protocol) as probe:
        probe.connect(address)
        name: str = probe.getsockname()[0]
    return name


def _joined(host: str, port: int) -> str:
    bare_ipv6 = ":" in host and not host.startswith("[")
    return f"[{host}]:{port}" if bare_ipv6 else f"{host}:{port}"

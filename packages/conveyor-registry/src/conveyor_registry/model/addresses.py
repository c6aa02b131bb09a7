"""Whether an address may be registered for others to connect to.

What for: sidecars connect to what other sidecars and documents name. Whoever may register something
must not make them speak with the machine's own sockets, with a cloud's metadata service, or with a
resolver that fetches its answers from elsewhere.

Rules kept: an address is judged by its text; nothing is resolved or connected to. The sidecar that
resolves the name of a service asks again for each of its addresses. Loopback stays possible, since
whole clusters run there. What can be written in one way only is compared in that way: an address of
IPv4 is four decimal numbers.
"""

import ipaddress
import re
from functools import lru_cache

from conveyor_registry.model.names import split_endpoint

SCHEMES = frozenset(
    {"dns", "google-c2p", "google-c2p-experimental", "ipv4", "ipv6", "passthrough", "unix"}
    | {"unix-abstract", "vsock", "xds"}
)
"""As hosts, gRPC would take these for the way in which to find an address."""
METADATA_NAMES = frozenset({"instance-data", "metadata", "metadata.google.internal"})
METADATA_ADDRESSES = frozenset(
    map(ipaddress.ip_address, ("100.100.100.200", "192.0.0.192", "fd00:ec2::254"))
)
"""Of clouds; most others are at 169.254.169.254, which is link-local."""

_EVERYBODY = ipaddress.IPv4Address("255.255.255.255")
_SOCKET = re.compile(r"unix:(/(?!\.{1,2}(/|$))[A-Za-z0-9._-]+){1,16}")
_NUMBER = re.compile(r"[0-9]+|0[xX][0-9A-Fa-f]*")


def check_address(text: str, *, beside: bool = False) -> None:
    """Raise unless others may be told to connect to an address.

    Args:
        text: `host:port`.
        beside: only the sidecar on the same machine connects to it: `unix:/path` is good, too.

    Raises:
        ValueError: saying what is wrong with it.
    """
    if beside and text.startswith("unix:/"):
        if _SOCKET.fullmatch(text):
            return
        raise ValueError(
            f"{text[:300]!r} is no path of a socket: letters, digits, '.', '_' and '-' between"
            " slashes, and no '..'"
        )
    host, port = split_endpoint(text.replace(".:", ":"))  # a name may be written to its root
    if not port:
        raise ValueError(f"{text!r} has no port that could be connected to")
    if reason := reason_against(host.lower()):
        raise ValueError(f"{text!r} cannot be registered: {reason}")


@lru_cache(maxsize=4_096)
def reason_against(host: str) -> str:
    """Return why a name in lower case, or an address, must not be connected to; empty if it may."""
    if host in SCHEMES:
        return f"gRPC takes {host!r} for a way to find addresses, not for a host"
    if host in METADATA_NAMES:
        return (
            f"in clouds {host!r} is the metadata service; a service of your own needs its whole"
            f" name, such as {host.partition('.')[0]}.default.svc"
        )
    try:
        address = ipaddress.ip_address(host)
    except ValueError:
        if _NUMBER.fullmatch(host.rpartition(".")[2]):
            return "an address of IPv4 is written as four decimal numbers, such as 10.0.0.7"
        return ""
    if isinstance(address, ipaddress.IPv6Address) and (
        address.ipv4_mapped or address.sixtofour or address.teredo
    ):
        return "write the address of IPv4 that it stands for"
    if address in METADATA_ADDRESSES:
        return "it is a cloud's metadata service"
    if address.is_link_local:
        return "it is link-local, where clouds have their metadata services"
    if address.is_unspecified or address.is_multicast or address == _EVERYBODY:
        return "it is no single machine's"
    return ""

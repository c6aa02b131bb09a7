"""Checks for listen addresses and advertised addresses.

A process without certificates accepts any client that can reach it, so it binds only to loopback
unless the operator explicitly sets `CONVEYOR_INSECURE=true`. An advertised address must identify
one host, so it cannot be a wildcard.
"""

import ipaddress

from conveyor_config.errors import InsecureBindRefused
from conveyor_registry.model import is_loopback as is_loopback  # noqa: PLC0414 - re-exported
from conveyor_registry.model import split_endpoint


def is_wildcard(address: str) -> bool:
    """Return whether `host:port` is a wildcard address, such as `0.0.0.0:9091`."""
    try:
        return ipaddress.ip_address(split_endpoint(address)[0]).is_unspecified
    except ValueError:
        return False


def check_bind(address: str, *, insecure: bool) -> None:
    """Check that a process without certificates may bind to an address.

    Raises:
        InsecureBindRefused: The address is not a loopback address and `insecure` is false.
    """
    if not insecure and not is_loopback(address):
        raise InsecureBindRefused(address)

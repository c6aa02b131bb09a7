"""How browsers reach the dashboard, and which `Host` and `Origin` headers that permits.

`Forwarded` and `X-Forwarded-*` are never read: any client can send them. The address of a reverse
proxy comes from the router's settings alone.
"""

from __future__ import annotations

import re
from dataclasses import dataclass
from ipaddress import ip_address
from urllib.parse import urlsplit


@dataclass(frozen=True, slots=True)
class Exposure:
    """Where the dashboard can be reached.

    Attributes:
        loopback_only: It listens on loopback.
        public_url: Its normalized address behind a reverse proxy; empty: there is none.
        proxy_authenticates: That proxy admits only users who may do everything.
    """

    loopback_only: bool
    public_url: str = ""
    proxy_authenticates: bool = False

    @property
    def prefix(self) -> str:
        """The path of the public URL without its final slash."""
        return urlsplit(self.public_url).path.rstrip("/")

    @property
    def anonymous_refusal(self) -> str:
        """Why a user without a certificate cannot act or see records; empty if the user can.

        A proxy on this machine cannot be told from a local browser, so it is the same for both.
        """
        if self.public_url and not self.proxy_authenticates:
            return (
                "the dashboard is read-only behind a proxy: secure the cluster, or set"
                " dashboard.proxy_authenticates if the proxy requires a login"
            )
        if self.public_url or self.loopback_only:
            return ""
        return "without certificates this is for browsers on the router's machine alone"

    def accepts_host(self, host: str) -> bool:
        """Whether to serve a request; a foreign name indicates DNS rebinding."""
        is_open = not (self.loopback_only or self.public_url)
        return is_open or _is_loopback(_name_of(host)) or self._is_public(host)

    def accepts_origin(self, origin: str, host: str) -> bool:
        """Whether a request comes from one of the dashboard's own pages."""
        public = urlsplit(self.public_url)
        if self.public_url and origin == f"{public.scheme}://{public.netloc}":
            return True
        site = origin.partition("://")[2]
        if self._is_public(host) and not _is_loopback(_name_of(host)):
            return False  # the public name with another scheme or port
        return site != "" and site == host.lower()

    def _is_public(self, host: str) -> bool:
        """The port is ignored, because proxies often omit it."""
        return _name_of(host) == urlsplit(self.public_url).hostname


def _name_of(host: str) -> str:
    return re.sub(r":\d+$", "", host).lower().strip("[]")


def _is_loopback(name: str) -> bool:
    try:
        return name == "localhost" or ip_address(name).is_loopback
    except ValueError:
        return False

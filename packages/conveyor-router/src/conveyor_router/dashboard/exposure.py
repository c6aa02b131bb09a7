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
    """How the dashboard is exposed.

    Attributes:
        loopback_only: Whether it listens only on loopback.
        public_url: Its normalized URL behind a reverse proxy, if any.
        proxy_authenticates: Whether that proxy admits only users who should have full access.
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
        """Why an anonymous user cannot run actions or see records, or "" if the user can.

        A local proxy is indistinguishable from a local browser, so the same rule applies to both.
        """
        if self.public_url and not self.proxy_authenticates:
            return (
                "the dashboard is read-only behind a proxy: secure the cluster, or set"
                " dashboard.proxy_authenticates if the proxy requires a login"
            )
        if self.public_url or self.loopback_only:
            return ""
        return (
            "without certificates, actions and records are available only if the dashboard "
            "listens on loopback"
        )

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
            return False  # The public host name with a different scheme or port.
        return site != "" and site == host.lower()

    def _is_public(self, host: str) -> bool:
        """Return whether `host` is the public host, ignoring the port, which proxies often omit."""
        return _name_of(host) == urlsplit(self.public_url).hostname


def _name_of(host: str) -> str:
    return re.sub(r":\d+$", "", host).lower().strip("[]")


def _is_loopback(name: str) -> bool:
    try:
        return name == "localhost" or ip_address(name).is_loopback
    except ValueError:
        return False

"""The reverse proxy of docs/dashboard.md, on loopback."""

from __future__ import annotations

import re
import time
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path

from conveyor_cli.processes import free_ports
from conveyor_grpc.identity.authority import Authority
from conveyor_grpc.identity.principals import Principal, Role
from harness.secured_router import credentials_of
from harness.servers.nginx import nginx
from harness.typed_pages import ROOT

HOST = "ops.localhost"
"""Browsers resolve it to loopback; to the dashboard it is a foreign name like any other."""
USER, PASSWORD = "ann", "for-the-proxy"


class DashboardProxy:
    """The addresses and settings of a dashboard behind nginx.

    Attributes:
        port: Of nginx.
        origin: Of the pages.
        url: Of the dashboard.
        settings: The router's variables.
    """

    def __init__(self, directory: Path) -> None:
        self.port, upstream = free_ports(2)
        self.origin = f"https://{HOST}:{self.port}"
        self.url = f"{self.origin}/conveyor/"
        self._directory = directory
        self._page = (ROOT / "docs" / "dashboard.md").read_text()
        for documented, own in (
            ("127.0.0.1:8080", f"127.0.0.1:{upstream}"),
            ("https://ops.example.com", self.origin),
            ("ops.example.com", HOST),
            ("listen 443", f"listen 127.0.0.1:{self.port}"),
            ("/etc/nginx/", ""),
        ):
            self._page = self._page.replace(documented, own)
        self.settings = dict(re.findall(r"^export (CONVEYOR_\w+)=(\S+)", self._page, re.MULTILINE))

    @contextmanager
    def running(self, changes: Mapping[str, str] | None = None) -> Iterator[None]:
        """Run nginx with the documented `server` block, after replacing some of its text."""
        (server,) = re.findall(r"```nginx\n(.*?)```", self._page, re.DOTALL)
        for old, new in (changes or {}).items():
            assert old in server
            server = server.replace(old, new)
        authority, subject = Authority.create(time.time()), Principal(Role.ROUTER, "1")
        issued = credentials_of(self._directory / "proxy", authority, subject).files
        files = {
            "ops.pem": issued.certificate.read_bytes(),
            "ops-key.pem": issued.key.read_bytes(),
            "htpasswd": f"{USER}:{{PLAIN}}{PASSWORD}\n".encode(),
        }
        with nginx(server, self.port, files):
            yield

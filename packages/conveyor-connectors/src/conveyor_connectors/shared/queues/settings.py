"""The settings that the connectors for message queues share."""

from __future__ import annotations

import ssl
import tempfile
from collections.abc import Mapping
from datetime import datetime
from typing import Annotated, Literal, NamedTuple, Self
from urllib.parse import unquote, urlsplit

from pydantic import AfterValidator, model_validator

from conveyor_connectors.connector import Settings
from conveyor_connectors.fields import Flag, Mark, Secret
from conveyor_sdk.errors import Busy

Format = Literal["json", "raw"]


class Address(NamedTuple):
    """The parts of a server's URL. `path` is unquoted, and lacks the leading slash."""

    scheme: str
    host: str
    port: int
    path: str

    def __str__(self) -> str:
        return f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"


def parse_url(url: str, ports: Mapping[str, int]) -> Address:
    """Parse a URL, given the default port of each allowed scheme.

    Raises:
        ValueError: The URL is invalid, or has credentials or options. The message omits the URL.
    """
    if "@" in url:
        raise ValueError("remove the credentials from the URL, and set username and password")
    expected = "expected " + " or ".join(f"{scheme}://HOST:PORT" for scheme in ports)
    try:
        parts = urlsplit(url.strip())
        port = parts.port
    except ValueError:
        raise ValueError(expected) from None
    if parts.scheme not in ports or not parts.hostname or port == 0:
        raise ValueError(expected)
    if parts.query or parts.fragment:
        raise ValueError(f"{expected}, without options")
    path = unquote(parts.path[1:])
    return Address(parts.scheme, parts.hostname, port or ports[parts.scheme], path)


def parsed_start(text: str) -> str | datetime:
    """Return `earliest`, `latest` or a time, or raise `ValueError`."""
    if text in ("earliest", "latest"):
        return text
    try:
        if (moment := datetime.fromisoformat(text)).tzinfo is not None:
            return moment
    except ValueError:
        pass
    raise ValueError("expected earliest, latest, or a time with a zone like 2026-01-31T12:00:00Z")


def _check_start(text: str) -> str:
    parsed_start(text)
    return text


Start = Annotated[str, AfterValidator(_check_start)]


class TlsSettings(Settings):
    """How to encrypt the connection to a broker."""

    tls: Flag | None = None
    """Whether to use TLS. Defaults to true if `ca` or `certificate` is given."""
    ca: Annotated[str | None, Mark.ADVANCED] = None
    """Certificates in PEM format to trust instead of the system's, such as `${file:ca.pem}`."""
    certificate: Annotated[str | None, Mark.ADVANCED] = None
    """The client's certificate in PEM format, for mutual TLS."""
    private_key: Annotated[Secret | None, Mark.ADVANCED] = None
    """The unencrypted key of `certificate`, in PEM format."""

    @model_validator(mode="after")
    def _check_tls(self) -> Self:
        if (self.certificate is None) != (self.private_key is None):
            raise ValueError("give certificate and privateKey together")
        if self.tls is False and (self.ca, self.certificate) != (None, None):
            raise ValueError("ca and certificate need tls: true")
        return self

    @property
    def uses_tls(self) -> bool:
        """Whether these settings ask for TLS."""
        return self.tls or (self.ca, self.certificate) != (None, None)

    def tls_context(self, *, required: bool = False) -> ssl.SSLContext | None:
        """Return a context that verifies the server and its name, or None for plaintext. It blocks.

        Args:
            required: Whether the URL's scheme asks for TLS, which overrides `tls`.

        Raises:
            Busy: A certificate or the key is invalid.
        """
        if not (required or self.uses_tls):
            return None
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        try:
            if self.ca is None:
                context.load_default_certs()
            else:
                context.load_verify_locations(cadata=self.ca)
        except (ssl.SSLError, ValueError, TypeError):
            raise Busy("ca has no certificate in PEM format; use ${file:ca.pem}") from None
        if self.private_key is not None:
            with tempfile.NamedTemporaryFile("w") as file:  # `ssl` loads keys only from files.
                file.write(f"{self.private_key.get_secret_value()}\n{self.certificate}\n")
                file.flush()
                try:
                    context.load_cert_chain(file.name, password="")
                except ssl.SSLError:
                    raise Busy(
                        "cannot load certificate and privateKey; both must be in PEM format, and "
                        "the key must be unencrypted and belong to the certificate"
                    ) from None
        return context

"""The URL of a PostgreSQL database."""

from __future__ import annotations

from typing import Annotated

from pydantic import AfterValidator

from conveyor_connectors.shared.sql.settings import SSL_MODES, Address, parse_address

_OPTIONS = {
    "sslmode": SSL_MODES,
    "channel_binding": ("disable", "prefer", "require"),
    "application_name": (),
}


def postgres_address(url: str) -> Address:
    """Parse a PostgreSQL URL, or raise `ValueError`."""
    return parse_address(url, ("postgresql", "postgres"), 5432, _OPTIONS)


PostgresUrl = Annotated[str, AfterValidator(lambda url: postgres_address(url) and url)]

"""The URL of a MySQL or MariaDB database."""

from __future__ import annotations

from typing import Annotated

from pydantic import AfterValidator

from conveyor_connectors.shared.sql.settings import SSL_MODES, Address, parse_address


def mysql_address(url: str) -> Address:
    """Parse a MySQL URL, or raise `ValueError`."""
    return parse_address(url, ("mysql", "mariadb"), 3306, {"sslmode": SSL_MODES})


MysqlUrl = Annotated[str, AfterValidator(lambda url: mysql_address(url) and url)]

"""The address at which a reverse proxy serves the dashboard."""

import re
from typing import Annotated

from pydantic import AfterValidator, AnyHttpUrl, Field, ValidationError
from pydantic_core import PydanticCustomError

_PATH = re.compile(r"(/[A-Za-z0-9._~-]+)*/?")
_OWN_PATHS = ("static", "events")


def _normalized(text: str) -> str:
    """Return the URL as browsers send it in `Origin`, with a path that ends in a slash."""
    try:
        url = AnyHttpUrl(text)
    except ValidationError:
        url = None
    if (
        url is None
        or any(part is not None for part in (url.username, url.password, url.query, url.fragment))
        or "*" in (url.host or "")
        or not _PATH.fullmatch(url.path or "")
    ):
        raise PydanticCustomError(
            "public_url",
            "must be like https://ops.example.com/conveyor/: a scheme, one host and an optional"
            " path, without a user, query or fragment",
        )
    if (url.path or "/").split("/")[1] in _OWN_PATHS:
        raise PydanticCustomError(
            "public_url", "the path cannot begin with /static or /events, which the dashboard uses"
        )
    return f"{str(url).rstrip('/')}/"


PublicUrl = Annotated[str, Field(max_length=2_048), AfterValidator(_normalized)]

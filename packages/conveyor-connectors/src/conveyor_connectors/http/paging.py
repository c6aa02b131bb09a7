"""How an API divides its results into pages, and how to request only new results."""

from __future__ import annotations

from datetime import UTC, datetime
from decimal import Decimal, InvalidOperation
from typing import Annotated, Literal, Self

from pydantic import Field, model_validator

from conveyor_connectors.connector import Settings
from conveyor_connectors.fields import Count, Flag, Mark


class Paging(Settings):
    """How to request the next page."""

    type: Literal["link", "token", "offset", "page"]
    """`link` follows the URL in `next`, or else the `Link` header. `token` sends the value of
    `next` in `parameter`. `offset` and `page` count up in `parameter` until a page is empty.
    """
    next: str | None = None
    """The field of the response with the next URL or token, such as `meta.next`. Paging ends when
    it is null, empty or missing.
    """
    parameter: str | None = None
    """The query parameter for the token, offset or page number. Defaults to the value of `type`."""
    first: Annotated[Count, Field(ge=0)] | None = None
    """The first offset or page number. Defaults to 0 for `offset` and 1 for `page`."""

    @model_validator(mode="after")
    def _check_next(self) -> Self:
        if self.type == "token" and self.next is None:
            raise ValueError("paging by token needs next, the field that holds the token")
        if self.type in ("offset", "page") and self.next is not None:
            raise ValueError(f"next does not apply to paging by {self.type}")
        return self

    @property
    def first_page(self) -> str | None:
        """The value of the parameter in the first request, if it has one."""
        if self.type in ("link", "token"):
            return None
        return str(int(self.type == "page") if self.first is None else self.first)


class Cursor(Settings):
    """Requests only the records that are new since the previous poll."""

    field: Annotated[str, Mark.ORIGIN]
    """The field that grows with each new or changed record: a number, a time or a string."""
    parameter: str
    """The query parameter that receives the greatest value so far, such as `updated_since`."""
    start: str | None = None
    """The value for the first request. If unset, that request omits the parameter."""
    sorted: Flag = False
    """Whether the API returns records in ascending order of `field`. The cursor then advances with
    each page instead of after the last one. Unless the values are unique, this needs a `parameter`
    that includes records with an equal value.
    """


def cursor_order(text: str) -> tuple[int, Decimal | datetime | str]:
    """Return a sort key under which `10` follows `9`, and times compare across offsets."""
    try:
        if (number := Decimal(text)).is_finite():
            return 0, number
    except InvalidOperation:
        pass
    try:
        time = datetime.fromisoformat(text)
    except ValueError:
        return 2, text
    return 1, time.replace(tzinfo=time.tzinfo or UTC)

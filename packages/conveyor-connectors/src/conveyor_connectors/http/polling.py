"""Reads an API page by page.

A page can change between requests, so a position never points into one: every record but the last
has the position of its own page, and a restart repeats that page.
"""

from __future__ import annotations

import asyncio
import hashlib
from collections import Counter
from collections.abc import AsyncIterator, Iterator
from typing import Any, NamedTuple

import msgspec
from yarl import URL

from conveyor_connectors.http.paging import cursor_order
from conveyor_connectors.http.settings import SourceSettings
from conveyor_connectors.shared.http import bodies
from conveyor_connectors.shared.http.client import Client, Response, joined, shown
from conveyor_sdk import Advance, Busy, CodecError, Reject, Unreadable
from conveyor_sdk.process.redaction import redacted

FORMAT = 1
POSITION_BYTES = 1000
_EXPIRED = frozenset({400, 404, 410})


class Position(NamedTuple):
    """Where polling resumes.

    Attributes:
        since: The cursor value that the current poll requests.
        greatest: The greatest cursor value that the current poll has seen.
        page: The URL, token or number of the next page, or None for the first.
    """

    since: str | None = None
    greatest: str | None = None
    page: str | None = None


class Poller:
    """Polls for one open partition."""

    def __init__(self, config: SourceSettings, client: Client) -> None:
        self._config, self._client = config, client
        self._emitted: Counter[tuple[str | None, bytes]] = Counter()
        """By cursor value and digest, the emitted records that the next poll may return again."""
        self._seen: Counter[tuple[str | None, bytes]] = Counter()
        """The same for the current poll, which may contain identical records."""

    async def read(self, resume: Any) -> AsyncIterator[object]:
        """Yield records with their positions, for one poll or for ever."""
        position = self.first_position() if resume is None else _decoded(resume)
        paging = self._config.paging
        counts = paging is not None and paging.first_page is not None
        while True:
            digests: set[bytes] = set()
            self._seen.clear()
            # A number does not expire. Restarting for it would repeat the earlier pages endlessly.
            is_resumed, is_done = position.page is not None and not counts, False
            while not is_done:
                response = await self._client.request("GET", self.url_of(position))
                if is_resumed and response.status in _EXPIRED:
                    position, is_resumed = self._restart(position), False
                    continue
                items, page = self.parsed(response, position)
                if not items and page == position.page:
                    page = None  # Some APIs end with an empty page that refers to itself.
                self._check_progress(digests, position, page, items)
                following, is_resumed, is_done = self._after(position, items, page), False, not page
                for event in self._events(items, position, following):
                    yield event
                position = following
            if self._config.interval_ms is None:
                return
            await asyncio.sleep(self._config.interval_ms / 1000)

    def first_position(self) -> Position:
        """Return the position of a source that has read nothing."""
        return Position(self._config.cursor.start if self._config.cursor else None)

    def url_of(self, position: Position) -> URL:
        """Return the URL of a position's page."""
        paging, cursor = self._config.paging, self._config.cursor
        if paging is not None and paging.type == "link" and position.page is not None:
            return URL(position.page, encoded=True)
        query = dict(self._config.parameters)
        if cursor is not None and position.since is not None:
            query[cursor.parameter] = position.since
        if paging is not None and (page := position.page or paging.first_page) is not None:
            query[paging.parameter or paging.type] = page
        return self._client.url.update_query(query)

    def parsed(self, response: Response, position: Position) -> tuple[list[bytes], str | None]:
        """Return the records of a response, and the next page if there is one.

        Raises:
            Busy: The response is an error, or does not have the configured form.
        """
        if not 200 <= response.status < 300:
            advice = "; check auth" if response.status in (401, 403) else ""
            raise Busy(response.summary + advice, after=response.retry_after)
        if response.status == 204:
            return [], None
        try:
            document = bodies.compact(response.body)
            items = bodies.items(document, self._config.records)
        except CodecError as error:
            raise Busy(f"cannot read the response of {shown(response.url)}: {error}") from None
        paging = self._config.paging
        if paging is None:
            return items, None
        if paging.first_page is not None:
            step = len(items) if paging.type == "offset" else 1
            return items, str(int(position.page or paging.first_page) + step) if items else None
        if paging.next is None:
            return items, None if response.next_link is None else str(response.next_link)
        page = bodies.scalar(document, paging.next)
        if page in (None, "", "false"):
            return items, None
        return items, str(joined(response.url, page)) if paging.type == "link" else page

    def _check_progress(
        self, digests: set[bytes], position: Position, page: str | None, items: list[bytes]
    ) -> None:
        """Stop a poll that would never end: links form a loop, or the API ignores the parameter."""
        paging = self._config.paging
        if paging is None or page is None:
            return
        counts = paging.first_page is not None
        digest = _digest(b"".join(items) if counts else page.encode())
        if digest in digests:
            what = "the same records for another page" if counts else "a next page a second time"
            raise Busy(
                f"{shown(self.url_of(position))} returned {what}; check the settings under paging",
                after=60,
            )
        digests.add(digest)

    def _after(self, position: Position, items: list[bytes], page: str | None) -> Position:
        cursor, greatest = self._config.cursor, position.greatest
        if cursor is not None and items:
            values = [one for item in items if (one := bodies.scalar(item, cursor.field))]
            if not values:
                raise Busy(f"no record of the page has the field {cursor.field!r}; check cursor")
            kinds = {cursor_order(value)[0] for value in values}
            earlier = [o for o in (greatest, position.since) if o and cursor_order(o)[0] in kinds]
            greatest = max([*earlier, *values], key=cursor_order)
        if page is None:
            return Position(greatest or position.since)
        return Position(position.since, greatest, page)

    def _events(self, items: list[bytes], start: Position, end: Position) -> Iterator[object]:
        fresh = [item for item in items if self._is_new(item, start)]
        if not fresh and end != start:
            yield Advance(self._encoded(end))
        before = self._encoded(start)
        for count, item in enumerate(fresh, 1):
            position = self._encoded(end) if count == len(fresh) else before
            try:
                yield bodies.record_of(item, self._config.key, self._config.event_time), position
            except CodecError as error:
                yield Unreadable(item, f"{shown(self._client.url)}: {error}"), position
        kept = {start.since, end.since, end.greatest, None}
        self._emitted = Counter({one: n for one, n in self._emitted.items() if one[0] in kept})
        self._seen = Counter({one: n for one, n in self._seen.items() if one[0] in kept})

    def _is_new(self, item: bytes, start: Position) -> bool:
        """Filter what earlier polls emitted. A record at the cursor value itself may be new."""
        if self._config.cursor is None:
            return True
        value = bodies.scalar(item, self._config.cursor.field) or None
        if value and start.since:
            own, since = cursor_order(value), cursor_order(start.since)
            if own[0] == since[0] and own < since:  # `start` may be of another kind, as `-7d` is.
                return False
        record = value, _digest(item)
        self._seen[record] += 1
        is_new = self._seen[record] > self._emitted[record]
        self._emitted[record] += is_new
        return is_new

    def _restart(self, position: Position) -> Position:
        """Return the latest safe position that needs no page."""
        is_sorted = self._config.cursor is not None and self._config.cursor.sorted
        return Position((position.greatest if is_sorted else None) or position.since)

    def _encoded(self, position: Position) -> list[object]:
        is_sorted = self._config.cursor is not None and self._config.cursor.sorted
        # A link may repeat an API key, which must not be stored in the routers.
        has_secret = position.page is not None and redacted(position.page) != position.page
        if is_sorted or has_secret or len(msgspec.json.encode(position)) > POSITION_BYTES:
            position = self._restart(position)
        return [FORMAT, *position]


def _decoded(resume: Any) -> Position:
    if not (isinstance(resume, list | tuple) and len(resume) == 4 and resume[0] == FORMAT):
        raise Reject(f"the position {resume!r:.100} is not one of this source; use `conveyor seek`")
    return Position(*resume[1:])


def _digest(data: bytes) -> bytes:
    return hashlib.blake2b(data, digest_size=16).digest()

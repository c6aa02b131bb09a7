"""What the author of a connector supplies: its config, and an independent client of its system."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence
from contextlib import contextmanager
from typing import Any, ClassVar

from conveyor_connectors.connector import Connector
from conveyor_connectors.testing.place import Place

Row = dict[str, Any]
"""A row of a scenario. It has an integer `id` and a string `name`."""


class Case:
    """A connector with one config.

    Attributes:
        connector: The connector.
        promises: What selects the scenarios. It must equal what the stage describes
            (`stable_offsets`, `bounded`, `push`, `transactional`, `idempotent`, `needs_order`) and
            what the config has (`secrets`, `addresses`, local `paths`).
        cannot_store: Which of NUL, None and the empty string the system itself cannot represent.
        timeout: How many seconds a scenario waits for anything.
    """

    connector: ClassVar[type[Connector]]
    promises: ClassVar[Collection[str]] = ()
    cannot_store: ClassVar[Collection[str | None]] = ()
    timeout: ClassVar[float] = 45.0

    def create(self, place: Place) -> dict[str, Any]:
        """Prepare an empty input or destination, and return the stage's config for it.

        Give secrets in plain text, and connect to servers through `place.relay`.
        """
        raise NotImplementedError(f"{type(self).__name__} must define create(self, place)")

    def commands(self) -> dict[str, str]:
        """Return the policy's `commands`, for a connector that runs programs."""
        return {}

    @contextmanager
    def interrupt(self, place: Place, *, silently: bool = False) -> Iterator[None]:
        """Make the server unavailable inside the block. Override it if a relay cannot do that.

        Args:
            place: The input or destination.
            silently: The server should accept connections and never respond.
        """
        assert place.relays, "connect through place.relay(host, port), or override interrupt"
        for relay in place.relays:
            relay.switch("silent" if silently else "reset")
        try:
            yield
        finally:
            for relay in place.relays:
                relay.switch("forward")


class SourceCase(Case):
    """A source that the sidecar reads."""

    def seed(self, place: Place, rows: Sequence[Row]) -> None:
        """Add rows to the input. A source without paths and addresses does not need this."""
        raise NotImplementedError(f"{type(self).__name__} must define seed(self, place, rows)")

    def seed_unreadable(self, place: Place) -> None:
        """Add one item that must become a dead letter. Define it if the input can hold one."""
        raise NotImplementedError

    def add_partition(self, place: Place) -> None:
        """Add a partition that `seed` then uses, too. Define it if the input can gain one."""
        raise NotImplementedError

    def expire(self, place: Place) -> None:
        """Delete all rows, as retention would. Define it if a position can cease to exist."""
        raise NotImplementedError

    def acknowledged(self, place: Place) -> int:
        """Return how many rows the system counts as consumed. Define it if the system does."""
        raise NotImplementedError


class PushCase(Case):
    """A push source."""

    def send(self, place: Place, rows: Sequence[Row]) -> bool:
        """Send rows as a client would, and return whether the source confirmed them.

        Raises:
            OSError: The source is not listening yet.
        """
        raise NotImplementedError(f"{type(self).__name__} must define send(self, place, rows)")


class SinkCase(Case):
    """A sink."""

    def headers(self, offset: int) -> dict[str, str]:
        """Return the headers of the record at an offset, for a sink that requires some."""
        return {}

    def read(self, place: Place) -> Sequence[Row | bytes]:
        """Return all rows of the destination with all their columns, or none if it does not exist.

        Return a message that is not JSON as bytes.
        """
        raise NotImplementedError(f"{type(self).__name__} must define read(self, place)")


class TransformCase(Case):
    """A transform."""

    def expected(self, rows: Sequence[Row]) -> Sequence[Any]:
        """Return the values that the transform must emit for these rows, in order.

        A row's key is its `id`, and its event time is `id` seconds after 2025-01-01T00:00:00Z.
        """
        raise NotImplementedError(f"{type(self).__name__} must define expected(self, rows)")

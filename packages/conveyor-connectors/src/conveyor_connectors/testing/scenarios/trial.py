"""`Trial`, the surroundings of one run of a scenario."""

from __future__ import annotations

import itertools
from collections.abc import Callable, Mapping
from contextlib import ExitStack
from pathlib import Path
from typing import Any, Self, TypeVar

from conveyor_connectors.policy import Policy
from conveyor_connectors.testing.background import wait_until
from conveyor_connectors.testing.cases import Case, Row, SinkCase
from conveyor_connectors.testing.place import Place
from conveyor_connectors.testing.results import Waiting
from conveyor_connectors.testing.running_stage import RunningStage
from conveyor_connectors.testing.sidecar import Sidecar

T = TypeVar("T")

_AWKWARD_NAMES = (
    "ünïcödé ✓ 😀",
    "a,b;\"c\" 'd' \\",
    "two\nlines\r\n\tand a tab",
    "  padded  ",
    "007",
    "null",
    "'); DROP TABLE orders; --",
    "../../elsewhere",
    "",
    None,
    "nul\0byte",
)


class Trial:
    """A context manager with a sidecar and a place. It stops the stages before it resets places.

    Attributes:
        case: The author's test class, which each scenario knows the kind of.
        directory: The scenario's directory. The policy allows only one of its subdirectories.
        sidecar: Runs the stages.
        place: The input or destination.
    """

    def __init__(self, case: Case, directory: Path) -> None:
        self.case: Any = case
        self.directory = directory
        self._allowed = directory / "allowed"
        self._allowed.mkdir()
        self._ids = itertools.count(1)

    def __enter__(self) -> Self:
        with ExitStack() as stack:
            self._resources = stack.enter_context(ExitStack())
            state = self.directory / "state"
            sidecar = Sidecar(self._allowed, state=state, timeout=self.case.timeout)
            sidecar.commands = self.case.commands()
            self.sidecar = stack.enter_context(sidecar)
            self.place = self.new_place()
            self._stack = stack.pop_all()
        return self

    def __exit__(self, *error: object) -> None:
        self._stack.close()

    def new_place(self) -> Place:
        """Create an empty input or destination."""
        place = Place(self._allowed, self.sidecar.stdout, self._resources, self.case.timeout)
        place.config = self.case.create(place)
        return place

    def start(
        self,
        place: Place | None = None,
        config: Mapping[str, Any] | None = None,
        *,
        process: bool = False,
        policy: Policy | None = None,
    ) -> RunningStage:
        """Start the stage of a place, with the state that it had before."""
        place = place or self.place
        config = place.config if config is None else config
        stage = self.sidecar.start(
            self.case.connector, config, name=place.stage, process=process, policy=policy
        )
        if isinstance(self.case, SinkCase):
            stage.headers = self.case.headers
        return stage

    def promises(self, promise: str) -> bool:
        """Return whether the test class declares a promise."""
        return promise in self.case.promises

    def rows(self, count: int) -> list[Row]:
        """Return rows with IDs above all earlier ones."""
        return [{"id": n, "name": f"row {n}"} for n in itertools.islice(self._ids, count)]

    def awkward_rows(self) -> list[Row]:
        """Return rows with strings that connectors often damage."""
        excluded = self.case.cannot_store
        names = [n for n in _AWKWARD_NAMES if ("\0" if n and "\0" in n else n) not in excluded]
        return self.rows(1) + [{"id": next(self._ids), "name": name} for name in names]

    def patiently(self, attempt: Callable[[], T]) -> T:
        """Repeat an attempt for as long as the stage is waiting, as a sidecar does."""
        reasons = [""]

        def once() -> list[T]:
            try:
                return [attempt()]
            except Waiting as waiting:
                reasons[0] = str(waiting)
                return []

        try:
            return wait_until(once, "the stage to recover", self.case.timeout)[0]
        except AssertionError as error:
            if reasons[0]:
                error.add_note(f"The stage's last reason for waiting: {reasons[0]}")
            raise

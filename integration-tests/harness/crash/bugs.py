"""Handlers that reject some records until they are fixed, for the dead-letter cases.

One bug disappears when the fault is injected, so a replay processes records that already have a
dead letter. Another appears at that point, so records fail that may already have had their effect.
"""

from __future__ import annotations

import functools
import shutil
import tempfile
from collections.abc import Callable
from pathlib import Path
from typing import Any

from conveyor_sdk import Partial, Reject
from conveyor_sidecar.dead_letters.dead_letter import read_numbered, segments
from conveyor_sidecar.dead_letters.marks import Marks
from harness.crash import roles
from harness.crash.account import number_of
from harness.crash.failpoints import Failpoint

FIXED = "fixed"
"""A file beside a failpoint's mark. Once it exists, no record is rejected."""
_REJECTED = {
    # A transform handles a batch with a bad record one by one, which is slow; so it has few.
    "transform": (range(4_907, 5_300, 100), range(4_957, 5_300, 100)),
    "sink": (range(131, 10_000, 250), range(181, 10_000, 250)),
}
"""The numbers of the records rejected before and after the fault, which occurs near 5,000."""


def run_with_bugs(target: Callable[..., None], *arguments: Any) -> None:
    """Run a transform or a sink of `roles` with these bugs; its last argument is the failpoint."""
    failpoint: Failpoint = arguments[-1]

    def rejected(kind: str, batch: list[bytes]) -> dict[int, Reject]:
        if failpoint.mark.with_name(FIXED).exists():
            return {}
        numbers = _REJECTED[kind][failpoint.harmed() is not None]
        bad = [place for place, one in enumerate(batch) if number_of(one) in numbers]
        return dict.fromkeys(bad, Reject("a bug"))

    def transform(handler: Any, batch: list[bytes], **given: Any) -> Any:
        bad = rejected("transform", batch)
        return [bad.get(*one) for one in enumerate(batch)] if bad else handler(batch, **given)

    def sink(handler: Any, batch: list[bytes], **given: Any) -> None:
        bad = rejected("sink", batch)
        handler([one for place, one in enumerate(batch) if place not in bad], **given)
        if bad:
            raise Partial(bad)

    roles.transform = _around(roles.transform, transform)
    roles.sink = _around(roles.sink, sink)
    target(*arguments)


def count_dead_letters(data_directory: Path) -> int:
    """Count a sidecar's letters on its disk, so that it need not be registered yet."""
    count = 0
    for directory in data_directory.glob("dead-letters/*/"):
        numbers = {number for number, _ in read_numbered(segments(directory))}
        with tempfile.TemporaryDirectory() as scratch:  # opening the marks may repair them
            for file in directory.glob("marks"):
                shutil.copy(file, scratch)
            count += len(numbers - Marks(Path(scratch, "marks"), 0).gone)
    return count


def _around(declare: Any, wrapper: Callable[..., Any]) -> Any:
    """Return a decorator like `declare` that has each handler called through `wrapper`."""

    def decorate(options: dict[str, Any], handler: Any) -> Any:
        @functools.wraps(handler)
        def wrapped(batch: list[bytes], **given: Any) -> Any:
            return wrapper(handler, batch, **given)

        return declare(**options)(wrapped)

    return lambda **options: functools.partial(decorate, options)

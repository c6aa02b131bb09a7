"""Which cases there are.

At least once, and exactly once into SQLite and into PostgreSQL, every step has every harm. What
differs for the other targets is the sink: its steps have every harm, and each other step has one.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import product
from typing import NamedTuple

from harness.crash.failpoints import MOMENTS, PROCESS_HARMS
from harness.crash.steps import STEPS, Step

TARGETS = ("counters", "table", "postgresql", "file", "lake", "topic", "two-phase", "objects")
_IN_FULL = ("counters", "table", "postgresql")
_ONLY_INTO = {
    "seal": ("table", "postgresql"),
    **dict.fromkeys(("prepare", "decide", "publish"), ("two-phase",)),
}
_ON_A_DISK = {"transform": ("table",), "sink": ("table", "file", "two-phase", "objects")}
"""By actor: the targets with which it is Conveyor's code that has a disk keep what is committed."""


class Case(NamedTuple):
    """A harm before or after a step of a pipeline into one of `TARGETS`, perhaps with a flaw."""

    step: Step
    moment: str
    harm: str
    target: str
    flaw: str = ""

    @property
    def name(self) -> str:
        """What it is called on the command line, and its pipeline."""
        into = self.target if self.exactly_once else ""
        return "-".join(filter(None, (self.step.name, self.moment, self.harm, into, self.flaw)))

    @property
    def exactly_once(self) -> bool:
        """What the pipeline promises; else at least once."""
        return self.target != "counters"


def _cases(target: str) -> Iterator[Case]:
    harms = list(product(MOMENTS, PROCESS_HARMS))
    for place, step in enumerate(STEPS, TARGETS.index(target)):
        if target not in _ONLY_INTO.get(step.name, TARGETS):
            continue
        if target == "counters" and step.actor in ("middle", "transform"):
            continue
        if target in _IN_FULL or step.actor == "sink" or step.name == "call":
            yield from (Case(step, moment, harm, target) for moment, harm in harms)
            if step.message:
                yield Case(step, "before", step.message, target)
            if target in _ON_A_DISK.get(step.actor, ()):
                yield from (Case(step, moment, "power", target) for moment in MOMENTS)
        elif step.actor != "router":
            yield Case(step, *harms[place % len(harms)], target)


CASES = [case for target in TARGETS for case in _cases(target)]
NAMED = {case.name: case for case in CASES}
QUICK = [
    NAMED[name]
    for name in (
        "propose-before-pause",
        "commit-before-kill",
        "reply-after-cut",
        "keep-after-kill-table",
        "count-after-pause-table",
        "hear-after-cut-table",
        "ask-before-twice-table",
        "seal-after-power-table",
        "learn-before-kill-postgresql",
        "write-after-pause-postgresql",
        "call-after-cut-postgresql",
        "give-before-lose-postgresql",
        "take-before-kill-file",
        "number-after-pause-file",
        "send-after-cut-file",
        "pass-before-kill-lake",
        "admit-before-pause-lake",
        "tell-after-cut-lake",
        "answer-before-kill-topic",
        "done-after-pause-topic",
        "emit-after-cut-topic",
        "decide-after-kill-two-phase",
        "prepare-after-pause-two-phase",
        "publish-before-cut-two-phase",
        "write-after-kill-objects",
        "write-before-pause-objects",
        "answer-before-cut-objects",
    )
]
"""Every step, every harm, and those of a process to every target."""

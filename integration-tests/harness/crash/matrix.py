"""The cases of the crash matrix.

For at-least-once delivery, SQLite and PostgreSQL, every step gets every fault. The other
destinations differ only in the sink, so the sink's steps get every fault and each other step gets
one. Further cases have dead letters that are redriven at the end (`bugs`), kill a Kafka broker
(`brokers`), or carry Arrow tables (`table_roles`).
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import product
from typing import NamedTuple

from harness.crash.brokers import VICTIMS
from harness.crash.failpoints import MOMENTS, PROCESS_HARMS
from harness.crash.steps import STEPS, Step

TARGETS = ("counters", "table", "postgresql", "file", "lake", "topic", "two-phase", "objects")
_IN_FULL = ("counters", "table", "postgresql")
_ONLY_INTO = {
    "seal": ("table", "postgresql"),
    **dict.fromkeys(("prepare", "decide", "publish"), ("two-phase",)),
}
_ON_A_DISK = {"transform": ("table",), "sink": ("table", "file", "two-phase", "objects")}
"""For each actor, the destinations whose durability depends on Conveyor's code."""


class Case(NamedTuple):
    """A fault before or after a step, with one of `TARGETS` and an optional flaw."""

    step: Step
    moment: str
    harm: str
    target: str
    flaw: str = ""
    has_dead_letters: bool = False
    broker: str = ""
    cuts: str = ""
    """Empty for records. For Arrow tables, `cuts`, or `buckets` on an edge with `order: key`."""

    @property
    def name(self) -> str:
        """The name on the command line, which is also the pipeline's name."""
        into = self.target if self.exactly_once else ""
        words = self.step.name, self.moment, self.harm, into, self.broker, self.cuts, self.flaw
        return "-".join(filter(None, (*words, "redrive" if self.has_dead_letters else "")))

    @property
    def exactly_once(self) -> bool:
        """Whether the pipeline is exactly-once rather than at-least-once."""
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


def _with_dead_letters() -> Iterator[Case]:
    """Into SQLite, a kill after and a pause before each step; elsewhere, a replay of the source."""
    for case in _cases("table"):
        if (case.moment, case.harm) in (("after", "kill"), ("before", "pause")):
            yield case._replace(has_dead_letters=True)
    (propose,) = (step for step in STEPS if step.name == "propose")
    for target in TARGETS[1:]:
        yield Case(propose, "before", "kill", target, has_dead_letters=True)


def _with_broker_kills() -> Iterator[Case]:
    """Before and after a commit; the broker alone, and together with the sink."""
    (write,) = (step for step in STEPS if step.name == "write")
    for victim, moment, harm in product(VICTIMS, MOMENTS, ("broker", "kill")):
        yield Case(write, moment, harm, "topic", broker=victim)


def _with_cuts() -> Iterator[Case]:
    """Into SQLite, each kill and pause with whole tables, and a kill with key buckets."""
    for case in _cases("table"):
        if case.step.name != "keep" and case.harm in ("kill", "pause"):  # There is no state.
            yield case._replace(cuts="cuts")
            if (case.moment, case.harm) == ("after", "kill"):
                yield case._replace(cuts="buckets")


CASES = [
    *(case for target in TARGETS for case in _cases(target)),
    *_with_dead_letters(),
    *_with_broker_kills(),
    *_with_cuts(),
]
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
        "propose-before-kill-table-redrive",
        "hear-before-kill-table-cuts",
        "emit-after-kill-table-buckets",
    )
]
"""A subset that covers every step, every fault, and each process fault on every destination."""
KAFKA = [case for case in CASES if case.target == "topic"]
KAFKA_QUICK = [
    NAMED[name]
    for name in (
        "write-before-kill-topic",
        "write-after-kill-topic",
        "write-before-pause-topic",
        "write-before-broker-topic-only",
        "write-after-kill-topic-leader",
        "write-before-broker-topic-coordinator",
    )
]

"""Decides which scenarios apply to a connector.

pytest needs the list before any server runs, so the selection uses the promises that the test class
declares. One scenario verifies them against the running stage.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import dataclass

from conveyor_connectors.fields import Mark
from conveyor_connectors.testing.cases import Case, SourceCase
from conveyor_connectors.testing.configs import Config
from conveyor_connectors.testing.scenarios.trial import Trial
from conveyor_sdk.wire import info_pb2

Run = Callable[[Trial], None]
_DESCRIBED = ("stable_offsets", "bounded", "push", "transactional", "idempotent", "needs_order")


@dataclass(frozen=True, slots=True)
class Scenario:
    """One test of the kit.

    Attributes:
        run: Raises `AssertionError` if the connector fails.
        needs: The facts that must all hold; see `selected`.
        is_slow: Whether it starts a process or waits for a timeout.
    """

    run: Run
    needs: frozenset[str]
    is_slow: bool

    @property
    def name(self) -> str:
        """The test's ID."""
        return self.run.__name__


class Scenarios(list[Scenario]):
    """The scenarios of one module."""

    def add(self, *needs: str, slow: bool = False) -> Callable[[Run], Run]:
        """Return a decorator that adds a scenario."""

        def register(run: Run) -> Run:
            self.append(Scenario(run, frozenset(needs), slow))
            return run

        return register


def selected(case: type[Case], scenarios: Iterable[Scenario]) -> list[Scenario]:
    """Return the scenarios whose needs are among the promises, or follow from them."""
    facts = set(case.promises)
    derived = {
        "system": bool(facts & {"paths", "addresses"}),
        "server": "addresses" in facts and "push" not in facts,
        "once": bool(facts & {"transactional", "idempotent"}),
        "unbounded": "bounded" not in facts,
        "opaque_positions": "stable_offsets" not in facts,
    } | {method: defines(case, method) for method in ("seed_unreadable", "add_partition", "expire")}
    facts |= {fact for fact, holds in derived.items() if holds}
    return [one for one in scenarios if one.needs <= facts]


def defines(case: type[Case], method: str) -> bool:
    """Return whether a source's test class has one of the optional methods."""
    default = getattr(SourceCase, method)
    return getattr(case, method, default) is not default


def promises_of(description: info_pb2.ServiceDescription, config: Config) -> set[str]:
    """Return what a stage really promises."""
    found = {name: getattr(description, name) for name in _DESCRIBED} | {
        "secrets": config.secrets,
        "paths": description.uses_local_paths,
        "addresses": config.values(Mark.ADDRESS) or config.object_urls,
    }
    return {name for name, holds in found.items() if holds}

"""The pytest classes that run the conformance scenarios."""

from __future__ import annotations

from pathlib import Path
from typing import ClassVar

import pytest

from conveyor_connectors.testing.cases import Case, PushCase, SinkCase, SourceCase, TransformCase
from conveyor_connectors.testing.scenarios import every_kind, pushed, sinks, sources, transforms
from conveyor_connectors.testing.scenarios.selection import Scenario, selected
from conveyor_connectors.testing.scenarios.trial import Trial

SLOW_MARKER = "conformance_slow"
"""Marks the scenarios that start a process or wait for a timeout."""


class Conformance(Case):
    """Has one test, with a parameter for each scenario that the promises select."""

    _scenarios: ClassVar[list[Scenario]]

    def __init_subclass__(cls) -> None:
        if "test_conformance" in vars(cls):
            raise TypeError(f"{cls.__name__} cannot replace test_conformance")
        if not set(cls.cannot_store) <= {"\0", None, ""}:
            raise TypeError(f'{cls.__name__}.cannot_store can list only "\\0", None and ""')

    @classmethod
    def scenarios(cls) -> list[Scenario]:
        """Return the scenarios that apply."""
        return selected(cls, [*every_kind.SCENARIOS, *cls._scenarios])

    def pytest_generate_tests(self, metafunc: pytest.Metafunc) -> None:
        """Select the scenarios."""
        if metafunc.definition.name != "test_conformance":
            return
        metafunc.config.addinivalue_line("markers", f"{SLOW_MARKER}: a slow conformance scenario")
        slow = getattr(pytest.mark, SLOW_MARKER)
        scenarios = [
            pytest.param(one, id=one.name, marks=[slow] * one.is_slow) for one in self.scenarios()
        ]
        metafunc.parametrize("scenario", scenarios)

    def test_conformance(self, scenario: Scenario, tmp_path: Path) -> None:
        """Run one scenario."""
        with Trial(self, tmp_path) as trial:
            scenario.run(trial)


class SourceConformance(SourceCase, Conformance):
    """The scenarios for a source. Set `connector` and `promises`; define `create` and `seed`."""

    _scenarios = sources.SCENARIOS


class PushConformance(PushCase, Conformance):
    """The scenarios for a push source. Define `create` and `send`."""

    _scenarios = pushed.SCENARIOS


class SinkConformance(SinkCase, Conformance):
    """The scenarios for a sink. Define `create` and `read`."""

    _scenarios = sinks.SCENARIOS


class TransformConformance(TransformCase, Conformance):
    """The scenarios for a transform. Define `create` and `expected`."""

    _scenarios = transforms.SCENARIOS

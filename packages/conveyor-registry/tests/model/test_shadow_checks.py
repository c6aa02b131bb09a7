"""A shadow that would have side effects or compare nothing is rejected with the remedy."""

import json
from typing import Any

import pytest

from conveyor_registry.core.shadows import shadow_of
from conveyor_registry.model import DocumentRefused, Pipeline
from conveyor_registry.model.shadow_checks import check_shadows


def pipeline(**changes: Any) -> Pipeline:
    stage = {"id": "t", "transform": "t", "version": "1", "shadow": {"version": "2"}, **changes}
    head = {"apiVersion": "conveyor/v1", "kind": "Pipeline", "metadata": {"name": "p"}}
    return Pipeline.parse(json.dumps({**head, "spec": {"stages": [stage]}}).encode())


@pytest.mark.parametrize(
    ("changes", "words"),
    [
        ({"transform": None, "sink": "s"}, "would write every record again; try"),
        ({"transform": "connector/map"}, "no versions"),
        ({"version": None}, "set the stage's version"),
        ({"version": "2"}, "already receives"),
        ({"canary": {"version": "2"}}, "already receives"),
        ({"shadow": {"version": "2", "config": {"a": ["b"]}}}, "expected a string"),
    ],
)
def test_conflicts(changes: dict[str, Any], words: str) -> None:
    (problem,) = check_shadows(pipeline(**changes))
    assert words in problem.message


@pytest.mark.parametrize("share", ["0%", "101%", "-1%", 10])
def test_invalid_shares(share: object) -> None:
    with pytest.raises(DocumentRefused, match="0%"):
        pipeline(shadow={"version": "2", "share": share})


def test_results_are_kept_unless_a_version_or_its_config_changes() -> None:
    def name(**changes: Any) -> str:
        return shadow_of(pipeline(**changes).stages[0], None, 1).comparison

    assert name() == name(timeout="1s", shadow={"version": "2", "share": "5%"})
    assert name() not in {name(version=""), name(config={"a": "b"}), name(shadow={"version": "3"})}

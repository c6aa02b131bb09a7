"""`loadBalancing` settings that could have no effect are rejected."""

import json

import pytest

from conveyor_registry.model import Pipeline
from conveyor_registry.model.validate import check_meaning


@pytest.mark.parametrize(
    ("stage", "order", "policy", "rejected"),
    [
        (0, "none", {"zones": ["a"], "partitionZones": {"eu-*": "b"}}, []),
        (0, "none", {"strategy": "latency", "preferOwnZone": False}, ["strategy", "preferOwnZone"]),
        (1, "none", {"strategy": "latency", "zones": ["a"]}, []),
        (1, "none", {"strategy": "consistent-hash"}, ["strategy"]),
        (1, "none", {"partitionZones": {"0": "a"}}, ["partitionZones"]),
        (1, "key", {"strategy": "consistent-hash", "zones": ["a"]}, []),
        (1, "key", {"strategy": "weighted"}, ["strategy"]),
        (1, "key", {"zones": ["a"], "preferOwnZone": True}, ["zones", "preferOwnZone"]),
    ],
)
def test_settings_must_fit_their_stage(stage, order, policy, rejected):
    stages = [{"id": "a", "source": "a"}, {"id": "b", "sink": "b"}]
    stages[stage]["loadBalancing"] = policy
    spec = {"stages": stages, "edges": [{"from": "a", "to": "b", "order": order}]}
    document = {"apiVersion": "conveyor/v1", "kind": "Pipeline", "metadata": {"name": "p"}}
    pipeline = Pipeline.parse(json.dumps({**document, "spec": spec}).encode())
    assert [problem.path[-1] for problem in check_meaning(pipeline)] == rejected

"""The chart's KEDA objects, rendered from the values in docs/autoscaling.md."""

from __future__ import annotations

import re
from pathlib import Path
from typing import Any

import helm_python
import pytest
import yaml

ROOT = Path(__file__).resolve().parents[2]
PAGE = (ROOT / "docs" / "autoscaling.md").read_text()
VALUES = yaml.safe_load(re.findall(r"```yaml\n(monitoring.*?)```", PAGE, re.DOTALL)[0])


def scaled_object(values: dict[str, Any]) -> Any:
    with helm_python.Chart.load(str(ROOT / "deploy" / "chart")) as chart:
        texts = chart.render(
            {"image": {"registry": "localhost"}} | values, name="c", namespace="etl"
        )
    return yaml.safe_load(texts["conveyor/templates/autoscaling.yaml"])


def test_a_workload_follows_the_metric_and_survives_its_absence() -> None:
    spec = scaled_object(VALUES)["spec"]
    assert spec["scaleTargetRef"] == {"kind": "StatefulSet", "name": "fraud-model"}
    assert (spec["minReplicaCount"], spec["maxReplicaCount"]) == (1, 20)
    assert spec["triggers"][0]["metadata"] == {
        "serverAddress": VALUES["autoscaling"]["prometheus"],
        "query": "max(conveyor_router_desired_replicas"
        '{conveyor="etl/c",pipeline="shop/orders",stage="score"})',
        "threshold": "1",
        "ignoreNullValues": "false",
    }


@pytest.mark.parametrize(
    ("change", "named"),
    [
        ({"monitoring": {"enabled": False}}, "monitoring.enabled"),
        ({"autoscaling": VALUES["autoscaling"] | {"prometheus": ""}}, "autoscaling.prometheus"),
        ({"autoscaling": VALUES["autoscaling"] | {"workloads": [{"name": "a"}]}}, "maxReplicas"),
    ],
)
def test_missing_values_are_named(change: dict[str, Any], named: str) -> None:
    with pytest.raises(helm_python.HelmError, match=named):
        scaled_object(VALUES | change)

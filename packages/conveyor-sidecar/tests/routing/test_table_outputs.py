"""A stage emits tables only if every outgoing edge can carry them."""

import pytest

from conveyor_grpc.wire import table_pb2
from conveyor_registry.model import Pipeline
from conveyor_sidecar.core.table import CutPlan, TableOutput
from conveyor_sidecar.routing import translate


def translated(edge, accepting, kind="transform"):
    spec = {
        "stages": [{"id": "in", "source": "in"}, {"id": "a", kind: "a"}, {"id": "b", "sink": "b"}],
        "edges": [
            {"from": "in", "to": "a", **edge},
            {"from": "in", "to": "b"},
            {"from": "a", "to": "b"},
        ],
    }
    document = Pipeline.of(
        {"apiVersion": "conveyor/v1", "kind": "Pipeline", "metadata": {"name": "p"}, "spec": spec}
    )
    table = table_pb2.SidecarTable(sidecar_id="me")
    entry = table.pipelines.add(
        pipeline=document.id, phase="Running", manifest=document.canonical(), table_stages=accepting
    )
    entry.partitions.add(stage="in", partition="0", cut_plan={"ranges": [1, 4, 6, 9], "horizon": 9})
    return translate(table).table.pipelines[document.id]


@pytest.mark.parametrize(
    ("edge", "accepting", "expected"),
    [
        ({}, "ab", TableOutput.WHOLE),
        ({}, "a", TableOutput.ROWS),
        ({}, "", TableOutput.ROWS),
        ({"order": "partition"}, "ab", TableOutput.WHOLE),
        ({"order": "key"}, "ab", TableOutput.BY_KEY),
        ({"when": 'type == "x" && headers["a"] == "b"'}, "ab", TableOutput.WHOLE),
        ({"when": 'key == "x"'}, "ab", TableOutput.ROWS),
        ({"when": "event_time > 5"}, "ab", TableOutput.ROWS),
    ],
)
def test_the_output_follows_from_the_edges_and_the_accepting_stages(edge, accepting, expected):
    assert translated(edge, list(accepting)).stages["in"].table_output is expected


def test_a_lookup_gets_rows():
    assert translated({}, ["a", "b"], "lookup").stages["in"].table_output is TableOutput.ROWS


def test_a_partition_has_its_plan():
    assert translated({}, []).partitions[0].cut_plan == CutPlan(((1, 4), (6, 9)), 9)

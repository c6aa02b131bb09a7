"""A checkpoint asks each transform about the IDs that tables have, as well as those of rows."""

import pytest

from conveyor_grpc.wire.checkpoint_pb2 import Position
from conveyor_operations.checkpoints.reached import reached
from conveyor_registry.model import Pipeline
from conveyor_sdk.carrier import Origin, from_records
from conveyor_sdk.carrier.columns import write_u32
from conveyor_sdk.carrier.outputs import derive
from conveyor_sdk.carrier.table_paths import cut_paths

AT = [Position(stage="in", partition="0", ordinal=7)]


def line(order: str) -> Pipeline:
    stages = [{"id": "in", "source": "in"}, *({"id": n, "transform": n} for n in "abc")]
    arrows = [("in", "a"), ("a", "b"), ("b", "c"), ("c", "out")]
    spec = {
        "stages": [*stages, {"id": "out", "sink": "out"}],
        "edges": [{"from": of, "to": to, "order": order} for of, to in arrows],
    }
    return Pipeline.of(
        {"apiVersion": "conveyor/v1", "kind": "Pipeline", "metadata": {"name": "p"}, "spec": spec}
    )


@pytest.mark.parametrize(
    ("order", "cut"), [("none", [1]), ("none", [9]), ("key", [9]), ("key", [4, 5])]
)
@pytest.mark.parametrize("outputs", [(5, 5), (5, 1), (1, 5), (5, 0), (0, 5)], ids=str)
def test_every_form_of_the_next_record_is_checked(order, cut, outputs):
    """`outputs` has the rows that two transforms emit; 0 is a record that is not a table."""
    pipeline = line(order)
    found = reached(pipeline, AT, table_stages=("a", "b", "c"))
    one = b"x", write_u32([1])
    frame = from_records(*one, Origin(pipeline.id, "in", "0"), [7])
    frame.paths_column = cut_paths(cut)[:8]
    assert frame.lineage() in found["a"]
    for stage, following, rows in zip("ab", "bc", outputs, strict=True):
        frame = derive(frame, *one, [0], stage, rows=write_u32([rows]), by_key=order == "key")
        assert frame.lineage() in found[following]


def test_a_pipeline_without_tables_checks_only_the_paths_of_rows():
    assert [len(ids) - 1 for ids in reached(line("key"), AT).values()][1:] == [1, 4, 16, 64]

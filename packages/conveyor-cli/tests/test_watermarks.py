"""Watermarks in the output of `status` and `why`."""

from typing import Any

import pytest
from google.protobuf.timestamp_pb2 import Timestamp

from conveyor_cli.display.cluster_view import rendered
from conveyor_cli.display.output import print_lines
from conveyor_grpc.wire import admin_pb2 as wire
from conveyor_grpc.wire.sidecar_pb2 import StageCounters, StageWatermark
from conveyor_operations.overview.cluster import ClusterView
from conveyor_operations.overview.data import structured
from conveyor_operations.overview.why import explain

ACTIVE, IDLE = 1, 2


def said(seconds: int | None, status: int = ACTIVE, **more: Any) -> StageWatermark:
    moment = None if seconds is None else Timestamp(seconds=seconds)
    return StageWatermark(event_time=moment, status=status, **more)  # type: ignore[arg-type]


def status_of(**stages: StageWatermark | None) -> wire.PipelineStatusResponse:
    return wire.PipelineStatusResponse(
        pipeline="default/p",
        summary=wire.PipelineSummary(phase="Running"),
        stages=[
            wire.StageStatus(stage=name, kind="Source", total=StageCounters(watermark=watermark))
            for name, watermark in stages.items()
        ],
    )


@pytest.mark.parametrize(
    ("stages", "line"),
    [
        (
            {"orders": said(800, holder="p3", quiet_ms=40_000), "users": said(900, holder="0")},
            "partition p3 of source orders holds the watermark at 1970-01-01T00:13:20Z, "
            "without a record for 40s",
        ),
        (
            {"orders": said(800, holder="p3"), "users": said(None, holder="0", quiet_ms=3_000)},
            "partition 0 of source users holds the watermark, which is not known yet, "
            "without a record for 3s",
        ),
        (
            {"orders": said(800, holder="p3"), "users": said(700, IDLE)},
            "partition p3 of source orders holds the watermark at 1970-01-01T00:13:20Z",
        ),
        ({"orders": said(800, IDLE), "store": said(800)}, None),
        ({"orders": None}, None),
    ],
    ids=["the last", "unknown", "idle", "nobody", "an older release"],
)
def test_why_names_the_partition_that_holds_the_watermark(stages: Any, line: str | None) -> None:
    evidence = explain(status_of(**stages)).evidence
    assert [text for text in evidence if "watermark" in text] == ([line] if line else [])


def test_status_says_how_far_each_stage_is_behind(capsys: pytest.CaptureFixture[str]) -> None:
    status = status_of(orders=said(880, holder="p3", quiet_ms=7), store=said(None))
    view = ClusterView(wire.ClusterStatusResponse(), [], [status], [], "", 1_000)
    print_lines(rendered(view))
    shown = capsys.readouterr().out
    assert "WATERMARK" in shown
    assert "2m" in shown
    orders, store = structured(view)["pipelines"][0]["stages"]
    assert orders["watermark"] == {
        "event_time": "1970-01-01T00:14:40Z",
        "status": "active",
        "holder": "p3",
        "quiet_ms": 7,
    }
    assert store["watermark"]["event_time"] is None


def test_without_watermarks_there_is_no_column(capsys: pytest.CaptureFixture[str]) -> None:
    view = ClusterView(wire.ClusterStatusResponse(), [], [status_of(orders=None)], [], "", 1_000)
    print_lines(rendered(view))
    assert "WATERMARK" not in capsys.readouterr().out
    assert structured(view)["pipelines"][0]["stages"][0]["watermark"] is None

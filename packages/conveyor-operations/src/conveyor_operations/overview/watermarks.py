"""Describe each stage's progress in event time, and the partition that holds it back."""

from conveyor_grpc.wire.admin_pb2 import PipelineStatusResponse
from conveyor_grpc.wire.sidecar_pb2 import StageCounters, StageWatermark
from conveyor_operations.overview.figures import Data, age, age_of, iso_of
from conveyor_sdk.wire.frame_pb2 import WATERMARK_STATUS_ACTIVE, WatermarkStatus


def behind(total: StageCounters, now: float) -> str | None:
    """Return how far a stage's watermark lags behind the clock, or None if it is unknown."""
    known = total.watermark.HasField("event_time")
    return age_of(total.watermark.event_time, now) if known else None


def watermark_data(total: StageCounters) -> Data | None:
    """Return a stage's watermark as plain data, or None if it reports none."""
    if not total.HasField("watermark"):
        return None
    watermark = total.watermark
    return {
        "event_time": iso_of(watermark.event_time),
        "status": WatermarkStatus.Name(watermark.status).removeprefix("WATERMARK_STATUS_").lower(),
        "holder": watermark.holder or None,
        "quiet_ms": watermark.quiet_ms,
    }


def holder(status: PipelineStatusResponse) -> str | None:
    """Describe the partition that holds back the pipeline's watermark, if there is one."""
    held = [
        (stage.total.watermark, stage.stage)
        for stage in status.stages
        if stage.total.watermark.status == WATERMARK_STATUS_ACTIVE and stage.total.watermark.holder
    ]
    if not held:
        return None
    watermark, source = min(held, key=lambda one: _event_time(one[0]))
    moment = iso_of(watermark.event_time)
    quiet = f", without a record for {age(watermark.quiet_ms / 1000)}" if watermark.quiet_ms else ""
    return (
        f"partition {watermark.holder} of source {source} holds the watermark"
        f"{f' at {moment}' if moment else ', which is not known yet'}{quiet}"
    )


def _event_time(watermark: StageWatermark) -> tuple[bool, int]:
    """Return a sort key in which an unknown watermark comes first."""
    return watermark.HasField("event_time"), watermark.event_time.ToNanoseconds()

"""The engine's options, and the interface of its injected random source."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Protocol


class RandomSource(Protocol):
    """A source of randomness such as `random.Random`. Seed it to make the engine repeatable."""

    def random(self) -> float:
        """Return a number in [0, 1)."""
        ...


@dataclass(frozen=True, slots=True)
class EngineOptions:
    """The limits and intervals of one sidecar's engine.

    Attributes:
        sidecar_id: This sidecar's ID in the routing table.
        boot_id: The ID of this process. A new one tells peers that all state was lost.
        cluster_id: The ID of the routers' cluster, if they report one.
        records_max: The limit on unacknowledged records in the process, plus acknowledged ones
            above a low mark (`buffer.max_total_records`).
        stage_records_max: The same limit for one stage instance (`buffer.max_per_stage`).
        retained_bytes_max: The limit on bytes that are retained for consumers or queued for a
            service.
        backpressure_threshold: The fraction of a limit above which new credit is halved.
        record_bytes_max: Larger records become dead letters.
        frame_records: The maximum number of records in a frame on a lane.
        frame_bytes: The maximum size of such a frame, unless it has only one record.
        lane_window_bytes_max: The maximum credit window of one lane.
        drain_window_ms: A lane's credit covers what its consumer processes in this time.
        linger_ms: How long after the previous one a partial frame or call waits for more records;
            see `EngineContext.linger_ms`.
        busy_records: With this many records in flight, a stage counts as busy and not merely slow.
        silence_ms: A lane without a confirmation for this long is asked for its state; consumers
            report every second. A lane that waits only for DONE or credit is asked after three
            times as long.
        resume_ms: How long a broken link may be resumed before its frames are rerouted.
        reconnect_min_ms: The first delay before a broken link is reopened. It doubles up to the
            maximum.
        reconnect_max_ms: The longest such delay, also for reopening a source.
        refused_lane_ms: The delay before retrying a lane that its consumer did not accept.
        commit_interval_ms: The minimum interval between position commits.
        commit_retry_ms: The delay after a commit with an unknown outcome.
        dead_letter_retry_ms: The delay after a dead letter could not be stored.
        watermark_interval_ms: The minimum interval between watermark rounds.
        watermark_handover_ms: How long a partition that has moved away still holds the watermark
            back.
        tick_delay_ms: How long an instance has no call before a tick delivers its watermark.
        given_up_ms: The maximum time that a record stays on an edge that has given up on its
            consumer.
        call_grace_ms: How long after its deadline a call is cancelled.
        first_call_records: The number of records in the first call to a service; see `call_pace`.
        fast_path: Whether a single record is forwarded before the bookkeeping; see `fast_path`.
        journal_bytes: The memory for the recent outcomes of records; see `journal`.
    """

    sidecar_id: str
    boot_id: str
    cluster_id: str = ""
    records_max: int = 100_000
    stage_records_max: int = 10_000
    retained_bytes_max: int = 32 * 1024 * 1024
    backpressure_threshold: float = 0.8
    record_bytes_max: int = 4 * 1024 * 1024 - 64 * 1024
    frame_records: int = 2_000
    frame_bytes: int = 1024 * 1024
    lane_window_bytes_max: int = 8 * 1024 * 1024
    drain_window_ms: int = 1000
    linger_ms: int = 5
    busy_records: int = 500
    silence_ms: int = 2_000
    resume_ms: int = 15_000
    reconnect_min_ms: int = 50
    reconnect_max_ms: int = 2_000
    refused_lane_ms: int = 200
    commit_interval_ms: int = 250
    commit_retry_ms: int = 250
    dead_letter_retry_ms: int = 1_000
    watermark_interval_ms: int = 200
    watermark_handover_ms: int = 10_000
    tick_delay_ms: int = 500
    given_up_ms: int = 1_000
    call_grace_ms: int = 250
    first_call_records: int = 1
    fast_path: bool = True
    journal_bytes: int = 16 * 1024 * 1024

"""The job `stream` in Quix Streams. Prints the elapsed and the CPU seconds of `run`."""

from __future__ import annotations

import os
import time
import uuid
from urllib.parse import urlsplit

from quixstreams import Application
from quixstreams.sinks import SinkBatch
from quixstreams.sinks.community.postgresql import PostgreSQLSink

ROWS = int(os.environ["JOB_ROWS"])


class TimedSink(PostgreSQLSink):
    """Notes the time of its latest commit, so that the application's shutdown is not measured."""

    committed = 0.0

    def write(self, batch: SinkBatch) -> None:
        super().write(batch)
        self.committed = time.monotonic()


def stop_at_end(topic: str, partition: int, offset: int) -> None:
    if offset == ROWS - 1:
        app.stop()  # It flushes the sink at once.


if __name__ == "__main__":
    url = urlsplit(os.environ["JOB_DATABASE"])
    sink = TimedSink(
        *(url.hostname, url.port, url.path[1:], url.username, url.password, "flights"),
        schema_auto_update=False,
        include_metadata=False,
    )
    app = Application(
        os.environ["JOB_BROKERS"],
        consumer_group=uuid.uuid4().hex,
        auto_offset_reset="earliest",
        commit_every=10_000,
        # With librdkafka's default, a consumer whose queue was full pauses for a second.
        consumer_extra_config={"fetch.queue.backoff.ms": 10},
        on_message_processed=stop_at_end,
        loglevel="WARNING",
    )
    app.dataframe(app.topic("flights", value_deserializer="json")).sink(sink)
    began, used = time.monotonic(), time.process_time()
    app.run()
    print(sink.committed - began, time.process_time() - used)

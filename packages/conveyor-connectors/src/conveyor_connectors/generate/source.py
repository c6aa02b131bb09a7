"""The `generate` source."""

from __future__ import annotations

import asyncio
import random
from collections.abc import AsyncIterator
from datetime import UTC, datetime, timedelta
from typing import Annotated

from pydantic import Field

from conveyor_connectors.connector import Connector, ConnectorType
from conveyor_connectors.fields import Count, DurationMs, Mark
from conveyor_connectors.stage import Stage
from conveyor_sdk import Record, Source, source

START = datetime(2025, 1, 1, tzinfo=UTC)
CUSTOMERS = 100
PRODUCTS = ("anvil", "bolt", "cable", "drill", "easel", "funnel", "gasket", "hinge")


class GenerateSource(Connector):
    """Generates sample orders, for trying out a pipeline.

    Each record has `id`, `customer`, `product`, `quantity`, `cents` and `time`, and is keyed by the
    customer. Event times start at 2025-01-01 and are one second apart. A record depends only on the
    seed and its ID, so the source supports exactly-once delivery.
    """

    connector_type = ConnectorType("generate", "source")
    guarantee = "exactly once"
    example = "count: 1000\ninterval: 10ms"

    count: Annotated[Count, Field(ge=0)] | None = None
    """The number of records. If unset, the source never finishes."""
    interval_ms: DurationMs | None = None
    """The pause after each record. Defaults to 1s without `count`, and to no pause with it."""
    seed: Annotated[Count, Mark.ORIGIN] = 0
    """Selects the random values."""

    def build(self, stage: Stage) -> Source:
        """Return the source."""
        default_ms = 1000 if self.count is None else 0
        pause_s = (default_ms if self.interval_ms is None else self.interval_ms) / 1000

        @source(name=stage.service, bounded=self.count is not None, stable_offsets=True)
        async def generate(resume: int | None) -> AsyncIterator[tuple[object, int]]:
            offset = resume or 0
            while self.count is None or offset < self.count:
                yield self._order(offset), offset
                offset += 1
                if pause_s:
                    await asyncio.sleep(pause_s)

        return generate

    def _order(self, offset: int) -> Record[dict[str, object]]:
        # Python guarantees the sequence of `random()` across versions, but not that of `choice`.
        draw = random.Random(f"{self.seed}/{offset}").random
        customer, time = f"customer-{int(draw() * CUSTOMERS)}", START + timedelta(seconds=offset)
        order = {
            "id": offset,
            "customer": customer,
            "product": PRODUCTS[int(draw() * len(PRODUCTS))],
            "quantity": 1 + int(draw() * 9),
            "cents": 100 + int(draw() * 9900),
            "time": time,
        }
        return Record(order, key=customer, event_time=time)

"""The consumer group that shows a source's progress to Kafka's tools."""

from __future__ import annotations

import asyncio
import contextlib
import logging
import threading
from collections.abc import Iterator

from conveyor_sdk import Busy
from conveyor_sdk.readers.kafka.client import Client

PAUSE_S = 0.5
REPEAT_S = 60.0
"""How often unchanged offsets are committed again. Those of a group without members expire."""
_log = logging.getLogger("conveyor_connectors.kafka")


class Group:
    """Copies committed positions to a group in the background. A failure never stops the source.

    Args:
        client: The cluster's client.
        topic: The source's topic.
        name: The group's name.

    Attributes:
        mark: The metadata of the offsets. It tells them from those of an earlier pipeline.
    """

    def __init__(self, client: Client, topic: str, name: str) -> None:
        self.mark = ""
        self._client, self._topic, self._name = client, topic, name
        self._offsets: dict[int, int] = {}
        self._unsent: set[int] = set()
        self._open: set[int] = set()
        self._changed = asyncio.Event()
        self._task: asyncio.Task[None] | None = None
        self._lock = threading.Lock()
        self._problem = ""
        self._was_missing = False

    @contextlib.contextmanager
    def reading(self, partition: int) -> Iterator[None]:
        """Repeat a partition's offset during the block. Afterwards another host may own it."""
        self._open.add(partition)
        try:
            yield
        finally:
            self._open.discard(partition)

    def commit(self, partition: int, offset: int) -> None:
        """Have an offset committed soon."""
        self._offsets[partition] = offset
        self._unsent.add(partition)
        self._changed.set()
        self._task = self._task or asyncio.create_task(self._run())

    def first_end(self, partition: int) -> int | None:
        """Return where a partition ended when the stage first ran, if it existed. It blocks.

        An empty partition has no position to commit, so without this record a restart would skip
        the messages that arrived in the meantime.

        Raises:
            KafkaException: Kafka is unavailable or denies access to the group.
        """
        client, topic = self._client, self._topic
        with self._lock:
            ends = client.committed(topic, self._name, self.mark)
            if not ends:
                if not (numbers := range(client.partitions(topic))):
                    self._was_missing = True
                    raise Busy(f"Kafka has no topic {topic}", after=1)
                ends = {one: 0 if self._was_missing else client.end(topic, one) for one in numbers}
                client.commit(topic, self._name, ends, self.mark)
        return ends.get(partition)

    async def aclose(self) -> None:
        """Commit what is left, and stop."""
        if self._task is not None:
            self._task.cancel()
            await asyncio.gather(self._task, return_exceptions=True)
            await self._send()

    async def _run(self) -> None:
        loop = asyncio.get_running_loop()
        repeat_at = loop.time() + REPEAT_S
        while True:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout_at(repeat_at):
                    await self._changed.wait()
            self._changed.clear()
            if loop.time() >= repeat_at:
                self._unsent |= self._open & self._offsets.keys()
                repeat_at = loop.time() + REPEAT_S
            await self._send()
            await asyncio.sleep(PAUSE_S)

    async def _send(self) -> None:
        offsets = {number: self._offsets[number] for number in self._unsent}
        if not offsets:
            return
        try:
            await asyncio.to_thread(self._commit, offsets)
        except (Busy, self._client.library.KafkaException) as error:
            problem = str(error) if isinstance(error, Busy) else error.args[0].str()
            if problem != self._problem:
                _log.warning(
                    "Cannot commit to the consumer group %s: %s. The source continues, but Kafka's "
                    "tools do not show its lag. The group needs the Read ACL, and no members.",
                    *(self._name, problem),
                )
            self._problem = problem
            self._unsent -= offsets.keys() - self._open
        else:
            self._problem = ""
            self._unsent -= {
                number for number, at in offsets.items() if self._offsets[number] == at
            }

    def _commit(self, offsets: dict[int, int]) -> None:
        with self._lock:  # A cancelled commit must not overtake the last one.
            self._client.commit(self._topic, self._name, offsets, self.mark)

"""Appends records to a stream for the `redis` sink."""

from __future__ import annotations

from conveyor_connectors.redis.client import Client, Command
from conveyor_connectors.redis.entries import EntryFormat
from conveyor_connectors.redis.settings import SinkSettings
from conveyor_sdk import Partial, Record, Reject


class StreamWriter:
    """The writer of one sink stage."""

    def __init__(self, config: SinkSettings, client: Client) -> None:
        self._client = client
        self._format = EntryFormat(config.stream, config.field, config.format)
        trim: Command = ("MAXLEN", "~", config.max_length) if config.max_length else ()
        self._append: Command = ("XADD", config.stream, *trim, "*")

    async def write(self, records: list[Record[bytes]]) -> None:
        """Append records in one transaction, so that a full server cannot reorder them."""
        failures: dict[int, Exception] = {}
        commands: dict[int, Command] = {}
        for index, record in enumerate(records):
            try:
                commands[index] = (*self._append, *self._format.fields(record))
            except Reject as error:
                failures[index] = error
        responses = await self._client.transaction(*commands.values())
        for index, response in zip(commands, responses, strict=True):
            if isinstance(response, Exception):
                failures[index] = self._client.busy(response)
        if failures:
            raise Partial(failures)

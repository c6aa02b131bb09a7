"""A source connector that follows a log file in logfmt format."""

import asyncio
import json
import re
import zlib
from typing import Annotated

from conveyor_connectors import Connector, ConnectorType, DurationMs, Finding, Mark, Stage
from conveyor_sdk import Busy, Reject, Unreadable, source

FORMAT = 1
CHUNK_BYTES = 1 << 20
PAIR = re.compile(r'([^\s="]+)(?:=("(?:[^"\\]|\\.)*"|[^\s"]*))?(?:\s+|$)')


class LogfmtSource(Connector):
    """Follows a log file with lines such as `level=info msg="user created" id=7`.

    Each line becomes a JSON object of strings; a key without `=` is null. If the file is truncated
    or replaced, the source stops until `conveyor seek`.
    """

    connector_type = ConnectorType("logfmt", "source")
    guarantee = "at least once"
    example = "path: logs/app.log"

    path: Annotated[str, Mark.PATH, Mark.ORIGIN]
    """The file to read."""
    interval_ms: DurationMs = 1000
    """The pause at the end of the file."""

    def build(self, stage: Stage):
        @source(name=stage.service)
        async def follow(resume):
            # A position has the start, end and checksum of the last line that was read.
            position = resume or [FORMAT, 0, 0, 0]
            if not isinstance(position, list) or position[0] != FORMAT:
                raise Reject(f"cannot resume at {resume!r}; use `conveyor seek`")
            while True:
                lines = await asyncio.to_thread(self.lines_after, position, stage)
                for line in lines:
                    start = position[2]
                    position = [FORMAT, start, start + len(line), zlib.crc32(line)]
                    try:
                        value = parse(line.decode().strip())
                    except ValueError as error:
                        value = Unreadable(line, f"{self.path}, byte {start}: {error}")
                    yield value, position
                if not lines:
                    await asyncio.sleep(self.interval_ms / 1000)

        return follow

    def check(self, stage: Stage):
        self.lines_after([FORMAT, 0, 0, 0], stage)
        return [Finding("path", "ok", f"{self.path} is readable")]

    def lines_after(self, position: list[int], stage: Stage) -> list[bytes]:
        """Return the next complete lines. It blocks."""
        _, start, end, checksum = position
        try:
            with stage.policy.readable(self.path).open("rb") as file:
                file.seek(start)
                if zlib.crc32(file.read(end - start)) != checksum:
                    raise Reject(f"{self.path} was truncated or replaced; use `conveyor seek`")
                lines = file.readlines(CHUNK_BYTES)
        except OSError as error:
            raise Busy(f"cannot read {self.path}: {error.strerror}; check path") from None
        return [line for line in lines if line.endswith(b"\n")]


def parse(line: str) -> dict[str, str | None]:
    """Return the pairs of a line, or raise `ValueError`."""
    pairs, column = {}, 0
    while column < len(line):
        found = PAIR.match(line, column)
        if found is None:
            raise ValueError(f"expected key=value at column {column + 1}")
        key, value = found.groups()
        pairs[key] = json.loads(value) if value and value.startswith('"') else value
        column = found.end()
    return pairs

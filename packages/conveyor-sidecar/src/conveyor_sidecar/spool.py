"""Temporary disk storage for the frames of edges with `slow: spill`.

Spilled records are not yet acknowledged upstream, so they need not be durable: there is no `fsync`,
and files from a previous run are deleted at startup. Frames are large and are read back once, so
each has its own file:

```text
<data dir>/spill/<number>.frame = CRC-32 (u32, little endian) | the frame in wire format
```

A failed write produces `SpillFailed`; the frame stays in memory and the edge blocks. A frame that
cannot be read back is fatal, because its senders would wait forever. The process exits, and the
records are redelivered.
"""

from __future__ import annotations

import asyncio
import logging
import zlib
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from pathlib import Path

from conveyor_sdk.carrier import Frame, MalformedFrame
from conveyor_sidecar.core.effects import ForgetSpilled, ReadSpilled, SpillFrame
from conveyor_sidecar.core.events import Event, FrameSpilled, SpilledRead, SpillFailed
from conveyor_sidecar.errors import DataDirectoryError, SpoolError
from conveyor_sidecar.owned_tasks import OwnedTasks

logger = logging.getLogger(__name__)

_SUFFIX = ".frame"
_CRC_BYTES = 4


class Spool:
    """Performs `SpillFrame`, `ReadSpilled` and `ForgetSpilled` in order.

    Args:
        directory: A directory used only for spilled frames, created on first use.
        post: Receives the resulting events.
        on_fatal: Called when a frame cannot be read back.

    Raises:
        DataDirectoryError: Files from a previous run cannot be deleted.
    """

    def __init__(
        self,
        directory: Path,
        post: Callable[[Event], None],
        on_fatal: Callable[[BaseException], None],
    ) -> None:
        self._directory = directory
        self._post = post
        self._on_fatal = on_fatal
        self._tasks = OwnedTasks()
        self._thread = ThreadPoolExecutor(1, thread_name_prefix="spool")
        self._clear()

    def spill(self, effect: SpillFrame) -> None:
        """Start writing a frame; `FrameSpilled` or `SpillFailed` follows."""
        writing = self._thread.submit(self._write, effect.number, effect.frame)
        self._tasks.start(self._written(effect.number, writing), f"spill {effect.number}")

    def read(self, effect: ReadSpilled) -> None:
        """Start reading a frame; `SpilledRead` follows."""
        reading = self._thread.submit(_load, self._path(effect.number))
        self._tasks.start(self._back(effect.number, reading), f"read spilled {effect.number}")

    def forget(self, effect: ForgetSpilled) -> None:
        """Delete a frame after all earlier operations have finished."""
        self._thread.submit(self._path(effect.number).unlink, missing_ok=True)

    async def close(self) -> None:
        """Stop and delete all spilled frames."""
        await self._tasks.close()
        await asyncio.to_thread(self._thread.shutdown)
        try:
            await asyncio.to_thread(self._clear)
        except DataDirectoryError as error:
            logger.warning("%s", error)

    async def _written(self, number: int, writing: Future[None]) -> None:
        try:
            await asyncio.wrap_future(writing)
        except OSError as error:
            self._post(SpillFailed(number, f"{self._directory}: {error.strerror or error}"))
        else:
            self._post(FrameSpilled(number))

    async def _back(self, number: int, reading: Future[Frame]) -> None:
        try:
            frame = await asyncio.wrap_future(reading)
        except (OSError, MalformedFrame) as error:
            path = self._path(number)
            self._on_fatal(
                SpoolError(
                    f"cannot read spilled frame {path} ({error}); its records will be redelivered"
                )
            )
        else:
            self._post(SpilledRead(number, frame))

    def _write(self, number: int, frame: Frame) -> None:
        self._directory.mkdir(mode=0o700, exist_ok=True)
        path = self._path(number)
        data = frame.to_wire()
        try:
            with path.open("wb") as file:
                file.write(zlib.crc32(data).to_bytes(_CRC_BYTES, "little"))
                file.write(data)
        except OSError:
            path.unlink(missing_ok=True)
            raise

    def _path(self, number: int) -> Path:
        return self._directory / f"{number}{_SUFFIX}"

    def _clear(self) -> None:
        try:
            for path in self._directory.glob(f"*{_SUFFIX}"):
                path.unlink()
        except OSError as error:
            raise DataDirectoryError(
                f"cannot delete old spilled records in {self._directory}: {error.strerror}; they "
                "are no longer needed, so delete them manually"
            ) from error


def _load(path: Path) -> Frame:
    data = path.read_bytes()
    if zlib.crc32(data[_CRC_BYTES:]) != int.from_bytes(data[:_CRC_BYTES], "little"):
        raise MalformedFrame("checksum mismatch")
    return Frame.from_wire(data[_CRC_BYTES:])

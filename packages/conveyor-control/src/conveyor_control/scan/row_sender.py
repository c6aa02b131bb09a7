"""Send the rows of one scan, over the gRPC call or a dedicated connection.

Small results stay on the call, because a new connection would take longer than sending them. For
large results, the reader is offered a connection. Rows continue over the call until the reader has
connected, or to the end if it cannot.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence

import grpc
import pyarrow as pa

from conveyor_control.scan.arrow_pieces import Part, PieceWriter
from conveyor_control.scan.messages import RowMessages, RowPiece
from conveyor_control.scan.row_connection import RowConnection
from conveyor_control.scan.row_offer import Meeting
from conveyor_control.wire import scan_pb2 as wire

CALL_BATCH_BYTES = 1024 * 1024
"""The batch size on the call. At twice this size, the reader loses more than it gains."""
CONNECTION_BATCH_BYTES = 4 * 1024 * 1024
"""The batch size on a dedicated connection, where each batch costs two thread switches."""
PIECE_BYTES_MAX = 4 * 1024 * 1024
"""The maximum size of a piece on the call. A larger row is split across several pieces."""

Context = grpc.aio.ServicerContext[wire.ScanRequest, wire.ScanPiece | RowPiece]


class ReaderAwayError(Exception):
    """The reader stopped consuming rows. The message is sent to it in case it resumes."""


class RowSender:
    """Sends the response to one scan. All batches must have the same schema."""

    def __init__(
        self,
        schema: pa.Schema,
        context: Context,
        idle_seconds: float,
        meet: Callable[[], tuple[wire.RowsOffer, Meeting]] | None,
    ) -> None:
        """Create a sender for one call.

        Args:
            schema: The schema of the rows.
            context: The gRPC call.
            idle_seconds: How long the reader may consume nothing before the scan is aborted.
            meet: Starts listening for a dedicated connection, or raises `OSError` or `ValueError`.
                None if the reader does not accept offers.
        """
        self._writer = PieceWriter(schema)
        self._messages = RowMessages()
        self._context = context
        self._idle_seconds = idle_seconds
        self._meet = meet
        self._sent_bytes = 0
        self._meeting: Meeting | None = None
        self._connection: RowConnection | None = None

    @property
    def batch_bytes(self) -> int:
        """The preferred batch size for the current transport."""
        return CALL_BATCH_BYTES if self._connection is None else CONNECTION_BATCH_BYTES

    async def write(self, piece: wire.ScanPiece | RowPiece) -> None:
        """Send a piece over the call. Raises `ReaderAwayError` on an idle timeout."""
        try:
            async with asyncio.timeout(self._idle_seconds):
                await self._context.write(piece)
        except TimeoutError:
            raise self._idle() from None

    async def send(self, batch: pa.RecordBatch) -> None:
        """Send a batch. Raises `ReaderAwayError` if the reader does not consume it."""
        if self._connection is None:
            await self._see_whether_it_has_come()
        parts = self._writer.write(batch)
        if self._connection is None:
            await self._send_by_call(parts)
            return
        try:
            await self._connection.send(parts)
        except TimeoutError:
            raise self._idle() from None
        except OSError as error:
            raise ReaderAwayError(f"the data connection broke: {error}") from error

    async def aclose(self) -> None:
        """Close the data connection, if any. Data that was already sent is still delivered."""
        if self._meeting is not None:
            await self._meeting.aclose()

    async def _send_by_call(self, parts: Sequence[Part]) -> None:
        """Send a batch in one piece, or in several if a single row is too large."""
        size = sum(map(len, parts))
        self._sent_bytes += size
        if size > PIECE_BYTES_MAX:
            rows = memoryview(b"".join(parts))
            *begun, rest = range(0, size, PIECE_BYTES_MAX)
            for start in begun:
                part = rows[start : start + PIECE_BYTES_MAX]
                await self.write(self._messages.piece([part], begun=True))
            parts = [rows[rest:]]
        await self.write(self._messages.piece(parts))

    async def _see_whether_it_has_come(self) -> None:
        """Offer a connection once the result is large, and switch when the reader connects."""
        if self._meeting is not None and self._meeting.done:
            self._connection = await self._meeting.connection()
            self._connection.set_idle_seconds(self._idle_seconds)
            await self.write(wire.ScanPiece(moved=wire.RowsMoved()))
        elif self._meet is not None and self._sent_bytes >= CALL_BATCH_BYTES:
            meet, self._meet = self._meet, None
            try:
                offer, self._meeting = meet()
            except (OSError, ValueError):
                return  # Continue on the call.
            await self.write(wire.ScanPiece(offer=offer))

    def _idle(self) -> ReaderAwayError:
        return ReaderAwayError(f"the reader consumed nothing for {self._idle_seconds:g} s")

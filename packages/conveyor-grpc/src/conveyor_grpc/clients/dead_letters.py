"""The client for a sidecar's dead letters."""

from __future__ import annotations

from collections.abc import AsyncGenerator
from contextlib import aclosing

from conveyor_grpc.channel import TIMEOUT_S, LeaderChannel
from conveyor_grpc.wire import dead_letters_pb2 as wire
from conveyor_grpc.wire.dead_letters_pb2_grpc import DeadLettersStub

PROGRESS_SILENCE_S = 30.0


class DeadLettersClient:
    """Calls the `DeadLetters` service of one sidecar, over a channel to its data plane."""

    def __init__(self, channel: LeaderChannel, *, timeout_s: float = TIMEOUT_S) -> None:
        """Create a client with a timeout per unary call. The caller closes `channel`."""
        self._channel = channel
        self._timeout_s = timeout_s

    async def groups(self, selection: wire.LetterSelection) -> wire.ListGroupsResponse:
        """Return the selected dead letters, grouped by cause."""
        return await self._channel.call_any(
            lambda channel: DeadLettersStub(channel).ListGroups,
            wire.ListGroupsRequest(selection=selection),
            timeout_s=self._timeout_s,
        )

    async def read(
        self,
        selection: wire.LetterSelection,
        *,
        from_number: int = 0,
        letters_max: int = 0,
        original: bool = False,
    ) -> wire.ReadLettersResponse:
        """Return a page of dead letters, oldest first, and the start of the next page."""
        return await self._channel.call_any(
            lambda channel: DeadLettersStub(channel).Read,
            wire.ReadLettersRequest(
                selection=selection,
                from_number=from_number,
                letters_max=letters_max,
                original=original,
            ),
            timeout_s=self._timeout_s,
        )

    async def edit(self, request: wire.EditLetterRequest) -> wire.Letter:
        """Replace the record of a dead letter, and return the result."""
        response = await self._channel.call_any(
            lambda channel: DeadLettersStub(channel).Edit, request, timeout_s=self._timeout_s
        )
        return response.letter

    async def drop(self, selection: wire.LetterSelection) -> int:
        """Permanently delete dead letters, and return how many were deleted."""
        response = await self._channel.call_any(
            lambda channel: DeadLettersStub(channel).Drop,
            wire.DropLettersRequest(selection=selection),
            timeout_s=self._timeout_s,
        )
        return response.dropped

    async def redrive(
        self, request: wire.RedriveRequest
    ) -> AsyncGenerator[wire.RedriveProgress, None]:
        """Redrive dead letters and yield the progress. Closing the generator stops the redrive."""
        stream = self._channel.stream_any(
            lambda channel: DeadLettersStub(channel).Redrive,
            request,
            silence_s=PROGRESS_SILENCE_S,
        )
        async with aclosing(stream):
            async for progress in stream:
                yield progress

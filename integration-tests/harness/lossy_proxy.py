"""A proxy between two sidecars that silently loses records.

It listens at a sidecar's advertised address and forwards everything except what `lose` selects: one
record of a frame, a whole frame, or the rest of a lane. It adjusts columns and sequence numbers, so
no count, length or sequence reveals the loss.
"""

from __future__ import annotations

import time
from collections import defaultdict
from collections.abc import AsyncIterator
from types import TracebackType

import grpc
import grpc.aio

from conveyor_sdk.carrier import Frame
from conveyor_sdk.wire import frame_pb2 as wire

_SERVICE = "conveyor.service.v1.DataPlane"


class LossyProxy:
    """Listens at `address` and forwards to `target`.

    Attributes:
        lost_at: The wall-clock time of each loss, in seconds.
    """

    def __init__(self, address: str, target: str) -> None:
        self.lost_at: list[float] = []
        self._target = target
        self._wanted: list[str] = []
        self._dead_lanes: set[int] = set()
        self._server = grpc.aio.server(options=[("grpc.so_reuseport", 0)])
        handler = grpc.stream_stream_rpc_method_handler(self._lanes)
        self._server.add_generic_rpc_handlers(
            (grpc.method_handlers_generic_handler(_SERVICE, {"Lanes": handler}),)
        )
        self._server.add_insecure_port(address)

    def lose(self, what: str) -> None:
        """Lose a `record` of the next multi-record frame, the next `frame`, or the `rest`.

        `rest` means the next frame and all later ones on its lane.
        """
        self._wanted.append(what)

    async def __aenter__(self) -> LossyProxy:
        await self._server.start()
        return self

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        await self._server.stop(0)

    async def _lanes(
        self, requests: AsyncIterator[bytes], context: grpc.aio.ServicerContext[bytes, bytes]
    ) -> AsyncIterator[bytes]:
        async with grpc.aio.insecure_channel(self._target) as channel:
            call = channel.stream_stream(f"/{_SERVICE}/Lanes")(self._handed_on(requests))
            async for answer in call:
                yield answer

    async def _handed_on(self, requests: AsyncIterator[bytes]) -> AsyncIterator[bytes]:
        swallowed: defaultdict[int, int] = defaultdict(int)
        async for request in requests:
            message = wire.LaneMessage.FromString(request)
            if message.HasField("hello"):
                message.hello.ClearField("carriers")  # Other transports would bypass the proxy.
            kept = [one for data in message.data for one in self._left_of(data, swallowed)]
            del message.data[:]
            message.data.extend(kept)
            yield message.SerializeToString()

    def _left_of(self, data: wire.Data, swallowed: defaultdict[int, int]) -> list[wire.Data]:
        wanted = self._wanted[0] if self._wanted else ""
        if wanted == "rest":
            self._lost()
            self._dead_lanes.add(data.lane)
        if data.lane in self._dead_lanes:
            return []
        if wanted == "frame":
            self._lost()
            swallowed[data.lane] += 1
            return []
        if wanted == "record" and data.count > 1:
            self._lost()
            rest = Frame.from_wire(data).select(range(1, data.count))
            data = wire.Data.FromString(rest.to_wire())
        data.sequence -= swallowed[data.lane]
        return [data]

    def _lost(self) -> None:
        del self._wanted[0]
        self.lost_at.append(time.time())

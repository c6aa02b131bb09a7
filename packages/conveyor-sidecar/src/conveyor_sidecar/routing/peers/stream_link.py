"""A link over the stream transport, which sends and receives bundles immediately.

It has the interface of `GrpcLink` but no queue or tasks, because the connection itself limits the
data buffered for the peer.
"""

from __future__ import annotations

from conveyor_sdk.carrier import MalformedStream, MessageStream
from conveyor_sdk.carrier.framing import Received
from conveyor_sidecar.core.messages import LaneMessage
from conveyor_sidecar.data_plane import lane_codec
from conveyor_sidecar.errors import ProtocolError
from conveyor_sidecar.routing.peers.grpc_link import Post, arrived

LANES_PURPOSE = f"lanes/{lane_codec.PROTOCOL}"


class StreamLink:
    """One link, whichever sidecar opened it.

    Args:
        link: The engine's name for the link.
        post: Receives incoming messages as events.
        stream: The connection, once it is established.
    """

    def __init__(self, link: str, post: Post, stream: MessageStream | None = None) -> None:
        self.link = link
        self.stream = stream
        self._post = post

    def receive(self, data: Received) -> None:
        """Pass a bundle to the engine.

        Raises:
            MalformedStream: The data is not a valid bundle.
        """
        try:
            self._post(arrived(self.link, data))
        except ProtocolError as error:
            raise MalformedStream(str(error)) from error
        if self.stream is not None:
            self.stream.give_back(data)

    def send(self, message: LaneMessage) -> None:
        """Send a bundle. The link is aborted if the peer has stopped reading."""
        if self.stream is not None:
            self.stream.send(*lane_codec.encode_parts(message))

    def finish(self) -> None:
        """Close the link after the bundles already sent."""
        if self.stream is not None:
            self.stream.finish()

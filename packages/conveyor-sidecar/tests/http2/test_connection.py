"""The connection state machine against a minimal server, with input split anywhere."""

from __future__ import annotations

import struct
from collections import defaultdict
from collections.abc import Iterable

import hpack
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from conveyor_sidecar.http2 import connection as machine
from conveyor_sidecar.http2 import frames, stream_status
from conveyor_sidecar.http2.connection import Connection, MessageReceived, StreamEnded
from conveyor_sidecar.http2.frames import ErrorCode, Flag, Kind, Setting

MESSAGE_BYTES_MAX = 300_000
GREETING = frames.settings({})


class Server:
    """A minimal server that encodes responses and decodes the client's frames."""

    def __init__(self) -> None:
        self.encoder = hpack.Encoder()

    def headers(self, stream: int, *headers: tuple[str, str], flags: int = 0) -> bytes:
        block = self.encoder.encode(list(headers))
        return frames.frame(Kind.HEADERS, Flag.END_HEADERS | flags, stream, block)

    def begin(self, stream: int) -> bytes:
        return self.headers(stream, (":status", "200"), ("content-type", "application/grpc"))

    def end(self, stream: int, code: int = 0, text: str = "") -> bytes:
        last = [("grpc-status", str(code)), ("grpc-message", text)]
        return self.headers(stream, *last, flags=Flag.END_STREAM)

    def hear(self, connection: Connection) -> list[tuple[int, int, int, bytes]]:
        """Return the frames that the client has sent since the last time."""
        data = b"".join(bytes(part) for part in connection.output())
        data = data.removeprefix(frames.PREFACE)
        heard = []
        while data:
            upper, lower, kind, flags, stream = frames.HEAD.unpack_from(data)
            end = frames.HEAD_BYTES + (upper << 8 | lower)
            heard.append((kind, flags, stream, data[frames.HEAD_BYTES : end]))
            data = data[end:]
        return heard


def prefixed(message: bytes) -> bytes:
    return struct.pack(">BI", 0, len(message)) + message


def feed(connection: Connection, data: bytes, cuts: Iterable[int] = ()) -> list[machine.Event]:
    """Feed bytes to the connection as a socket would, first in chunks of the sizes in `cuts`."""
    events: list[machine.Event] = []
    sizes = iter(cuts)
    left = memoryview(data)
    while left:
        room = connection.room()
        count = min(len(room), len(left), next(sizes, len(left)))
        room[:count] = left[:count]
        left = left[count:]
        events += connection.received(count)
    return events


def opened(calls: int = 1) -> tuple[Connection, Server]:
    connection, server = Connection("test", message_bytes_max=MESSAGE_BYTES_MAX), Server()
    feed(connection, GREETING)
    for _ in range(calls):
        connection.open("/a/B")
    server.hear(connection)
    return connection, server


sizes = st.one_of(st.integers(0, 20), st.integers(16_370, 16_390), st.integers(60_000, 300_000))


@settings(max_examples=60, deadline=None)
@given(
    messages=st.lists(st.tuples(st.sampled_from([1, 3, 5]), sizes), max_size=8),
    frame_bytes=st.lists(st.integers(1, 400_000), max_size=40),
    padding=st.lists(st.integers(0, 255), max_size=40),
    cuts=st.lists(st.integers(1, 200_000), max_size=60),
)
def test_messages_come_whole_however_they_are_cut(messages, frame_bytes, padding, cuts) -> None:
    """Messages survive any framing, padding, interleaving and network segmentation."""
    connection, server = opened(calls=3)
    expected: dict[int, list[bytes]] = {1: [], 3: [], 5: []}
    streams = defaultdict(bytes)
    for number, (stream, size) in enumerate(messages):
        message = bytes([number + 1]) * size
        expected[stream].append(message)
        streams[stream] += prefixed(message)
    said = b"".join(server.begin(stream) for stream in expected)
    lengths, paddings = iter(frame_bytes), iter(padding)
    while any(streams.values()):
        for stream in expected:
            size, pad = next(lengths, 50_000), next(paddings, 0)
            piece, streams[stream] = streams[stream][:size], streams[stream][size:]
            if piece and pad:
                payload = bytes([pad]) + piece + bytes(pad)
                said += frames.frame(Kind.DATA, Flag.PADDED, stream, payload)
            elif piece:
                said += frames.frame(Kind.DATA, 0, stream, piece)
    said += b"".join(server.end(stream) for stream in expected)

    events = feed(connection, said, cuts)

    got: dict[int, list[bytes]] = {1: [], 3: [], 5: []}
    for event in events:
        if isinstance(event, MessageReceived):
            got[event.stream].append(event.data)
        else:
            assert event.ending.code == stream_status.OK
    assert got == expected
    assert sum(isinstance(event, StreamEnded) for event in events) == 3
    assert not connection.failure
    assert not connection.streams


@pytest.mark.long
@settings(max_examples=200, deadline=None)
@given(
    pieces=st.lists(
        st.one_of(
            st.binary(max_size=40),
            st.builds(
                frames.frame,
                st.integers(0, 12),
                st.integers(0, 255),
                st.sampled_from([0, 1, 2, 3, 9]),
                st.binary(max_size=30),
            ),
        ),
        max_size=12,
    ),
    greeted=st.booleans(),
)
def test_nonsense_ends_a_connection_and_nothing_else(pieces, greeted) -> None:
    """Garbage raises nothing, ends each stream once, and makes later input ignored."""
    connection = Connection("test", message_bytes_max=MESSAGE_BYTES_MAX)
    if greeted:
        feed(connection, GREETING)
        connection.open("/a/B")
        connection.open("/a/B")
    events = feed(connection, b"".join(pieces))
    failed = bool(connection.failure)
    events += connection.lost("gone")
    ended = [event.stream for event in events if isinstance(event, StreamEnded)]
    assert sorted(ended) == ([1, 3] if greeted else [])
    assert not feed(connection, GREETING)
    assert connection.failure != "gone" if failed else connection.failure == "gone"


@settings(max_examples=100, deadline=None)
@given(
    messages=st.lists(st.tuples(st.sampled_from([1, 3]), st.integers(0, 100_000)), max_size=8),
    frame_bytes_max=st.integers(2**14, 2**17),
    first_window=st.integers(0, 100_000),
    more=st.lists(st.integers(5_000, 50_000), min_size=1, max_size=5),
)
def test_a_server_gets_no_more_than_it_allows(
    messages, frame_bytes_max, first_window, more
) -> None:
    """The client respects the frame size and all windows, and still delivers every message."""
    connection, server = opened(calls=2)
    values = {Setting.MAX_FRAME_SIZE: frame_bytes_max, Setting.INITIAL_WINDOW_SIZE: first_window}
    feed(connection, frames.settings(values))
    server.hear(connection)
    expected, got = {1: b"", 3: b""}, {1: b"", 3: b""}
    windows = {0: 65_535, 1: first_window, 3: first_window}
    for stream, size in messages:
        message = bytes([size % 251]) * size
        expected[stream] += prefixed(message)
        at_once = connection.frame_now(stream, message)
        if at_once is None:
            connection.send(stream, message)
            continue
        payload = at_once[frames.HEAD_BYTES :]
        assert at_once == frames.frame(Kind.DATA, 0, stream, payload)
        assert len(payload) <= min(windows[0], windows[stream], frame_bytes_max)
        windows[0] -= len(payload)
        windows[stream] -= len(payload)
        got[stream] += payload
    connection.finish(1)
    connection.finish(3)
    ended = set()
    turn = 0
    while len(ended) < 2:
        while heard := server.hear(connection):
            for kind, flags, stream, payload in heard:
                if kind == Kind.DATA:
                    assert stream not in ended
                    assert len(payload) <= frame_bytes_max
                    windows[0] -= len(payload)
                    windows[stream] -= len(payload)
                    assert min(windows.values()) >= 0
                    got[stream] += payload
                    ended |= {stream} if flags & Flag.END_STREAM else set()
        for stream in windows:
            grant = more[turn % len(more)]
            turn += 1
            windows[stream] += grant
            feed(connection, frames.window_update(stream, grant))
    assert got == expected
    assert connection.is_sent(1)


def test_a_slow_reader_stops_its_own_stream() -> None:
    """A stream's window reopens only when it is read, without blocking other streams."""
    connection, server = opened(calls=2)
    message = bytes(200_000)
    feed(connection, server.begin(1))
    sent = 0
    while sent + len(message) + 5 <= machine.WINDOW_BYTES:
        feed(connection, frames.frame(Kind.DATA, 0, 1, prefixed(message)))
        sent += len(message) + 5
    updates = [one for one in server.hear(connection) if one[0] == Kind.WINDOW_UPDATE]
    assert not [one for one in updates if one[2] == 1]
    for _ in range(sent // len(message)):
        connection.taken(1, len(message))
    (_, _, stream, payload) = server.hear(connection)[0]
    assert stream == 1
    assert struct.unpack(">I", payload)[0] >= machine.WINDOW_BYTES // 4


def test_empty_messages_fill_the_window_too(monkeypatch: pytest.MonkeyPatch) -> None:
    """Empty messages count against the window, or a service could queue any number of them."""
    monkeypatch.setattr(machine, "WINDOW_BYTES", 1_000)
    connection, server = opened()
    feed(connection, server.begin(1))
    flood = frames.frame(Kind.DATA, 0, 1, prefixed(b"") * 100)
    assert len(feed(connection, flood * 2)) == 200
    assert server.hear(connection) == []
    assert [connection.taken(1, 0) for _ in range(50)] == [False] * 49 + [True]


def test_more_than_the_window_breaks_the_connection() -> None:
    connection, server = opened()
    feed(connection, server.begin(1))
    events: list[machine.Event] = []
    for _ in range(machine.WINDOW_BYTES // 200_000 + 1):
        events += feed(connection, frames.frame(Kind.DATA, 0, 1, prefixed(bytes(200_000))))
    assert isinstance(events[-1], StreamEnded)
    assert events[-1].ending.code == stream_status.UNAVAILABLE
    assert "window" in connection.failure


def test_pings_are_answered_and_settings_acknowledged() -> None:
    connection, server = opened()
    feed(connection, frames.frame(Kind.PING, 0, 0, b"12345678") + frames.settings({}))
    assert server.hear(connection) == [
        (Kind.PING, Flag.ACK, 0, b"12345678"),
        (Kind.SETTINGS, Flag.ACK, 0, b""),
    ]


def test_goaway_ends_only_what_the_server_has_not_begun() -> None:
    connection, server = opened(calls=2)
    last = struct.pack(">II", 1, 0) + b"bye"
    (event,) = feed(connection, frames.frame(Kind.GOAWAY, 0, 0, last))
    assert event.stream == 3
    assert event.ending.code == stream_status.UNAVAILABLE
    assert "bye" in event.ending.details
    assert not connection.takes_stream
    message, end = feed(
        connection,
        server.begin(1) + frames.frame(Kind.DATA, 0, 1, prefixed(b"still")) + server.end(1),
    )
    assert message == MessageReceived(1, b"still")
    assert end.ending.code == stream_status.OK


@pytest.mark.parametrize(
    ("said", "code", "text"),
    [
        (lambda server: server.end(1, 5, "na%C3%AFve %25"), 5, "naïve %"),
        (lambda server: server.end(1, 99), stream_status.UNKNOWN, ""),
        (lambda server: server.headers(1, (":status", "503")), stream_status.UNAVAILABLE, "503"),
        (
            lambda server: server.headers(1, (":status", "404"), flags=Flag.END_STREAM),
            stream_status.UNIMPLEMENTED,
            "404",
        ),
        (
            lambda server: frames.reset(1, ErrorCode.REFUSED_STREAM),
            stream_status.UNAVAILABLE,
            "RST",
        ),
        (lambda server: frames.reset(1, ErrorCode.CANCEL), stream_status.CANCELLED, "RST"),
        (lambda server: frames.reset(1, 77), stream_status.UNKNOWN, "77"),
        (
            lambda server: server.begin(1) + frames.frame(Kind.DATA, Flag.END_STREAM, 1),
            stream_status.UNKNOWN,
            "without a status",
        ),
        (
            lambda server: (
                server.begin(1)
                + frames.frame(Kind.DATA, 0, 1, prefixed(b"half")[:-1])
                + server.end(1)
            ),
            stream_status.INTERNAL,
            "middle of a message",
        ),
        (
            lambda server: (
                server.begin(1)
                + frames.frame(Kind.DATA, 0, 1, struct.pack(">BI", 0, MESSAGE_BYTES_MAX + 1))
            ),
            stream_status.RESOURCE_EXHAUSTED,
            "message larger than max",
        ),
        (
            lambda server: (
                server.begin(1) + frames.frame(Kind.DATA, 0, 1, struct.pack(">BI", 1, 1) + b"x")
            ),
            stream_status.INTERNAL,
            "compressed",
        ),
    ],
)
def test_every_end_has_its_status(said, code, text) -> None:
    connection, server = opened()
    (event,) = feed(connection, said(server))
    assert event.ending.code == code
    assert text in event.ending.details
    assert not connection.failure
    assert not connection.streams


@pytest.mark.parametrize(
    "said",
    [
        frames.frame(Kind.HEADERS, 0, 1, b"") + frames.frame(Kind.PING, 0, 0, bytes(8)),
        frames.frame(Kind.DATA, 0, 0) * (machine.EMPTY_FRAMES_MAX + 2),
        frames.frame(99, 0, 0) * (machine.EMPTY_FRAMES_MAX + 2),
        frames.frame(Kind.PING, 0, 0, bytes(8)) * (machine.ANSWERS_MAX + 2),
        (
            frames.frame(Kind.HEADERS, 0, 1, bytes(machine.FRAME_BYTES_MAX))
            + frames.frame(Kind.CONTINUATION, 0, 1, bytes(machine.FRAME_BYTES_MAX))
        ),
        frames.head(machine.FRAME_BYTES_MAX + 1, Kind.DATA, 0, 1),
        frames.frame(Kind.PUSH_PROMISE, 0, 1, bytes(8)),
        frames.window_update(0, frames.WINDOW_MAX),
    ],
    ids=["interrupted", "empty", "unknown", "pings", "headers", "frame", "push", "window"],
)
def test_a_server_that_goes_beyond_a_bound_is_left(said) -> None:
    connection, server = opened()
    (event,) = feed(connection, said)
    assert event.ending.code == stream_status.UNAVAILABLE
    assert connection.odd
    assert server.hear(connection)[-1][0] == Kind.GOAWAY

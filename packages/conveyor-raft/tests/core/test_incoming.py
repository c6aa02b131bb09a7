import pytest
from hypothesis import given
from hypothesis import strategies as st

from conveyor_raft.core.incoming import Incoming, MemoryPieces, SnapshotName, name_of
from conveyor_raft.core.types import LogId
from conveyor_raft.errors import Corrupt

DATA = bytes(range(40))
OLD, NEW = LogId(5, 1), LogId(9, 2)


@given(st.lists(st.tuples(st.integers(0, 40), st.integers(0, 15)), max_size=40))
def test_whatever_arrives_only_the_whole_is_handed_over(pieces):
    """Lost, repeated, overlapping and late pieces always leave a correct prefix."""
    incoming, name, have = Incoming(MemoryPieces), name_of(OLD, DATA), 0
    for offset, length in pieces:
        piece = DATA[offset : offset + length]
        if offset <= have:
            have = max(have, offset + len(piece))
        assert incoming.add(name, offset, piece) == have == incoming.offset(name)
        if have < len(DATA):
            with pytest.raises(Corrupt, match="have arrived"):
                incoming.take(name)
    assert incoming.add(name, have, DATA[have:]) == len(DATA)
    assert incoming.take(name).data == DATA
    assert incoming.offset(name) == 0


def test_a_piece_behind_a_hole_is_dropped():
    """A piece after a gap is dropped, and an overlapping piece adds its new bytes."""
    incoming, name = Incoming(MemoryPieces), name_of(OLD, DATA)
    assert incoming.add(name, 0, DATA[:7]) == 7
    assert incoming.add(name, 20, DATA[20:]) == 7
    assert incoming.add(name, 3, DATA[3:20]) == 20
    assert incoming.add(name, 20, DATA[20:]) == 40
    assert incoming.take(name).data == DATA


def test_who_begins_last_takes_the_place():
    """The latest transfer wins even if its snapshot is older, as the other sender may be gone."""
    incoming = Incoming(MemoryPieces)
    old, new = name_of(OLD, DATA), name_of(NEW, DATA[::-1])
    assert incoming.add(new, 0, DATA[::-1][:10]) == 10
    assert incoming.add(old, 5, b"behind a hole") == 0
    assert incoming.offset(new) == 10
    assert incoming.add(old, 0, DATA[:7]) == 7
    assert incoming.add(new, 10, DATA[::-1][10:]) == 0
    assert incoming.offset(old) == 7
    assert incoming.add(old, 7, DATA[7:]) == 40
    assert incoming.take(old).data == DATA


def test_another_leader_goes_on_with_the_same_bytes():
    """A snapshot is identified by its content, so another leader can resume the transfer."""
    incoming = Incoming(MemoryPieces)
    incoming.add(name_of(OLD, DATA), 0, DATA[:25])
    assert incoming.offset(name_of(OLD, bytes(DATA))) == 25
    assert incoming.offset(name_of(OLD, DATA + b"x")) == 0


def test_a_damaged_snapshot_is_forgotten():
    """A snapshot with a wrong digest or length is discarded, and the transfer restarts."""
    incoming, name = Incoming(MemoryPieces), name_of(OLD, DATA)
    incoming.add(name, 0, b"\xff" + DATA[1:])
    with pytest.raises(Corrupt, match="damaged"):
        incoming.take(name)
    assert incoming.offset(name) == 0
    assert incoming.add(name, 0, DATA + b"too long") == 0
    assert incoming.add(name, 0, DATA) == 40
    assert incoming.take(name).data == DATA


def test_an_empty_snapshot_is_whole_at_once():
    name = name_of(OLD, b"")
    assert isinstance(name, SnapshotName)
    incoming = Incoming(MemoryPieces)
    incoming.add(name, 0, b"")
    assert incoming.take(name).data == b""


class Full(MemoryPieces):
    """Storage with room for ten bytes."""

    discarded = 0

    def append(self, data):
        if len(self.data) + len(data) > 10:
            raise OSError("no space left on device")
        super().append(data)

    def discard(self):
        type(self).discarded += 1


def test_no_room_forgets_the_snapshot():
    """A full disk raises its error and discards the partial snapshot."""
    incoming, name = Incoming(Full), name_of(OLD, DATA)
    assert incoming.add(name, 0, DATA[:8]) == 8
    with pytest.raises(OSError, match="no space"):
        incoming.add(name, 8, DATA[8:])
    assert incoming.offset(name) == 0
    assert Full.discarded == 1
    assert incoming.add(name, 0, DATA[:8]) == 8


def test_whoever_is_displaced_gives_its_room_back():
    """A superseded partial snapshot is deleted."""
    Full.discarded = 0
    incoming = Incoming(Full)
    incoming.add(name_of(OLD, DATA), 0, DATA[:5])
    incoming.add(name_of(NEW, DATA), 0, DATA[:5])
    assert Full.discarded == 1

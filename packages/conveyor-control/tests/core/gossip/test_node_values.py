"""Versioned keys: computing deltas, and keeping deleted keys from reappearing."""

from __future__ import annotations

from conveyor_control.core.gossip.node_values import (
    Entry,
    NodeValues,
    Progress,
    Update,
    missing_since,
)


def update_for(reader: NodeValues, writer: NodeValues, room: int = 10_000) -> Update | None:
    """Return what a writer would send to a reader."""
    have = Progress(1, 1, 0, reader.version, reader.floor)
    since = missing_since(have, Progress(1, 1, 0, writer.version, writer.floor))
    if since is None:
        return None
    up_to, entries = writer.since(since, room)
    return Update(1, 1, 0, since, up_to, writer.floor, entries)


def follow(reader: NodeValues, writer: NodeValues, room: int = 10_000) -> None:
    """Bring a reader up to date, packet by packet."""
    while (update := update_for(reader, writer, room)) is not None:
        assert reader.apply(update)


def shown(values: NodeValues) -> dict[str, str]:
    return {key: entry.value for key, entry in values.entries.items() if entry.value is not None}


def test_a_cut_update_has_the_oldest_versions_and_leaves_no_gap() -> None:
    writer, reader = NodeValues(), NodeValues()
    for number in range(20):
        writer.write(f"k{number % 7}", "v" * 50 + str(number))
    first = update_for(reader, writer, room=200)
    assert first is not None
    assert [entry.version for entry in first.entries] == [14, 15, 16]
    assert first.up_to == 16
    later = Update(1, 1, 0, 17, 20, 0, [Entry("k6", "newest", 20)])
    assert not reader.apply(later), "what came before it is missing"
    follow(reader, writer, room=200)
    assert shown(reader) == shown(writer)


def test_who_was_away_for_longer_than_a_deletion_is_remembered_begins_anew() -> None:
    writer, away = NodeValues(), NodeValues()
    writer.write("old", "1")
    writer.write("kept", "2")
    follow(away, writer)
    writer.write("old", None)
    writer.forget_deleted(writer.version)
    assert "old" not in writer.entries
    follow(away, writer)
    assert shown(away) == {"kept": "2"}


def test_on_the_way_up_nobody_who_may_have_deleted_keys_is_believed() -> None:
    """A reader that is catching up after a reset rejects updates from a stale node.

    Otherwise it could receive a key whose tombstone has already been discarded.
    """
    writer, stale, reader = NodeValues(), NodeValues(), NodeValues()
    for key in "abcd":
        writer.write(key, "v" * 50)
    follow(stale, writer)
    writer.write("d", None)
    writer.forget_deleted(writer.version)
    reader.write("x", "y")  # The reader is below the writer's floor.
    cut = update_for(reader, writer, room=120)
    assert cut is not None
    assert reader.apply(cut)
    assert reader.version < reader.floor
    assert update_for(reader, stale) is None
    forced = Update(1, 1, 0, reader.version, 4, 0, [stale.entries["d"]])
    assert not reader.apply(forced)
    follow(reader, writer, room=120)
    assert set(shown(reader)) == {"a", "b", "c"}


def test_an_update_that_comes_again_changes_nothing() -> None:
    writer, reader = NodeValues(), NodeValues()
    writer.write("k", "1")
    old = update_for(reader, writer)
    writer.write("k", "2")
    follow(reader, writer)
    assert old is not None
    assert not reader.apply(old)
    assert reader.get("k") == "2"

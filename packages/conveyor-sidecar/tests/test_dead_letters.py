"""Dead letters on real files are durable, bounded, and readable after any damage."""

from __future__ import annotations

import errno
import os
from dataclasses import replace
from pathlib import Path
from types import ModuleType

import pytest

from conveyor_sidecar.dead_letters import (
    Damage,
    DeadLetter,
    DeadLetterLimits,
    DeadLetterStore,
    KeptLetter,
    encode_entry,
    folder_name,
    group_of,
    read_dead_letters,
    segments,
)
from conveyor_sidecar.dead_letters import log as log_module
from conveyor_sidecar.dead_letters import marks as marks_module
from conveyor_sidecar.dead_letters.log import DeadLetterLog
from conveyor_sidecar.errors import DeadLetterError, DeadLettersFullError


def letter(number: int, record: bytes = b"\x0a\x03abc") -> DeadLetter:
    return DeadLetter(
        pipeline="flights",
        stage="enrich",
        reason=f"carrier {number} ist unbekannt ✈",
        at_ms=1_700_000_000_000 + number,
        attempts=5,
        source_stage="flights",
        partition="7",
        ordinal=number,
        path=2**64 - 1,
        record=record,
    )


def read(directory: Path) -> list[DeadLetter | Damage]:
    return list(read_dead_letters(directory / "flights"))


@pytest.mark.asyncio
async def test_letters_come_back_as_they_were_stored_in_order(tmp_path: Path) -> None:
    """Everything that was stored is read back unchanged, across several appends."""
    store = DeadLetterStore(tmp_path)
    letters = [letter(number, bytes([number]) * number) for number in range(6)]
    await store.append("flights", letters[:2])
    await store.append("flights", letters[2:])
    assert read(tmp_path) == letters
    assert store.statistics()["stored_total"] == 6
    await store.close()


@pytest.mark.asyncio
async def test_a_reason_without_end_hides_no_later_letter(tmp_path: Path) -> None:
    """An overlong reason is truncated, or its entry and all later ones would be unreadable."""
    store = DeadLetterStore(tmp_path)
    endless = replace(letter(1), reason="\0" * 6_000_000)
    await store.append("flights", [endless, letter(2)])
    await store.close()
    first, second = read(tmp_path)
    assert isinstance(first, DeadLetter)
    assert endless.reason.startswith(first.reason)
    assert second == letter(2)


@pytest.mark.asyncio
async def test_a_torn_tail_is_cut_and_later_letters_follow(tmp_path: Path) -> None:
    """A crash during an append loses only entries that were never reported as stored."""
    store = DeadLetterStore(tmp_path)
    await store.append("flights", [letter(1), letter(2)])
    await store.close()
    (segment,) = segments(tmp_path / "flights")
    with segment.open("ab") as handle:
        handle.write(encode_entry(letter(3))[:-4])
    assert isinstance(read(tmp_path)[-1], Damage)

    again = DeadLetterStore(tmp_path)
    await again.append("flights", [letter(4)])
    await again.close()
    assert read(tmp_path) == [letter(1), letter(2), letter(4)]


@pytest.mark.asyncio
async def test_damage_is_named_and_the_next_segment_is_read(tmp_path: Path) -> None:
    """A flipped bit loses only the rest of its segment, and its location is reported."""
    for number in (1, 2):
        store = DeadLetterStore(tmp_path)
        await store.append("flights", [letter(number)])
        await store.close()
    first, _ = segments(tmp_path / "flights")
    blob = bytearray(first.read_bytes())
    blob[30] ^= 1
    first.write_bytes(blob)
    damage, second = read(tmp_path)
    assert damage == Damage(first, 0, "checksum does not match")
    assert second == letter(2)


@pytest.mark.asyncio
async def test_a_full_store_refuses_and_keeps_what_it_has(tmp_path: Path) -> None:
    """A full store neither discards nor writes anything, so the caller keeps the records."""
    store = DeadLetterStore(tmp_path)
    limits = DeadLetterLimits(bytes_max=len(encode_entry(letter(1))) + 10)
    await store.append("flights", [letter(1)], limits=limits)
    with pytest.raises(DeadLettersFullError, match=r"reached their limit .*`conveyor dlq drop`"):
        await store.append("flights", [letter(2)], limits=limits)
    await store.append("other", [letter(3)], limits=limits)
    assert read(tmp_path) == [letter(1)]
    await store.close()


@pytest.mark.asyncio
async def test_a_failed_fsync_is_an_error_and_leaves_no_half_entry(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A failed fsync stores nothing, and the next append succeeds."""
    store = DeadLetterStore(tmp_path)
    await store.append("flights", [letter(1)])
    real = os.fsync

    def broken(descriptor: int) -> None:
        raise OSError(28, "No space left on device")

    monkeypatch.setattr(os, "fsync", broken)
    with pytest.raises(DeadLetterError, match="No space left"):
        await store.append("flights", [letter(2)])
    monkeypatch.setattr(os, "fsync", real)
    await store.append("flights", [letter(3)])
    assert read(tmp_path) == [letter(1), letter(3)]
    await store.close()


@pytest.mark.parametrize("module", [log_module, marks_module])
def test_a_file_has_content_only_when_its_name_will_last(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, module: ModuleType
) -> None:
    """The directory is synced before a new file is used, or a power cut could lose the file."""
    log, synced = DeadLetterLog(tmp_path / "flights"), []

    def sync(directory: Path) -> None:
        synced.append(directory)
        if len(synced) == 1:
            raise OSError(errno.EIO, "the disk fails for a moment")

    def write() -> None:
        if module is log_module:
            log.append(encode_entry(letter(1)), 1, 0)
        else:
            log.marks.remove([1])

    monkeypatch.setattr(module, "sync_directory", sync)
    with pytest.raises(OSError, match="for a moment"):
        write()
    write()
    write()
    assert synced == 2 * [tmp_path / "flights"]


def test_folder_names_are_flat() -> None:
    """A namespaced pipeline has one flat directory name."""
    assert folder_name("team/flights") == "team~flights"


async def kept(store: DeadLetterStore) -> list[int]:
    """Return the numbers of the stored letters."""
    page, more = await store.read("flights")
    assert more is None
    return [item.number for item in page if isinstance(item, KeptLetter)]


@pytest.mark.asyncio
async def test_removed_letters_stay_away_and_free_their_segment(tmp_path: Path) -> None:
    """Removals survive restarts, and numbers are not reused even if the store becomes empty."""
    store = DeadLetterStore(tmp_path)
    await store.append("flights", [letter(number) for number in range(4)])
    await store.remove("flights", [1, 2, 99])
    assert await kept(store) == [0, 3]
    assert store.held()[0][:2] == ("flights", 2)
    await store.close()

    again = DeadLetterStore(tmp_path)
    await again.load()
    assert await kept(again) == [0, 3]
    await again.remove("flights", [0, 3])
    assert (again.held(), again.statistics()["bytes"]) == ([], 0)
    await again.close()

    third = DeadLetterStore(tmp_path)
    await third.load()
    await third.append("flights", [letter(7)])
    assert await kept(third) == [4]
    await third.close()


@pytest.mark.asyncio
async def test_letters_of_many_pipelines_keep_no_file_open(tmp_path: Path) -> None:
    """The store keeps no file open, because letters outlive their pipelines by days."""
    store = DeadLetterStore(tmp_path)
    for number in range(20):
        await store.append(f"brief-{number}", [letter(number)])
        await store.append(f"brief-{number}", [letter(number + 1)])
    opened = [entry.resolve() for entry in Path("/proc/self/fd").iterdir()]
    assert not [path for path in opened if path.is_relative_to(tmp_path)]
    assert len(list(tmp_path.rglob("*.letters"))) == 20
    await store.close()


@pytest.mark.asyncio
async def test_letters_can_be_dropped_when_the_disk_is_full(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """On a full disk whole segments can still be dropped, although a removal mark needs space."""
    store = DeadLetterStore(tmp_path)
    await store.append("flights", [letter(1), letter(2)])

    def full(descriptor: int) -> None:
        raise OSError(28, "No space left on device")

    monkeypatch.setattr(os, "fsync", full)
    with pytest.raises(DeadLetterError, match="No space left"):
        await store.remove("flights", [0])
    assert await kept(store) == [0, 1]
    monkeypatch.undo()
    await store.remove("flights", [0, 1])
    assert await kept(store) == []
    await store.close()


@pytest.mark.asyncio
async def test_what_was_sent_is_known_after_a_crash(tmp_path: Path) -> None:
    """Replay IDs survive a crash; a torn mark is discarded, and earlier ones are kept."""
    store = DeadLetterStore(tmp_path)
    await store.append("flights", [letter(number) for number in range(3)])
    await store.mark_sent("flights", [0, 1], "again-1")
    await store.remove("flights", [0])
    assert store.sent_before("flights", "again-1") == 1
    await store.close()
    with (tmp_path / "flights" / "marks").open("ab") as marks:
        marks.write(b'0000 {"letters":[[2,')

    again = DeadLetterStore(tmp_path)
    await again.load()
    page, _ = await again.read("flights")
    assert [(item.number, item.replay) for item in page] == [(1, "again-1"), (2, "")]
    await again.mark_sent("flights", [2], "again-2")
    await again.close()
    third = DeadLetterStore(tmp_path)
    await third.load()
    page, _ = await third.read("flights")
    assert [item.replay for item in page] == ["again-1", "again-2"]
    await third.close()


@pytest.mark.asyncio
async def test_letters_are_read_in_pages(tmp_path: Path) -> None:
    """A page is bounded by count and by bytes, and says where the next one begins."""
    store = DeadLetterStore(tmp_path)
    large = bytes(3 * 1024 * 1024)
    await store.append("flights", [letter(n, large) for n in range(3)])
    first, more = await store.read("flights")
    assert ([item.number for item in first], more) == ([0, 1], 2)
    last, more = await store.read("flights", first=2, count=1)
    assert ([item.number for item in last], more) == ([2], None)
    await store.close()


@pytest.mark.parametrize(
    ("one", "other", "same"),
    [
        ("no price for order 4711", "no price for order 12", True),
        ("KeyError: 'total of a'", "KeyError: 'sum'", True),
        ("UNAVAILABLE: 10.0.0.1:80 is down", "UNAVAILABLE: 10.0.0.2:81 is down", True),
        ("no price for order 4711", "no stock for order 4711", False),
    ],
)
def test_letters_are_grouped_by_how_they_failed(one: str, other: str, same: bool) -> None:
    """Grouping ignores the record-specific parts of a reason, but not the stage."""
    first, second = (replace(letter(1), reason=reason) for reason in (one, other))
    assert (group_of(first) == group_of(second)) is same
    assert group_of(first) != group_of(replace(first, stage="store"))


@pytest.mark.asyncio
async def test_names_lead_nowhere(tmp_path: Path) -> None:
    """Neither a requested name nor a symlink gives access to files outside the store."""
    elsewhere = DeadLetterStore(tmp_path / "elsewhere")
    await elsewhere.append("flights", [letter(1)])
    (tmp_path / "here").mkdir()
    (tmp_path / "here" / "link").symlink_to(tmp_path / "elsewhere" / "flights")
    store = DeadLetterStore(tmp_path / "here")
    await store.load()
    outside = str(tmp_path / "elsewhere" / "flights")
    for name in ("link", "../elsewhere/flights", outside, "..", "a\0b", "a" * 4_096):
        assert await store.read(name) == ([], None)
        await store.remove(name, [0, 1])
    assert len(read(tmp_path / "elsewhere")) == 1
    await store.close()
    await elsewhere.close()


@pytest.mark.asyncio
async def test_a_table_counts_as_its_rows_across_restarts(tmp_path: Path) -> None:
    store = DeadLetterStore(tmp_path)
    await store.append("flights", [letter(0), replace(letter(1), rows=300), letter(2)])
    await store.load()
    assert store.held()[0][1] == 302
    await store.remove("flights", [1])
    assert store.held()[0][1] == 2


@pytest.mark.asyncio
async def test_a_row_that_a_replay_rejects_again_is_stored_once(tmp_path: Path) -> None:
    first, second = (replace(letter(0), row=row, lineage=f"{row:032x}") for row in (3, 4))
    await DeadLetterStore(tmp_path).append("flights", [first])
    store = DeadLetterStore(tmp_path)
    await store.load()
    await store.append("flights", [first, second])
    await store.append("flights", [second])
    assert read(tmp_path) == [first, second]

    failed_again = replace(first, row=None)  # Its redrive then removes the first dead letter.
    await store.append("flights", [failed_again])
    await store.remove("flights", [0])
    await store.append("flights", [first])
    assert read(tmp_path)[-2:] == [failed_again, first]


@pytest.mark.asyncio
async def test_a_heartbeat_during_a_removal_sees_a_valid_count(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Between deleting a segment and its marks, the log's own count is negative."""
    store, seen = DeadLetterStore(tmp_path), []
    await store.append("p", [DeadLetter("p", "work", "bad", 1)] * 2)
    await store.remove("p", [0])
    monkeypatch.setattr("os.fsync", lambda _: seen.extend(store.held()))
    await store.remove("p", [1])
    assert {letters for _, letters, _ in seen} == {1}
    assert not store.held()

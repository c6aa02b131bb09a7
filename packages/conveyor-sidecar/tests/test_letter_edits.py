"""Edits of dead letters are durable, atomic, audited, and exclusive with redrives."""

import asyncio
from dataclasses import replace
from hashlib import sha256
from pathlib import Path
from types import SimpleNamespace

import pytest

from conveyor_grpc.errors import ConflictError, InvalidRequestError, NotFoundError, RefusedError
from conveyor_grpc.wire import dead_letters_pb2 as wire
from conveyor_sdk.wire.record_pb2 import Record
from conveyor_sidecar.dead_letters import DeadLetter, DeadLetterStore
from conveyor_sidecar.dead_letters.service import DeadLettersServicer
from conveyor_sidecar.routing.routing_table import RoutingTable

pytestmark = pytest.mark.asyncio

P = "default/p"
OLD, NEW, OTHER = (Record(payload=b"secret %d" % n).SerializeToString() for n in range(3))
LETTER = DeadLetter(P, "work", "bad", 1, ordinal=7, path=3, size=len(OLD), record=OLD)
CALL = SimpleNamespace(peer=lambda: "ipv4:127.0.0.1:1")


async def opened(directory: Path, *letters: DeadLetter):
    store = DeadLetterStore(directory)
    await store.load()
    await store.append(P, letters)
    service = DeadLettersServicer(
        store, RoutingTable(), None, None, None, on_redrive=lambda: None, sidecar_id="a"
    )
    return store, service


async def edit(service, old: bytes, new: bytes, number: int = 0):
    request = wire.EditLetterRequest(
        pipeline=P, number=number, expected_sha256=sha256(old).hexdigest(), record=new
    )
    return await service.Edit(request, CALL)


async def first(store: DeadLetterStore) -> DeadLetter:
    return (await store.read(P))[0][0].letter


async def test_one_of_two_concurrent_edits_is_stored(tmp_path: Path, caplog) -> None:
    """It survives a restart with its ID and original, and is deleted with its dead letter."""
    _, service = await opened(tmp_path, LETTER, LETTER)
    edits = edit(service, OLD, NEW), edit(service, OLD, OTHER)
    assert isinstance((await asyncio.gather(*edits, return_exceptions=True))[1], ConflictError)
    assert [line.outcome for line in caplog.records] == ["done", "conflict"]
    digests = f"{sha256(OLD).hexdigest()} to {sha256(NEW).hexdigest()}"
    assert caplog.records[0].what == f"dead letter 0@a of {P} from sha256 {digests}"
    store, service = await opened(tmp_path)
    expected = replace(LETTER, record=NEW, unedited=OLD, edited_by="anonymous")
    assert replace(await first(store), edited_at_ms=0) == expected
    await store.remove(P, [0])
    assert not list((tmp_path / "default~p").glob("*.edit"))
    with pytest.raises(NotFoundError):
        await edit(service, OLD, NEW)


async def test_a_rejected_edit_changes_nothing(tmp_path: Path, monkeypatch) -> None:
    """That includes a failing disk."""
    store, service = await opened(tmp_path, LETTER)
    large, table = Record(payload=bytes(5_000_000)), Record(table={"rows": 2})
    for record in (b"", b"\xff", large.SerializeToString(), table.SerializeToString()):
        with pytest.raises(InvalidRequestError):
            await edit(service, OLD, record)

    def full(_: int) -> None:
        raise OSError("no space")

    monkeypatch.setattr("os.fsync", full)
    with pytest.raises(RefusedError, match="no space"):
        await edit(service, OLD, NEW)
    assert await first(store) == LETTER


async def test_a_record_that_may_be_in_flight_is_not_edited(tmp_path: Path) -> None:
    """A stage would ignore the second version as a duplicate."""
    store, service = await opened(tmp_path, LETTER)
    redrive = service.Redrive(wire.RedriveRequest(selection={"pipeline": P}, replay="r"), CALL)
    await anext(redrive)
    with pytest.raises(ConflictError, match="being redriven"):
        await edit(service, OLD, NEW)
    await redrive.aclose()
    await service.close()
    await store.mark_sent(P, [0], "r")
    _, service = await opened(tmp_path)
    with pytest.raises(RefusedError, match="unfinished redrive"):
        await edit(service, OLD, NEW)


async def test_a_corrupt_edit_leaves_no_record_until_it_is_reverted(tmp_path: Path) -> None:
    """A redrive must not silently send the original instead."""
    store, service = await opened(tmp_path, LETTER)
    await edit(service, OLD, NEW)
    (tmp_path / "default~p" / "0.edit").write_bytes(b"torn")
    assert await first(store) == replace(LETTER, record=b"", unedited=OLD)
    await edit(service, b"", OLD)
    assert await first(store) == LETTER

"""A checkpoint file is either intact or rejected."""

from __future__ import annotations

import gzip
from collections.abc import Callable
from pathlib import Path

import pytest

from conveyor_control.backups.archive import Archive
from conveyor_control.store.urls import open_store
from conveyor_operations.checkpoints.file import (
    Checkpoint,
    CheckpointError,
    CheckpointWriter,
    Header,
    SavedPosition,
    SavedStage,
)
from conveyor_operations.checkpoints.locations import listed, read, told
from conveyor_operations.errors import (
    MissingError,
    OperationError,
)
from conveyor_sdk.wire.state_pb2 import StateEntry

HEADER = Header(
    pipeline="default/shop",
    taken_ms=1_766_333_000_000,
    document={"spec": {"source": "orders"}},
    positions=[SavedPosition(stage="orders", partition="a", ordinal=7, position="0007")],
    stages=[SavedStage(stage="per-hour", service="per-hour")],
)
ENTRIES = [
    StateEntry(name="windows 1h", key='"tea"', start=1, until=2**62, value='{"ü": 17}'),
    StateEntry(name="values", key='"x\\n"', start=0, until=0, value="null"),
]
VERSION_1 = b"""\
{"conveyor_checkpoint":1,"pipeline":"default/shop","taken_ms":1766333000000,"document":\
{"spec":{"source":"orders"}},"positions":[{"stage":"orders","partition":"a","ordinal":7,\
"position":"0007"}],"stages":[{"stage":"per-hour","service":"per-hour","own_tables":false}]}
["per-hour","windows 1h","\\"tea\\"",1,4611686018427387904,"{\\"\xc3\xbc\\": 17}"]
["per-hour","values","\\"x\\\\n\\"",0,0,"null"]
{"entries":2,"sha256":"DIGEST"}
"""


def written(path: Path) -> Path:
    """Write a checkpoint file."""
    with CheckpointWriter(path, HEADER) as writer:
        for one in ENTRIES:
            writer.add("per-hour", [(one.name, one.key, one.start, one.until, one.value)])
    return path


def test_what_was_written_is_read(tmp_path: Path) -> None:
    """The lines are in format version 1, which every later release must read."""
    path = written(tmp_path / "new" / "shop.checkpoint")
    assert [one.name for one in path.parent.iterdir()] == [path.name]
    found = Checkpoint(path)
    assert found.header == HEADER
    assert found.entries == {"per-hour": 2}
    assert [one[1:] for one in found.of_stage("per-hour")] == [
        (one.name, one.key, one.start, one.until, one.value) for one in ENTRIES
    ]
    assert not [*found.of_stage("other")]
    lines = gzip.decompress(path.read_bytes())
    digest = lines.rpartition(b'"sha256":"')[2][:64]
    assert lines == VERSION_1.replace(b"DIGEST", digest)


def test_what_failed_leaves_no_file(tmp_path: Path) -> None:
    """An existing file is left unchanged."""
    path = written(tmp_path / "shop.checkpoint")
    before = path.read_bytes()
    with pytest.raises(KeyError), CheckpointWriter(path, HEADER):
        raise KeyError
    assert [path] == [*tmp_path.iterdir()]
    assert path.read_bytes() == before


def _cut(data: bytes) -> bytes:
    return data[: len(data) // 2]


def _last_line_missing(data: bytes) -> bytes:
    return gzip.compress(b"".join(gzip.decompress(data).splitlines(keepends=True)[:-1]))


def _changed(data: bytes) -> bytes:
    return gzip.compress(gzip.decompress(data).replace(b"tea", b"Tea"))


def _later(data: bytes) -> bytes:
    text = gzip.decompress(data)
    return gzip.compress(text.replace(b'"conveyor_checkpoint":1', b'"conveyor_checkpoint":2'))


@pytest.mark.parametrize(
    ("harm", "said"),
    [
        (_cut, "is truncated"),
        (_last_line_missing, "is corrupt"),
        (_changed, "is corrupt"),
        (_later, "written by a later release"),
        (lambda _: b"hello", "is not a checkpoint, or"),
        (lambda _: gzip.compress(b"hello"), "is not a checkpoint"),
        (lambda _: gzip.compress(b"[]"), "is not a pipeline checkpoint"),
        (lambda _: gzip.compress(b""), "is not a checkpoint"),
        (lambda _: gzip.compress(b'{"conveyor_checkpoint":1}'), "pipeline: Field required"),
    ],
)
def test_a_damaged_file_is_refused(
    tmp_path: Path, harm: Callable[[bytes], bytes], said: str
) -> None:
    """It is rejected before anything is restored."""
    path = written(tmp_path / "shop.checkpoint")
    path.write_bytes(harm(path.read_bytes()))
    with pytest.raises(CheckpointError, match=said):
        Checkpoint(path)


def test_a_folder_names_files_by_their_paths(tmp_path: Path) -> None:
    """A corrupt checkpoint is listed too."""
    path = written(tmp_path / "shop.checkpoint")
    (tmp_path / "broken.checkpoint").write_bytes(b"?")
    assert [(one.name, one.pipeline) for one in listed(str(tmp_path))] == [
        (str(path), "default/shop"),
        (str(tmp_path / "broken.checkpoint"), ""),
    ]
    with read(str(path)) as found:
        assert found.header == HEADER
    with pytest.raises(OperationError, match=r"directory .* does not exist"):
        listed(str(tmp_path / "none"))


def test_whole_ones_in_a_bucket_have_numbers(tmp_path: Path) -> None:
    """The first release with checkpoints wrote them this way."""
    path, url = written(tmp_path / "shop.checkpoint"), (tmp_path / "bucket").as_uri()
    archive = Archive(open_store(url), "default/shop")
    for _ in range(2):
        told(archive.save(path, {"taken_ms": HEADER.taken_ms, "entries": 2}, token=0))
    assert {one.name for one in listed(url)} == {f"{url}#default/shop/{one}" for one in (1, 2)}
    with read(f"{url}#default/shop/2") as found:
        assert found.header == HEADER
    for missing in (f"{url}#default/shop/3", url, str(tmp_path / "none")):
        with pytest.raises(OperationError) as failed, read(missing):
            pass
        assert isinstance(failed.value, MissingError)

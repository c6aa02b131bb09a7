"""`csv_rows` on arbitrary files.

A file gives rows or a clear error, and a source that resumes at a row's offset gets the same rows
after it.
"""

from __future__ import annotations

import tempfile
from pathlib import Path
from typing import Any

from conveyor_sdk.csv_files import csv_rows
from conveyor_sdk.errors import Busy
from harness.fuzzing.script import Script

OPTIONS: list[dict[str, Any]] = [
    {},
    {"delimiter": ";"},
    {"header_line": 2},
    {"columns": ["a", "b"]},
    {"encoding": "utf-16"},
    {"encoding": "shift_jis"},
]


def _read(path: Path, resume: int | None, options: dict[str, Any]) -> tuple[list[Any], bool]:
    """Return the rows with their offsets, and whether the rest of the file was rejected."""
    rows: list[Any] = []
    try:
        rows.extend(csv_rows(path, resume, **options))
    except Busy as error:
        assert path.name in str(error)
        return rows, True
    return rows, False


def check(data: bytes) -> None:
    """Read a file, then resume in it."""
    script = Script(data)
    options, resume_after = OPTIONS[script.number() % len(OPTIONS)], script.number()
    with tempfile.NamedTemporaryFile(buffering=0) as file:
        file.write(script.rest())
        rows, is_rejected = _read(Path(file.name), None, options)
        offsets = [offset for _, offset in rows]
        assert offsets == sorted(set(offsets))
        if rows:
            done = resume_after % len(rows)
            resumed = _read(Path(file.name), offsets[done] + 1, options)
            assert resumed == (rows[done + 1 :], is_rejected)


_TABLE = 'id,name,amount\r\n1,"Zoë, ""Z""\nJr",2.50\r\n2,Bo,\r\n3,Al,1,extra'
SEEDS = [
    b"\0\0" + _TABLE.encode(),
    b"\0\1" + _TABLE.encode("utf-16"),
    b"\0\0" + _TABLE.replace(",", ";").encode("cp1252"),
    b"\0\0\xef\xbb\xbfsep=|\na|b\n1|2\n3|4\n",
    b"\0\0Sales report\nExported:,2026-01-31\n\n# a comment\nday\tsum\n2026-01-01\t$1\n12:30\t2\n",
    b"\0\0```\n#id , name \r1 , a \r2 , b \r```",
]

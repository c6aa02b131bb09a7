"""The project of docs/singer.md runs with real taps, which are installed once."""

import json
import os
import re
import sqlite3
import subprocess
import sys
from contextlib import closing
from pathlib import Path

import pytest
from harness.servers.programs import cached, fetch

from conveyor_cli.processes import program
from conveyor_connectors.singer.source import SingerSource
from conveyor_connectors.testing import Sidecar

pytestmark = [pytest.mark.long, pytest.mark.servers, pytest.mark.timeout(600)]
PAGE = Path(__file__).parents[1] / "docs" / "singer.md"


def installed(tap: str, version: str) -> Path:
    def install(directory: Path) -> None:
        fetch([sys.executable, "-m", "venv", directory])
        fetch([directory / "bin/pip", "install", "--no-compile", f"{tap}=={version}"])

    return cached(f"{tap}-{version}", install)


def test_a_second_run_reads_only_new_files(tmp_path: Path) -> None:
    for name, text in re.findall(r'```yaml title="(.*?)"\n(.*?)```', PAGE.read_text(), re.DOTALL):
        (tmp_path / name).write_text(text)
    (tmp_path / "taps").mkdir()
    (tmp_path / "taps/spreadsheets").symlink_to(installed("tap-spreadsheets", "1.1.2"))
    (tmp_path / "inbox").mkdir()
    for number, name in enumerate(["Zoë", "Ada"], 1):
        file = tmp_path / f"inbox/{number}.csv"
        file.write_text(f"id,name\n{number},{name}\n")
        os.utime(file, (number * 1000, number * 1000))
        command = [program("conveyor"), "run", tmp_path, "--timeout", "100s"]
        done = subprocess.run(command, capture_output=True, text=True, check=False)
        assert done.returncode == 0, done.stderr
        with closing(sqlite3.connect(tmp_path / "shop.db")) as db, db:
            assert db.execute("DELETE FROM customers RETURNING name").fetchall() == [(name,)]


def test_streams_are_discovered_and_records_have_keys_and_types(tmp_path: Path) -> None:
    row = {"id": 2**63 - 1, "day": "2024-02-29", "tags": ["a"]}
    (tmp_path / "a.jsonl").write_text(json.dumps(row))
    settings = json.dumps({"path": "*.jsonl", "primary_keys": ["id"]})
    config = {"tap": "jsonl", "directory": tmp_path, "settings": settings}
    with Sidecar(tmp_path, timeout=120) as sidecar:
        sidecar.commands["jsonl"] = str(installed("tap-jsonl", "0.3.1") / "bin/tap-jsonl")
        (finding,) = sidecar.check(SingerSource, config | {"streams": "other"})
        assert "has no stream 'other'; choose from jsonl" in finding.message
        result = sidecar.start(SingerSource, config).open().read()
    (record,) = result.records
    assert result.rows[0].items() >= row.items()
    assert record.key == b"9223372036854775807"
    assert '"id":"integer","day":"date","tags":"json"' in record.headers["conveyor-columns"]

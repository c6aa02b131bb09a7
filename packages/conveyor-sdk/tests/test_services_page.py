"""The shop of the pages about services, as somebody builds it who follows them."""

from __future__ import annotations

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

DOCS = Path(__file__).parents[3] / "docs"
PAGES = "".join((DOCS / f"{name}.md").read_text() for name in ("services", "exactly-once", "state"))


@pytest.mark.processes
def test_the_pages_can_be_followed(tmp_path: Path) -> None:
    """Their files are written part by part; the command passes, and the source reads its folder."""
    for name, text in re.findall(r"```python (\S+)\n(.*?)```", PAGES, re.DOTALL):
        with (tmp_path / name).open("a") as file:
            file.write(text)
    (tmp_path / "orders").mkdir()
    (tmp_path / "orders" / "monday.jsonl").write_text('{"product": "tea"}\n{"product": "cup"}\n')
    (tmp_path / "test_source.py").write_text(
        "from conveyor_sdk.testing import run_pipeline\n"
        "from shop import orders\n\n"
        "def test_it_goes_on_where_it_was():\n"
        "    run = run_pipeline(orders, resume={'monday.jsonl': 1})\n"
        "    assert run.written == [{'product': 'cup'}]\n\n"
        "def test_what_comes_twice_is_added_once():\n"
        "    from conveyor_sdk.testing import source_of\n"
        "    from totals import first, first_sales, totals\n"
        "    sales = [{'product': 'tea', 'total': 2}, {'product': 'tea', 'total': 3}]\n"
        "    run_pipeline(source_of(sales), totals, duplicate=True)\n"
        "    assert first.execute('SELECT * FROM totals').fetchall() == [('tea', 5)]\n"
        "    run = run_pipeline(source_of(sales), first_sales)\n"
        "    assert [sale['total'] for sale in run.written] == [2]\n\n"
        "def test_a_state_stays():\n"
        "    from datetime import datetime, timedelta, timezone\n"
        "    from conveyor_sdk import Record\n"
        "    from conveyor_sdk.testing import source_of\n"
        "    from prices import per_hour, price_changes\n"
        "    offers = [{'product': 'tea', 'price': price} for price in (3, 3, 4)]\n"
        "    run = run_pipeline(source_of(offers), price_changes)\n"
        "    assert [offer['before'] for offer in run.written] == [None, '3']\n"
        "    noon = datetime(2026, 1, 1, 12, tzinfo=timezone.utc)\n"
        "    sales = [\n"
        "        Record({'total': 2}, key='tea', event_time=noon + timedelta(hours=hour))\n"
        "        for hour in (0, 0, 1, 1)\n"
        "    ]\n"
        "    run = run_pipeline(source_of(sales), per_hour, batch=1, max_out_of_orderness=0)\n"
        "    assert [hour['total'] for hour in run.written] == [4, 4]\n\n"
        "def test_objects_are_read_as_files():\n"
        "    from conveyor_sdk.testing import source_of\n"
        "    from archive import archive, sold\n"
        "    run_pipeline(source_of([{'product': 'tea'}]), archive, crashes=0.3)\n"
        "    assert [data for _, data in sold.committed('tea')] == [b'product\\ntea\\n']\n\n"
        "def test_a_call_appears_as_one_file():\n"
        "    from pathlib import Path\n"
        "    from conveyor_sdk.testing import source_of\n"
        "    from exports import export\n"
        "    run_pipeline(source_of([{'total': 2}, {'total': 3}]), export, duplicate=True)\n"
        "    (file,) = Path('exports').iterdir()\n"
        "    assert file.suffix == '.json'\n"
        "    assert file.read_text().count('total') == 2\n"
    )
    (command,) = re.findall(r"^\$ python (.*)$", PAGES, re.MULTILINE)
    tests = ["test_source.py", "test_prices.py"]
    done = subprocess.run(
        [sys.executable, *command.split(), *tests, "-p", "no:cacheprovider"],
        cwd=tmp_path,
        env={**os.environ, "PYTHONPATH": os.pathsep.join(filter(None, sys.path))},
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
    )
    assert done.returncode == 0, done.stdout + done.stderr
    assert "8 passed" in done.stdout

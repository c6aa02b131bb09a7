"""Complete windows are emitted after a burst, while the source is neither idle nor finished."""

from __future__ import annotations

import re
import shutil
import signal
from pathlib import Path

import pytest
from harness.dev_session import running

pytestmark = [pytest.mark.long, pytest.mark.timeout(280)]

APP = Path(__file__).parent / "apps" / "burst_services.py"
MANIFEST = """\
apiVersion: conveyor/v1
kind: Pipeline
metadata: {name: bursts}
spec:
  stages:
    - {id: sales, source: sales, watermark: {maxOutOfOrderness: 0s, idleTimeout: 1h}}
    - {id: minutes, transform: minutes}
    - {id: hours, transform: hours}
    - {id: records, transform: records}
    - {id: paid, transform: paid}
    - {id: unpaid, transform: unpaid}
    - {id: printed, sink: printed}
  edges:
    - {from: sales, to: minutes}
    - {from: minutes, to: hours}
    - {from: hours, to: printed}
    - {from: sales, to: records}
    - {from: records, to: printed}
    - {from: sales, to: paid}
    - {from: sales, to: unpaid}
    - {from: paid, to: unpaid}
    - {from: unpaid, to: printed}
"""


def test_queries_operators_and_handlers_emit_without_a_further_row(tmp_path: Path) -> None:
    shutil.copy(APP, tmp_path)
    (tmp_path / "bursts.yaml").write_text(MANIFEST)
    log = (tmp_path / "dev.log").read_text
    wanted: list[str] = []
    with running(tmp_path, signal.SIGINT) as wait_for:
        for hour in range(2):
            (tmp_path / f"send-{hour}").touch()
            wanted.extend(["hours 60", "records 60", f"unpaid {60 * hour + 30}"])
            wait_for(lambda: sorted(re.findall(r"result: (\w+ \d+)", log())) == sorted(wanted))
        summary = r"124 read, 6 written, 2 filtered, \d+ consumed by stateful stages, 0 dead"
        wait_for(lambda: bool(re.search(summary, log())))

"""The program in the README runs as it is printed."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

README = Path(__file__).parent.parent / "README.md"


def test_the_example_runs(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    (sample,) = re.findall(r"```python\n(.*?)```", README.read_text(), re.DOTALL)
    monkeypatch.chdir(tmp_path)
    exec(sample, {})
    assert capsys.readouterr().out.splitlines() == [
        "1 5000 127.0.0.1:50051",
        "Pipeline default/flights flights.yaml:4",
        "['apiVersion', 'kind', 'metadata', 'spec']",
    ]

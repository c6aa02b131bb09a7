"""The sample in the manual's page about Delta Lake runs as it is printed."""

import re
import runpy
from pathlib import Path

PAGE = Path(__file__).parents[3] / "docs" / "delta-lake.md"


def test_the_sample_passes(tmp_path, monkeypatch):
    (sample,) = re.findall(r'```python title="test_lake.py"\n(.*?)```', PAGE.read_text(), re.DOTALL)
    (tmp_path / "sample.py").write_text(sample)
    monkeypatch.chdir(tmp_path)
    runpy.run_path("sample.py")["test_a_price_is_never_rounded"]()

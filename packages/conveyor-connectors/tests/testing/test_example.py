"""Runs the connector of docs/write-a-connector.md, and compares the page with its files."""

import re
import tomllib
from importlib.metadata import EntryPoint
from pathlib import Path

from logfmt_connector import LogfmtSource
from test_logfmt_connector import (  # noqa: F401 - pytest collects them here
    TestLogfmt,
    test_a_replaced_file_stops_the_source,
)

from conveyor_connectors.catalog import GROUP, Catalog

ROOT = Path(__file__).parents[4]
EXAMPLE = ROOT / "examples/logfmt_connector"


def test_the_entry_point_registers_the_connector():
    entries = tomllib.loads((EXAMPLE / "pyproject.toml").read_text())["project"]["entry-points"]
    catalog = Catalog(EntryPoint(name, value, GROUP) for name, value in entries[GROUP].items())
    assert catalog.load_runnable("logfmt", "source") is LogfmtSource


def test_the_page_shows_the_files():
    page = (ROOT / "docs/write-a-connector.md").read_text()
    shown = dict(re.findall(r'^```\w+ title="(.+?)"\n(.*?)^```', page, re.MULTILINE | re.DOTALL))
    assert shown.keys() == {"logfmt_connector.py", "test_logfmt_connector.py", "pyproject.toml"}
    for name, text in shown.items():
        assert text in (EXAMPLE / name).read_text(), name

"""Command-line options of the test suite."""

import pytest


def pytest_addoption(parser: pytest.Parser) -> None:
    """Add `--rewrite`, which regenerates the scripts' transcripts from current behaviour."""
    parser.addoption("--rewrite", action="store_true", help="renew the transcripts of the scripts")

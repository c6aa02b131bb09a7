"""Shipped code reads other threads' frames only through `thread_stack`, which cannot crash."""

import re
from pathlib import Path

PACKAGES = Path(__file__).resolve().parents[2] / "packages"
UNSAFE = re.compile(r"_current_frames|dump_traceback|faulthandler\.register")


def test_only_identical_copies_of_thread_stack_read_other_threads_frames():
    sources = {path: path.read_text() for path in PACKAGES.glob("*/src/**/*.py")}
    readers = {path: text for path, text in sources.items() if UNSAFE.search(text)}
    assert {path.name for path in readers} == {"thread_stack.py"}
    assert len(set(readers.values())) == 1

"""Selects the compiled or the pure-Python loops.

The compiled loops (`loops.py`) are used if the installed wheel has them, unless `CONVEYOR_NATIVE`
is `false`. Everything also works without them, because callers check `COMPILED` first. `record_run`
and `record_slots` are used in both cases.
"""

from __future__ import annotations

import contextlib
import os
from typing import TYPE_CHECKING

from conveyor_sdk.carrier import (
    json_spans,
    loops,
    payloads,
    record_fields,
    record_run,
    record_slots,
)

__all__ = [
    "COMPILED",
    "VARIABLE",
    "description",
    "json_spans",
    "loops",
    "payloads",
    "record_fields",
    "record_run",
    "record_slots",
]

VARIABLE = "CONVEYOR_NATIVE"

COMPILED = False
"""Whether `loops` is the compiled module and should be used."""

if not TYPE_CHECKING and os.environ.get(VARIABLE, "").lower() not in {"false", "0", "no", "off"}:
    with contextlib.suppress(ImportError):
        from conveyor_sdk.carrier import _loops as loops

        COMPILED = True
    with contextlib.suppress(ImportError):
        from conveyor_sdk.carrier import _payloads as payloads
        from conveyor_sdk.carrier import _record_run as record_run
    with contextlib.suppress(ImportError):
        from conveyor_sdk.carrier import _record_fields as record_fields
    with contextlib.suppress(ImportError):
        from conveyor_sdk.carrier import _record_slots as record_slots
    with contextlib.suppress(ImportError):
        from conveyor_sdk.carrier import _json_spans as json_spans


def description() -> str:
    """Return which implementation is in use, for display."""
    return "native" if COMPILED else "pure Python"

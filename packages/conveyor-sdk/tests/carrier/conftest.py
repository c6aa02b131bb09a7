"""Runs the tests of the record loops with each of their implementations."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from conveyor_sdk.carrier import loops, native, payloads, record_fields, record_run, record_slots


@pytest.fixture(scope="module", params=["plain Python", "compiled", "interpreted"])
def each_kind_of_loops(request: pytest.FixtureRequest) -> Iterator[None]:
    """Run in plain Python, with the compiled loops, and with their source interpreted."""
    with pytest.MonkeyPatch.context() as patch:
        if request.param == "compiled" and not native.COMPILED:
            pytest.skip("the loops are not compiled here")
        if request.param == "interpreted":
            patch.setattr(native, "loops", loops)
            patch.setattr(native, "payloads", payloads)
            patch.setattr(native, "record_fields", record_fields)
        if request.param != "compiled":
            patch.setattr(native, "record_run", record_run)
            patch.setattr(native, "record_slots", record_slots)
        patch.setattr(native, "COMPILED", request.param != "plain Python")
        yield

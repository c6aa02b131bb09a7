"""The lookup example in docs/manifests.md behaves as documented."""

from __future__ import annotations

import re
import sys
from pathlib import Path

import pytest
from harness.deployment import deployed

PAGE = Path(__file__).parents[1] / "docs" / "manifests.md"


def shown(language: str) -> str:
    """Return the first example in a language in the part about lookups."""
    part = PAGE.read_text().partition("## Lookup stages")[2]
    found = re.search(rf"```{language}\n(.*?)```", part, re.DOTALL)
    assert found is not None
    return found[1]


@pytest.mark.asyncio
async def test_the_lookup_example_prints_what_the_page_shows(tmp_path: Path) -> None:
    """The example prints the documented output, and other `miss` values produce dead letters."""
    service = tmp_path / "people.py"
    service.write_text(shown("python"))
    manifest = shown("yaml")
    with_person = [line for line in shown("text").splitlines() if "None" not in line]
    async with deployed(tmp_path, routers=1) as running:
        process, _ = running.cluster.add_service("people", [sys.executable, str(service)])
        running.cluster.start()
        await running.wait_for_services(3)
        for miss, printed, cause in (
            ("pass", shown("text").splitlines(), ""),
            ("dead-letter", with_person, "reject  2 "),
            ("retry", with_person, "retry  2 "),
        ):
            before = len(orders(process.tail(1_000)))
            text = manifest.replace("name: people", f"name: {miss}").replace("pass", miss)
            await running.apply(text)
            await running.wait_for_phase(miss, "Completed")
            assert sorted(orders(process.tail(1_000))[before:]) == sorted(printed)
            letters = await running.conveyor("dlq", "ls", miss)
            assert " ".join(cause.split()) in " ".join(letters.split())
            assert ("reject" in letters or "retry" in letters) == bool(cause)


def orders(log: str) -> list[str]:
    """Return what the sink has printed."""
    return [line for line in log.splitlines() if re.match(r"\d \w+ \w+$", line)]

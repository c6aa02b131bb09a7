"""docs/status.md says what to do about each reason that `conveyor why` can give."""

from __future__ import annotations

import ast
import inspect
import re
from pathlib import Path

from conveyor_operations.overview import why

PAGE = Path(__file__).parents[4] / "docs" / "status.md"


def shown(sentence: ast.expr) -> str:
    """Return a message as the page shows it, with `…` for each placeholder."""
    if isinstance(sentence, ast.Constant):
        return str(sentence.value)
    if isinstance(sentence, ast.FormattedValue):
        return why.WAITS_FOR_CONFIG if ast.unparse(sentence.value) == "WAITS_FOR_CONFIG" else "…"
    assert isinstance(sentence, ast.JoinedStr)
    return "".join(map(shown, sentence.values))


def test_the_page_has_every_reason_and_no_other() -> None:
    """The page uses the command's exact wording."""
    reasons = {
        shown(call.args[1])
        for call in ast.walk(ast.parse(inspect.getsource(why)))
        if isinstance(call, ast.Call) and getattr(call.func, "id", "") == "Cause"
        # Skip reused explanations, and silent sidecars, which have their own section.
        if not isinstance(call.args[1], ast.Attribute | ast.Call)
    }
    table = PAGE.read_text().partition("## What `conveyor why` says")[2].partition("\n## ")[0]
    rows = re.findall(r"^\| ([^|]+) \| [^|]+ \|$", table, re.MULTILINE)
    assert set(rows) - {"Message"} == reasons

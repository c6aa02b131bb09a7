"""The tables in `docs/internals/raft.md` match the code.

`tools/tests` checks its links, with those of the other pages.
"""

from __future__ import annotations

import ast
import dataclasses
import re
from pathlib import Path
from typing import get_args

import pytest

from conveyor_raft.core import progress
from conveyor_raft.core.messages import Body
from conveyor_raft.core.output import Output
from conveyor_raft.core.types import RaftRole
from conveyor_raft.testing import violated
from conveyor_raft.testing.swarm import Knobs

DOCUMENT = Path(__file__).parents[3] / "docs" / "internals" / "raft.md"
TEXT = DOCUMENT.read_text()
CLUSTER = {"nodes", "spares", "learners", "options"}


def table(head: str) -> list[list[str]]:
    """Return the cells of the rows below a table header."""
    lines = TEXT[TEXT.index(f"\n{head}\n") :].lstrip("\n").split("\n\n")[0].splitlines()
    return [[cell.strip() for cell in line.strip("|").split(" | ")] for line in lines[2:]]


def words(cells: list[str]) -> list[str]:
    """Return the spans in backticks."""
    return re.findall(r"`([^`]+)`", " ".join(cells))


def test_every_output_is_in_the_table():
    """The table lists every field of `Output`, in any order."""
    rows = table("| Field | Content | Waits for |")
    assert sorted(words([row[0] for row in rows])) == sorted(
        field.name for field in dataclasses.fields(Output)
    )


@pytest.mark.parametrize(
    "head",
    [
        "| Message | Sent | Reason |",
        "| Message | Follower | Pre-candidate, candidate | Leader |",
    ],
)
def test_every_message_is_in_the_tables(head):
    """Each table lists every message exactly once."""
    assert sorted(words([row[0] for row in table(head)])) == sorted(
        body.__name__ for body in get_args(Body)
    )


def test_every_role_and_state_is_in_the_tables():
    """The tables list every node role, and only progress states that exist."""
    roles = words([row[0] for row in table("| Role | State | On its deadline |")])
    assert roles == ["".join(map(str.title, role.name.split("_"))) for role in RaftRole]
    states = words([row[0] for row in table("| State | Meaning | Ends on |")])
    assert all(hasattr(progress, name) for name in states)


def test_every_fault_is_in_the_table():
    """The table lists exactly the simulator's fault settings."""
    named = words([row[1] for row in table("| Fault | Setting | Range |")])
    assert sorted(named) == sorted({field.name for field in dataclasses.fields(Knobs)} - CLUSTER)


def test_every_rule_is_in_the_table():
    """The table lists every name with which the simulator raises `Violated`."""
    raised = set()
    for file in Path(violated.__file__).parent.glob("*.py"):
        for node in ast.walk(ast.parse(file.read_text())):
            if isinstance(node, ast.Call) and getattr(node.func, "id", "") == "Violated":
                name = node.args[0]
                assert isinstance(name, ast.Constant), f"a rule of {file.name} has no fixed name"
                raised.add(name.value)
    assert sorted(row[0] for row in table("| Invariant | Meaning |")) == sorted(raised)

"""`conveyor seek` against a real router. Integration tests check that sources follow it."""

from pathlib import Path

import pytest

pytestmark = pytest.mark.usefixtures("deployed")


def test_a_dry_run_changes_nothing(run, data, deployed: Path) -> None:
    """The output shows both positions. A real seek stores the source's own bytes."""
    words = ("seek", "flights", "--partition", "2", "--to", "0x00ff")
    said = "default/flights flights 2: from the beginning to 0x00ff"
    moved, warning = run(*words, "--dry-run").stdout.splitlines()
    assert moved == f"{said} (dry run)"
    assert "sink 'warehouse' writes the reread records again" in warning
    assert data("get", "positions", "flights")["items"] == []
    assert run(*words).stdout.splitlines() == [said, warning]
    (found,) = data("get", "positions", "flights")["items"]
    assert (found["partition"], found["position"]) == ("2", "base64:AP8=")
    refused = run("seek", "flights", "--partition", "1", "--to", "b.csv", code=1).stderr
    assert "the last committed one is base64:AP8=" in refused
    answer = data("seek", "flights", "--to", "start")
    assert [one["position"] for one in answer["before"]] == [None, "base64:AP8="]
    assert data("get", "positions", "flights")["items"] == []


@pytest.mark.parametrize(
    ("words", "code", "text"),
    [
        (("flights",), 2, "Missing option '--to'"),
        (("flights", "--to", "0xyz"), 2, "is not hexadecimal"),
        (("flights", "--to", str(2**63)), 2, "above the highest offset"),
        (("flights", "--to", "x"), 1, "choose one of: 1, 2"),
        (("flights", "--to", "5", "--partition", "1"), 1, "has no stable offsets"),
        (("flights", "--to", "b.csv", "--partition", "1"), 1, 'give j["b.csv"] if it uses'),
        (("flights", "--to", "base64:x", "--partition", "1"), 2, "is not base64"),
        (("nothing", "--to", "start"), 3, "there is no pipeline 'default/nothing'"),
    ],
)
def test_mistakes_are_told(run, words: tuple[str, ...], code: int, text: str) -> None:
    """Each mistake has the exit code of its kind."""
    assert text in run("seek", *words, code=code).stderr

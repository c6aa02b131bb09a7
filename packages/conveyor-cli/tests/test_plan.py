"""`conveyor plan` against a real router."""

from collections.abc import Callable
from pathlib import Path
from typing import Any

from click.testing import Result

Run = Callable[..., Result]
Data = Callable[..., Any]


def test_nothing_new_is_exit_code_0(run: Run, deployed: Path) -> None:
    """Scripts need not parse the output."""
    assert run("plan", "-f", str(deployed)).stdout == "1 unchanged\n"


def test_each_change_is_told_with_what_follows(run: Run, deployed: Path, tmp_path: Path) -> None:
    """The plan lists changed keys, stages that start and stop, and what the pipeline waits for."""
    path = tmp_path / "changed.yaml"
    path.write_text(deployed.read_text().replace("    - enrich\n", "    - enrich\n    - enrch\n"))
    found = run("plan", "-f", str(path), code=6).stdout
    assert found.startswith("~ Pipeline default/flights is changed\n")
    assert "  + spec.stages[enrch]: {id: enrch, transform: enrch" in found
    assert "no Transform named 'enrch' is registered; the nearest registered name is 'enrich'" in (
        found
    )
    assert "in-flight records are redelivered: its stages or edges change" in found
    assert "  enrch      0  waits\n" in found
    assert run("plan", "-f", str(deployed)).stdout == "1 unchanged\n"


def test_a_new_pipeline_as_data(data: Data, deployed: Path, tmp_path: Path) -> None:
    """The data says which sidecars would run it, and where its source starts."""
    path = tmp_path / "new.yaml"
    path.write_text(deployed.read_text().replace("{name: flights}", "{name: again}"))
    found = data("plan", "-f", str(path), code=6)
    assert found["would_change"] is True
    assert [one["outcome"] for one in found["documents"]] == ["created"]
    (pipeline,) = found["pipelines"]
    assert (pipeline["phase_before"], pipeline["phase_after"]) == (None, "Running")
    source = pipeline["stages"][0]
    assert source["instances"] == [{"from": None, "to": "sidecar-a", "names": ["0"]}]
    assert source["partitions"] == [{"from": None, "to": "sidecar-a", "names": ["1", "2"]}]
    assert source["partitions_from_start"] == 2


def test_what_would_be_refused_is_exit_code_1(run: Run, deployed: Path, tmp_path: Path) -> None:
    """The position and reason are the same as for an apply."""
    path = tmp_path / "refused.yaml"
    path.write_text(deployed.read_text().replace("spec:", "spec:\n  delivery: effectively-once"))
    result = run("plan", "-f", str(path), code=1)
    assert "! Pipeline default/flights is rejected" in result.stdout
    assert f"{path}:6: error: spec.stages[0].source: effectively-once requires" in result.stderr


def test_a_dry_delete_tells_what_stops(run: Run, data: Data, deployed: Path) -> None:
    """It uses the wording of `plan`, but exits with 0."""
    found = run("delete", "pipeline", "flights", "--dry-run").stdout
    assert "Pipeline default/flights would be deleted\n  Running -> deleted" in found
    assert "  warehouse  1 -> 0  stops on sidecar-a\n" in found
    (pipeline,) = data("delete", "-f", str(deployed), "--dry-run")["pipelines"]
    assert pipeline["phase_after"] is None
    assert run("plan", "-f", str(deployed)).stdout == "1 unchanged\n"

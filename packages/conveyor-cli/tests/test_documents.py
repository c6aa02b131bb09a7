import json
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
import yaml
from click.testing import Result

from conveyor_cli.display.resources import documents, namespace_row
from conveyor_grpc.errors import InvalidRequestError
from conveyor_grpc.wire import admin_pb2 as wire

Run = Callable[..., Result]
Data = Callable[..., Any]

SINK = """\
---
apiVersion: conveyor/v1
kind: Sink
metadata: {name: warehouse}
spec: {config: {country: NO}}
"""


@pytest.fixture
def clean(run: Run, flights: Path) -> Path:
    """A manifest whose documents are not in the cluster."""
    flights.write_text(flights.read_text() + SINK)
    run("delete", "-f", str(flights), "--ignore-not-found")
    return flights


def test_apply_is_idempotent(run: Run, clean: Path) -> None:
    """The first time creates, the second changes nothing."""
    first = run("apply", "-f", str(clean)).stdout
    assert "Pipeline default/flights created (version 1), Pending\n" in first
    assert "Sink default/warehouse created (version 1)" in first
    second = run("apply", "-f", str(clean)).stdout
    assert "Pipeline default/flights unchanged (version 1), Pending" in second
    assert "Sink default/warehouse unchanged" in second


def test_warnings_of_the_cluster_have_their_place(run: Run, clean: Path) -> None:
    """A missing service is reported with the line that refers to it."""
    result = run("apply", "-f", str(clean))
    assert f"{clean}:7: warning: spec.stages[1].transform: no Transform named 'enrich'" in (
        result.stderr
    )


def test_apply_shows_what_changes(run: Run, clean: Path) -> None:
    """Changes are listed by key and stage ID. A dry run shows the same and changes nothing."""
    run("apply", "-f", str(clean))
    text = clean.read_text().replace("country: NO", "country: SE, opens: 12:30")
    clean.write_text(text.replace("  sink:", "  enabled: false\n  sink:"))
    for flags in (["--dry-run"], []):
        found = run("apply", "-f", str(clean), *flags).stdout
        assert "  ~ spec.enabled: true -> false" in found
        assert "  ~ spec.config.country: NO -> SE" in found
        assert "  + spec.config.opens: 12:30" in found
        assert ("(dry run)" in found) == bool(flags)
    assert "unchanged" in run("apply", "-f", str(clean)).stdout


def test_apply_is_all_or_nothing(run: Run, data: Data, clean: Path) -> None:
    """An unsatisfiable delivery guarantee rejects the whole file."""
    clean.write_text(clean.read_text().replace("spec:", "spec:\n  delivery: effectively-once", 1))
    result = run("apply", "-f", str(clean), code=1)
    assert f"{clean}:6: error: spec.stages[0].source: effectively-once requires the Source" in (
        result.stderr
    )
    assert "Pipeline default/flights rejected" in result.stdout
    assert "Sink default/warehouse skipped" in result.stdout
    assert "nothing was changed" in result.stderr
    assert data("get", "documents")["items"] == []


@pytest.mark.long
def test_what_is_too_much_is_told_at_once(run: Run, tmp_path: Path) -> None:
    """The error gives the size and the limit, and nothing is sent."""
    for number in range(50):
        stages = [{"id": "in", "source": "in"}, {"id": "out", "sink": "out"}]
        for step in range(4):
            stage = {"id": f"s{step}", "transform": "mid", "config": {"key": "x" * 60_000}}
            stages.insert(1, stage)
        document = {
            "apiVersion": "conveyor/v1",
            "kind": "Pipeline",
            "metadata": {"name": f"p{number}"},
            "spec": {"stages": stages},
        }
        (tmp_path / f"{number}.json").write_text(json.dumps(document))
    result = run("--endpoint", "127.0.0.1:1", "apply", "-f", str(tmp_path), code=1)
    assert "50 documents with 12," in result.output
    assert "8,388,608 bytes at a time" in result.output


def test_apply_as_data(data: Data, clean: Path) -> None:
    """Outcome, version, phase, changes and problems of each document."""
    data("apply", "-f", str(clean))
    clean.write_text(clean.read_text().replace("country: NO", "country: SE"))
    found = data("apply", "-f", str(clean))
    assert found["schema_version"] == 1
    assert found["applied"] is True
    pipeline, sink = found["documents"]
    assert (pipeline["outcome"], pipeline["phase"]) == ("unchanged", "Pending")
    assert pipeline["problems"][0]["severity"] == "warning"
    assert sink["outcome"] == "updated"
    assert sink["changes"] == [{"path": "spec.config.country", "before": "NO", "after": "SE"}]


def test_what_get_prints_can_be_applied(run: Run, clean: Path) -> None:
    """`get documents -o yaml` is a backup: applied again it changes nothing."""
    run("apply", "-f", str(clean))
    backup = run("get", "documents", "-o", "yaml").stdout
    assert [d["kind"] for d in yaml.safe_load_all(backup)] == ["Pipeline", "Sink"]
    again = run("apply", "-f", "-", stdin=backup).stdout
    assert again.count("unchanged") == 2


@pytest.mark.parametrize(
    ("text", "problem"),
    [
        ("kind: Pipelin", "did you mean 'Pipeline'"),
        ("a: [", ":2:1: "),
        ("", "no documents found in"),
    ],
)
def test_a_broken_file_never_reaches_the_cluster(
    run: Run, tmp_path: Path, text: str, problem: str
) -> None:
    """It is rejected locally, even without a router."""
    path = tmp_path / "broken.yaml"
    path.write_text(text and f"apiVersion: conveyor/v1\n{text}\n" if "kind" in text else text)
    result = run("apply", "-f", str(path), code=1, CONVEYOR_ENDPOINT="127.0.0.1:1")
    assert problem in result.stderr.replace(f"{path}:1:5: ", ":2:1: ")
    assert "Traceback" not in result.output


def test_an_absent_file_is_named(run: Run, tmp_path: Path) -> None:
    """The message includes the operating system's error."""
    result = run("apply", "-f", str(tmp_path / "absent.yaml"), code=1)
    assert "absent.yaml: No such file or directory" in result.stderr


def test_validate_needs_no_cluster(run: Run, flights: Path) -> None:
    """It reports each document as valid, or lists all problems."""
    nowhere = {"CONVEYOR_ENDPOINT": "127.0.0.1:1"}
    assert (
        "Pipeline default/flights is valid" in run("validate", "-f", str(flights), **nowhere).stdout
    )
    flights.write_text(flights.read_text().replace("sink:", "snk:").replace("name: f", "nam: f"))
    result = run("validate", "-f", str(flights), code=1, **nowhere)
    assert f"{flights}:3: metadata.nam: unknown key 'nam' (did you mean 'name'?)" in result.stderr
    assert f"{flights}:4: spec: the short form" in result.stderr
    found = json.loads(run("validate", "-f", str(flights), "-o", "json", code=1, **nowhere).stdout)
    assert found["valid"] is False
    assert {p["path"] for p in found["problems"]} >= {"metadata.nam", "spec"}


def test_a_file_without_documents_is_said(run: Run, tmp_path: Path) -> None:
    """`validate` and `apply` give the same message and exit code."""
    empty = tmp_path / "empty.yaml"
    empty.write_text("# later\n")
    for command in ("validate", "apply"):
        assert f"no documents found in {empty}" in run(command, "-f", str(empty), code=1).stderr


def test_variables_are_filled_in(run: Run, clean: Path) -> None:
    """Values come from the client's environment, and the printed document no longer needs it."""
    text = clean.read_text()
    clean.write_text(text.replace("country: NO", "country: ${COUNTRY}, price: $${COUNTRY}"))
    result = run("apply", "-f", str(clean), code=1)
    assert "the variable COUNTRY is not set;" in result.stderr
    run("apply", "-f", str(clean), COUNTRY="SE")
    shown = run("get", "documents", "-o", "yaml").stdout
    assert yaml.safe_load_all(shown)
    assert "country: SE" in shown
    clean.write_text(shown)
    assert run("apply", "-f", str(clean)).stdout.count("unchanged") == 2


def test_delete(run: Run, data: Data, clean: Path) -> None:
    """Delete by name or by file. A missing document is an error without --ignore-not-found."""
    run("apply", "-f", str(clean))
    assert "would be deleted" in run("delete", "sink", "warehouse", "--dry-run").stdout
    result = run("delete", "sink", "warehouse")
    assert "Sink default/warehouse deleted" in result.stdout
    assert "pipeline default/flights refers to it" in result.stderr
    assert "does not exist" in run("delete", "sink", "warehouse", code=3).stdout
    run("delete", "sink", "warehouse", "--ignore-not-found")
    found = json.loads(run("delete", "-f", str(clean), "--ignore-not-found", "-o", "json").stdout)
    assert [document["outcome"] for document in found["documents"]] == [
        "deleted",
        "does not exist",
    ]
    assert data("get", "documents")["items"] == []


@pytest.mark.parametrize(
    ("used", "said"), [(1010, "1010B"), (1 << 20, "1.0MiB"), (1 << 40, "1024.0GiB")]
)
def test_bytes_of_a_namespace_are_told_like_its_quota(used: int, said: str) -> None:
    """Large numbers have no exponent."""
    resource = wire.Resource(kind="Namespace", name="shop", use={"documents": used})
    assert namespace_row(resource, 0)[-1] == said


def test_a_namespace_has_its_quota_beside_its_use(run: Run, data: Data, tmp_path: Path) -> None:
    """Applied, shown and deleted like any other document."""
    path = tmp_path / "namespace.yaml"
    path.write_text(
        "apiVersion: conveyor/v1\nkind: Namespace\nmetadata: {name: shop, labels: {}}\n"
        "spec: {quota: {pipelines: 50, documents: 1MiB}}\n"
    )
    assert run("apply", "-f", str(path)).stdout == "Namespace shop created (version 1)\n"
    assert "0 of 50" in run("get", "namespaces").stdout
    assert "0B of 1MiB" in run("get", "namespaces").stdout
    (found,) = data("get", "namespaces", "shop")["items"]
    assert found["quota"] == {"pipelines": 50, "documents": "1MiB"}
    assert found["used"]["pipelines"] == 0
    assert yaml.safe_load(run("get", "documents", "shop", "-o", "yaml").stdout) == yaml.safe_load(
        path.read_text()
    )
    assert run("delete", "namespace", "shop").stdout == "Namespace shop deleted\n"
    assert data("get", "documents", "-n", "shop")["items"] == []


@pytest.mark.asyncio
async def test_routers_of_an_earlier_release_list_the_documents_that_they_know() -> None:
    """A user may save the documents with the new command before upgrading the routers."""

    class Earlier:
        async def list(self, kind: str, *, namespace: str) -> wire.ListResponse:
            if kind == "Namespace":
                raise InvalidRequestError("'Namespace' is not one of Pipeline, Sink")
            documents = [wire.Resource(kind=kind, name=kind.lower(), document=b"{}")]
            return wire.ListResponse(resources=documents)

    found = await documents("Pipeline", "Sink", "Namespace")(Earlier(), "", "")  # type: ignore[arg-type]
    assert [one.name for one in found] == ["pipeline", "sink"]
    with pytest.raises(InvalidRequestError):
        await documents("Namespace")(Earlier(), "", "")  # type: ignore[arg-type]

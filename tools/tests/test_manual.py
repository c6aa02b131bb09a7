"""The manual's examples work, its links resolve, and its generated pages are current."""

from __future__ import annotations

import re
import subprocess
import sys
import textwrap
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest
import yaml
from jsonschema import Draft202012Validator

from conveyor_cli.manifests import load_checked
from conveyor_config import RouterSettings, json_schema
from conveyor_raft import RaftConfig
from conveyor_sdk import Context, sink, source
from conveyor_sdk.testing import run_pipeline, source_of

ROOT = Path(__file__).resolve().parents[2]
MANIFESTS = ROOT / "docs" / "manifests.md"
PAGES = [ROOT / "README.md", *sorted(ROOT.glob("docs/*.md")), *ROOT.glob("packages/*/README.md")]
STAGE = {"apiVersion": "conveyor/v1", "kind": "Pipeline", "metadata": {"name": "example"}}


def examples() -> dict[str, str]:
    """Return every manifest and manifest fragment in the pages and examples."""
    found = {
        str(path.relative_to(ROOT)): path.read_text() for path in ROOT.glob("examples/*/*.yaml")
    }
    for page in PAGES:
        for number, text in enumerate(
            re.findall(r"```yaml\n(.*?)```", page.read_text(), re.DOTALL)
        ):
            if re.match(r"(#.*\n)*(apiVersion: conveyor/|stages:|edges:)", text):
                found[f"{page.relative_to(ROOT)}-{number}"] = text
    return found


def completed(text: str) -> str:
    """Return a complete manifest, adding the stages that a fragment lacks."""
    if "apiVersion:" in text:
        return text
    part: dict[str, Any] = yaml.safe_load(text)
    if "edges" in part:
        ids = dict.fromkeys(edge["to"] for edge in part["edges"])
        first = part["edges"][0]["from"]
        part["stages"] = [
            {"id": first, "source": first},
            *({"id": one, "sink": one} for one in ids),
        ]
    else:
        part["stages"].append({"id": "end", "sink": "end"})
    return yaml.safe_dump({**STAGE, "spec": part})


@pytest.mark.long
@pytest.mark.parametrize("name", examples())
def test_every_example_is_a_manifest(name: str, tmp_path: Path) -> None:
    """Each example passes the JSON Schema and loads without warnings."""
    file = tmp_path / "manifest.yaml"
    file.write_text(completed(examples()[name]))
    assert load_checked([file]).warnings == ()
    schema = Draft202012Validator(json_schema())
    for document in yaml.safe_load_all(file.read_text()):
        schema.validate(document)


def test_the_manual_shows_examples_of_all_kinds() -> None:
    """The manifest guide has an example of each main feature."""
    shown = "".join(text for name, text in examples().items() if "manifests.md" in name)
    for word in (
        "lookup:",
        "retry:",
        "timeout:",
        "batch:",
        "cache:",
        "miss:",
        "config:",
        "watermark:",
    ):
        assert word in shown


def test_a_service_reads_its_config_as_shown() -> None:
    """The manual's transform works with the `config` shown next to it."""
    part = MANIFESTS.read_text().partition("## Configuration")[2]
    names: dict[str, Any] = {}
    exec(re.findall(r"```python\n(.*?)```", part, re.DOTALL)[0], names)
    texts = yaml.load(re.findall(r"`(\{id: .*\})`", part)[0], yaml.BaseLoader)["config"]

    @source(bounded=True)
    async def orders(resume: int | None) -> AsyncIterator[tuple[dict[str, int], int]]:
        yield {"price": 5}, 1

    run = run_pipeline(orders, names["converted"], config=texts)
    assert run.written == [{"price": 4.27, "currency": "EUR"}]


@pytest.mark.long
def test_the_reference_pages_match_the_code() -> None:
    """If this fails, run `python tools/manual.py`."""
    command = [sys.executable, str(ROOT / "tools" / "manual.py"), "--check"]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr


def test_every_key_is_in_an_example() -> None:
    """Every manifest key has an example, except `linger`, which has no effect."""
    shown = "".join(examples().values())
    guides = MANIFESTS.read_text() + (ROOT / "docs" / "exactly-once.md").read_text()
    inline = "".join(re.findall(r"`[^`\n]+`", guides))
    for name, model in json_schema()["$defs"].items():
        for key in set(model.get("properties", ())) - {"linger"}:
            assert re.search(rf"\b{key}: ?", shown + inline), f"{name}.{key}"


@pytest.mark.parametrize("package", ["conveyor-sdk", "conveyor-sidecar"])
def test_the_services_of_a_readme_do_what_they_say(package: str) -> None:
    """The README's samples run in order, without a server."""
    page = (ROOT / "packages" / package / "README.md").read_text()
    names: dict[str, Any] = {"source": source}
    for sample in re.findall(r"```python\n(.*?)```", page, re.DOTALL):
        exec(sample.replace("\nrun()\n", "\n"), names)
    value = {"number": 3} if package == "conveyor-sdk" else 3
    written = run_pipeline(source_of([value]), names["squared"], names["printed"]).written
    assert written == [{"number": 3, "square": 9} if package == "conveyor-sdk" else 9]


def test_a_sink_closes_hours_by_the_watermark() -> None:
    """The sink in the event-time guide runs in a pipeline."""
    page = (ROOT / "docs" / "event-time.md").read_text()
    (sample,) = re.findall(r"```python\n(.*?)```", page, re.DOTALL)
    added: list[Any] = []
    names = {"sink": sink, "Context": Context, "Order": dict, "add": added.extend}
    exec(textwrap.dedent(sample), names)
    run_pipeline(source_of([{"order": 1}]), names["hourly"])  # type: ignore[arg-type]
    assert added == [{"order": 1}]


def anchors(page: Path) -> set[str]:
    """Return the anchors that GitHub generates for a page's headings."""
    prose = re.sub(r"^```.*?^```$", "", page.read_text(), flags=re.DOTALL | re.MULTILINE)
    headings = re.findall(r"^#+ (.+)$", prose, re.MULTILINE)
    return {re.sub(r"[^\w -]", "", one.lower()).replace(" ", "-") for one in headings}


@pytest.mark.parametrize("page", PAGES, ids=lambda page: str(page.relative_to(ROOT)))
def test_every_link_leads_to_a_page_and_its_heading(page: Path) -> None:
    lost = []
    for place, heading in re.findall(r"\]\((?!https?:)([^)#\s]*)#?([^)\s]*)\)", page.read_text()):
        target = page.parent / place if place else page
        if not target.exists() or (heading and heading not in anchors(target)):
            lost.append(f"{place}#{heading}")
    assert lost == []


def test_the_index_lists_every_page() -> None:
    docs = ROOT / "docs"
    index = (docs / "README.md").read_text()
    pages = {str(page.relative_to(docs)) for page in docs.glob("**/*.md")} - {"README.md"}
    index += (docs / "reference/python.md").read_text().replace("](python/", "](reference/python/")
    connectors = (docs / "reference/connectors.md").read_text()
    index += re.sub(r"\]\((connectors/[^#)]+)#\w+", r"](reference/\1", connectors)
    assert pages <= set(re.findall(r"^\| \[[^|]+\]\(([^)]+)\) \| .+ \|$", index, re.MULTILINE))
    navigation = (ROOT / "zensical.toml").read_text()
    assert pages <= set(re.findall(r'"([^"]+\.md)"', navigation))


def test_the_sample_of_the_readme_sells_what_has_a_price() -> None:
    """The README's services run without a cluster."""
    sample = re.findall(r"```python\n(.*?)```", (ROOT / "README.md").read_text(), re.DOTALL)[0]
    names: dict[str, Any] = {}
    exec(sample.removesuffix("run()\n"), names)
    run = run_pipeline(names["orders"], names["priced"], names["show"])
    assert len(run.written) == sum(bool(number % 7) for number in range(1000))
    assert run.written[0] == {"order": 1, "price": 1, "quantity": 3, "total": 3}


def test_alarms_are_about_metrics_that_exist() -> None:
    """The alert rules use only metrics that the reference lists."""
    page = (ROOT / "docs" / "monitoring.md").read_text()
    reference = (ROOT / "docs" / "reference" / "metrics.md").read_text()
    (rules,) = (yaml.safe_load(text) for text in re.findall(r"```yaml\n(.*?)```", page, re.DOTALL))
    asked = " ".join(rule["expr"] for rule in rules["groups"][0]["rules"])
    raft = {f"conveyor_raft_{name}" for name in ("members", "elections_won_total")}
    known = set(re.findall(r"^\| `(conveyor_\w+)` \|", reference, re.MULTILINE)) | raft
    assert set(re.findall(r"conveyor_\w+", asked)) <= known


def test_settings_of_raft_have_the_names_that_routers_give_them() -> None:
    """Both columns of the table name settings that exist."""
    page = (ROOT / "docs" / "configuration.md").read_text()
    table = page.partition("## Raft settings of a router")[2].partition("\n## ")[0]
    rows = re.findall(r"^\| (`.+`) \| (.+) \|$", table, re.MULTILINE)
    said = {name for left, _ in rows for name in re.findall(r"`(\w+)`", left)}
    assert said - {"peers"} <= RaftConfig.model_fields.keys()
    cluster = RouterSettings(node_id=1).cluster
    assert set(re.findall(r"`cluster\.(\w+)`", table)) == type(cluster).model_fields.keys()

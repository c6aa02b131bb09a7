"""`run_pipeline` runs a manifest. integration-tests/test_tested_manifests.py compares a cluster."""

import re
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from pathlib import Path

import pyarrow as pa
import pytest

from conveyor_sdk import Record, Retry, SdkError, sink, source, transform
from conveyor_sdk.clock import clock
from conveyor_sdk.state import tumbling
from conveyor_sdk.testing import manifests, run_pipeline

NOON = datetime(2026, 1, 1, 12, tzinfo=UTC)
IN = "{id: in, source: connector/files, config: {path: '*.csv', format: csv}}"
OUT = "{id: out, sink: connector/sqlite, config: {path: out.sqlite, table: t}}"
OTHER = "{id: other, sink: connector/stdout}"
HOURLY = "{id: hourly, transform: hourly}"


@pytest.fixture(autouse=True)
def _nothing_is_written(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    yield
    assert {one.suffix for one in tmp_path.iterdir()} <= {".yaml"}


def manifest(*stages, edges=(), name="shop", more=""):
    """Write a pipeline. An edge is `FROM>TO`, optionally followed by further keys."""
    listed = ", ".join("{from: " + edge.replace(">", ", to: ", 1) + "}" for edge in edges)
    path = Path(f"{name}.yaml")
    path.write_text(
        f"apiVersion: conveyor/v1\nkind: Pipeline\nmetadata: {{name: {name}}}\nspec:\n  stages:\n"
        + "".join(f"    - {stage}\n" for stage in stages)
        + (f"  edges: [{listed}]\n" if edges else "")
        + more
    )
    return path


def at(*minutes):
    return [Record({"minute": one}, event_time=NOON + timedelta(minutes=one)) for one in minutes]


@transform
def hourly(record: Record[dict], state):
    hour = state.window(tumbling("1h"), key="all", of=int)
    hour.value = (hour.value or 0) + 1
    yield from counts(state)


@hourly.at_end
@hourly.at_tick
def counts(state):
    for hour in state.windows(tumbling("1h"), of=int).closed():
        yield hour.value


@dataclass
class Scale:
    factor: int
    unit: str = ""


@transform
def scaled(number: int, config: Scale):
    return [number * config.factor, config.unit]


@pytest.mark.long
@pytest.mark.parametrize("seed", range(3))
def test_merged_branches_count_exactly_and_two_stages_do_not_share_state(seed):
    path = manifest(
        *(IN, "{id: more, source: more}", HOURLY, "{id: both, transform: hourly}", OUT, OTHER),
        edges=["in>hourly", "in>both", "more>both", "hourly>out", "both>other"],
    )
    fixtures = {"in": at(*range(50, 65)), "more": at(1, 61, 62)}
    run = run_pipeline(path, hourly, fixtures=fixtures, crashes=0.3, disorder="5s", seed=seed)
    assert run.written_to == {"out": [10, 5], "other": [11, 7]}
    assert (run.crashes >= 4, run.dead_letters) == (True, [])


def test_each_stage_has_the_watermark_of_its_own_sources():
    lenient = "{id: more, source: more, watermark: {maxOutOfOrderness: 1h}}"
    path = manifest(
        *(IN, lenient, HOURLY, "{id: lenient, transform: hourly}", OUT, OTHER),
        edges=["in>hourly", "more>lenient", "hourly>out", "lenient>other"],
    )
    records = at(1, 70, 71, 2)
    run = run_pipeline(path, hourly, fixtures={"in": records, "more": records}, batch=1)
    assert run.written_to == {"out": [1, 2], "other": [2, 2]}
    assert [one.stage for one in run.dead_letters] == ["hourly"]


@pytest.mark.parametrize(("silence", "closed"), [(0, []), ("2h", [2])])
def test_a_clock_ticks_in_virtual_time_along_its_edges(silence, closed):
    path = manifest(
        *(IN, "{id: ticks, source: clock}", HOURLY, "{id: ends, transform: hourly}", OUT, OTHER),
        edges=["in>hourly", "ticks>hourly", "hourly>out", "in>ends", "ends>other"],
    )
    run = run_pipeline(path, hourly, clock("10m"), fixtures={"in": at(1, 2)}, silence=silence)
    assert run.written_to == {"out": closed, "other": [2]}


def test_config_comes_from_documents_stages_and_secrets():
    document = "---\napiVersion: conveyor/v1\nkind: Transform\nmetadata: {name: scaled}\n"
    document += "spec: {config: {factor: 2, unit: 'k${file:unit}'}}"
    stages = "{id: a, transform: scaled}", "{id: b, transform: scaled, config: {factor: 3}}"
    path = manifest(IN, *stages, OUT, edges=["in>a", "in>b", "a>out", "b>out"], more=document)
    run = run_pipeline(path, scaled, fixtures={"in": [5]}, secrets={"file:unit": "g"})
    assert run.written == [[10, "kg"], [15, "kg"]]


@pytest.mark.parametrize(("miss", "attempts"), [("pass", []), ("retry", [3]), ("dead-letter", [1])])
def test_a_lookup_adds_the_headers_that_edges_read(miss, attempts):
    path = manifest(
        *(IN, f"{{id: plans, lookup: plans, miss: {miss}, retry: {{attempts: 3}}}}", OUT),
        edges=["in>plans", """plans>out, when: 'headers["plan"] == "gold"'"""],
    )
    records = [Record(n, key=key) for n, key in enumerate([b"\xff", "7", "unknown", b"\xff"])]
    plans = {b"\xff": {"plan": "gold"}, 7: {"plan": "free"}}
    run = run_pipeline(path, fixtures={"in": records, "plans": plans})
    assert (run.written, run.filtered) == ([0, 3], 2 - len(attempts))
    assert [one.attempts for one in run.dead_letters] == attempts


@pytest.mark.parametrize("kind", [sink, transform])
@pytest.mark.parametrize(
    ("order", "written"), [("none", [1, 2, 0]), ("key", [1, 0, 2]), ("partition", [0, 1, 2])]
)
def test_a_retry_keeps_the_order_of_its_edge(kind, order, written):
    @kind
    def flaky(number: int, ctx):
        if number == 0 and ctx.attempt < 3:
            raise Retry
        return None if kind is sink else number

    stages, edges = [IN, f"{{id: f, {kind.__name__}: flaky}}"], [f"in>f, order: {order}"]
    if kind is transform:
        stages, edges = [*stages, OUT], [*edges, "f>out"]
    records = [Record(number, key=key) for number, key in enumerate("aba")]
    run = run_pipeline(manifest(*stages, edges=edges), flaky, fixtures={"in": records})
    assert (run.written, run.filtered) == (written, 0)


def test_a_route_selects_an_edge_and_batches_have_their_limit():
    @transform
    def routed(names: list[str]):
        return [Record(len(names)).to(name) for name in names]

    stage = "{id: r, transform: routed, batch: {records: 2}}"
    path = manifest(IN, stage, OUT, OTHER, edges=["in>r", "r>out", "r>other"])
    run = run_pipeline(path, routed, fixtures={"in": ["out", "other", "out"]})
    assert run.written_to == {"out": [2, 1], "other": [2]}
    with pytest.raises(
        SdkError, match="routes an output to 'uot', but its edges lead to out, other"
    ):
        run_pipeline(path, routed, fixtures={"in": ["uot"]})


@pytest.mark.long
@pytest.mark.parametrize("seed", range(2))
def test_transform_connectors_run_on_tables_and_start_without_state(seed):
    path = manifest(
        IN.replace("csv}", "csv, key: id, eventTime: at}"),
        "{id: once, transform: connector/dedupe, config: {key: id, within: 1h}}",
        "{id: map, transform: connector/map, config: {steps: [{cast: {id: integer}}]}}",
        OUT,
        edges=["in>once, order: key", "once>map", "map>out"],
    )
    prices = [Decimal("1.10"), None, Decimal("2.00")]
    table = pa.table({"id": ["1", "2", "x"], "price": prices, "at": [NOON] * 3})
    run = run_pipeline(path, fixtures={"in": [table, table]}, crashes=0.3, seed=seed)
    assert sorted((row["id"], row["price"]) for row in run.written) == [(1, prices[0]), (2, None)]
    assert (run.records_read, len(run.dead_letters)) == (6, 1)


def test_a_condition_on_the_key_sees_each_row_of_a_table():
    path = manifest(
        IN.replace("csv}", "csv, key: id}"), OUT, edges=["""in>out, when: 'key == "b"'"""]
    )
    run = run_pipeline(path, fixtures={"in": pa.table({"id": ["a", "b"]})})
    assert (run.written, run.filtered) == ([{"id": "b"}], 1)


@pytest.mark.long
@pytest.mark.parametrize(
    ("stage", "arguments", "message"),
    [
        ("scaled, config: {facter: 1}", {}, "shop.yaml:7: stage s: config: unknown key 'facter'"),
        ("scaled, config: {factor: '${env:HOME}'}", {}, 'pass secrets={"env:HOME": ...}'),
        ("scaled, config: {factor: 1}, match: {}", {}, "allowed only for a connector"),
        ("scaled, confg: {}", {}, "shop.yaml:7: "),
        ("scale", {}, "uses the transform 'scaled'; did you mean 'scale'?"),
        ("absent", {}, "pass the transform 'absent' to run_pipeline"),
        ("connector/mpa", {}, "no transform connector named 'mpa'"),
        ("connector/map, config: {steps: [{selct: [a]}]}", {}, "did you mean 'select'"),
        ("scaled", {"fixtures": {}}, 'replace it with fixtures={"in": [RECORD, ...]}'),
        ("scaled", {"fixtures": {"inn": []}}, "has no stage 'inn'; did you mean 'in'?"),
        ("scaled", {"fixtures": {"in": "a.csv"}}, "'a.csv' is not a fixture for a source"),
        ("scaled", {"attempts": 1}, "attempts= cannot be used with a manifest"),
        ("scaled", {"order": "key"}, "order= cannot be used with a manifest"),
    ],
)
def test_mistakes_are_explained(stage, arguments, message):
    path = manifest(IN, f"{{id: s, transform: {stage}}}", OUT)
    services = [scaled] if stage.startswith("scale") else []
    with pytest.raises(SdkError, match=re.escape(message)):
        run_pipeline(path, *services, **{"fixtures": {"in": []}, **arguments})


def test_replaced_stages_are_still_checked():
    @source
    async def polled(resume):
        yield 1, 1

    stage, fixtures = "{id: in, source: polled}", {"in": []}
    with pytest.raises(SdkError, match="exactly-once requires the Source 'polled'"):
        run_pipeline(
            manifest(stage, OUT, more="  delivery: exactly-once"), polled, fixtures=fixtures
        )
    once = "{id: once, transform: connector/dedupe, config: {key: id, within: 1h}}"
    with pytest.raises(SdkError, match="it needs stable offsets"):
        run_pipeline(manifest(stage, once, OUT), polled, fixtures=fixtures)
    with pytest.raises(SdkError, match="unknown key 'tabel'"):
        run_pipeline(manifest(IN, OUT.replace("table", "tabel")), fixtures=fixtures)


def test_one_of_several_pipelines_is_selected():
    manifest(IN, OUT, name="a")
    manifest(IN, OTHER, name="b")
    assert run_pipeline(".", pipeline="b", fixtures={"in": [1]}).written_to == {"other": [1]}
    with pytest.raises(SdkError, match="default/a, default/b; select one with pipeline="):
        run_pipeline(".")


def test_the_sdk_alone_names_the_missing_package(monkeypatch):
    monkeypatch.setattr(manifests, "entry_points", lambda **_: ())
    with pytest.raises(SdkError, match=r"needs the package conveyor-connectors.*pip install"):
        run_pipeline(manifest(IN, OUT))

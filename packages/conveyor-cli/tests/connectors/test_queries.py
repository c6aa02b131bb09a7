"""`validate`, `plan`, `apply` and `sql` on SQL stages."""

import json
from pathlib import Path

import pytest
from click.testing import CliRunner

from conveyor_cli.main import cli

HOURLY = "SELECT date_trunc('hour', seen) AS hour, sum(cents) AS cents FROM input GROUP BY ALL"
RUNNING = "SELECT shop, sum(cents) FROM input GROUP BY ALL"
FILES = {"id": "sales", "source": "connector/files", "config": {"path": "a", "eventTime": "seen"}}
TABLE = {"id": "table", "sink": "connector/sqlite", "config": {"path": "b", "table": "t"}}


@pytest.fixture(autouse=True)
def samples(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path("sales.csv").write_text(
        "shop;cents;Seen\n007;250;2025-03-01T10:00:00Z\n007;50;2025-03-01T11:30:00+01:00\n"
    )
    Path("shops.csv").write_text("shop,city\n007,Oslo\n")


def conveyor(*words, code=0, stdin=None):
    done = CliRunner().invoke(cli, words, input=stdin, catch_exceptions=False)
    assert done.exit_code == code, done.output
    return done


def stage(query, name="query", **config):
    return {"id": name, "transform": "connector/sql", "config": {"query": query, **config}}


def document(kind, name, **spec):
    return json.dumps(
        {"apiVersion": "conveyor/v1", "kind": kind, "metadata": {"name": name}, "spec": spec}
    )


def manifest(*stages, services=()):
    Path("p.yaml").write_text(
        "\n---\n".join([document("Pipeline", "flights", stages=stages), *services])
    )
    return "-f", "p.yaml"


@pytest.mark.long
@pytest.mark.parametrize(
    ("stages", "words"),
    [
        ([stage("SELECT *\nFROM input ORDER BY cents")], ["line 2, column", "^", "For example"]),
        ([stage("SELECT FROM WHERE")], ["line 1, column"]),
        ([stage("FROM sale")], ["column 6", 'Did you mean "sales"?']),
        ([stage("WITH a AS (FROM input) FROM a JOIN shops USING (shop)")], ["'shops' is not"]),
        ([stage("FROM sales UNION ALL BY NAME FROM input")], ["`input` would be empty"]),
        ([stage(HOURLY.replace("seen", "born"))], ["column 27", "follows 'seen'"]),
        ([stage(HOURLY, eventTime={"other": "seen"})], ["declared for other"]),
        ([stage(HOURLY, "first"), stage(HOURLY)], ["follows 'hour'"]),
        ([stage(RUNNING)], ["`mode: upsert` and `key: [shop]`"]),
        ([stage("FROM input", "first"), stage(RUNNING)], ["{from: sales, to: first, order: key}"]),
        ([stage(RUNNING, "first"), stage("FROM input WHERE x")], ["cannot retract"]),
    ],
)
def test_validate_rejects(stages, words):
    said = conveyor("validate", *manifest(FILES, *stages, TABLE), code=1).stderr
    assert all(word in said for word in ["p.yaml:1", "config.query", *words]), said


def test_a_window_needs_the_sources_event_time():
    files = manifest(FILES | {"config": {"path": "a"}}, stage(HOURLY), TABLE)
    assert "Set `eventTime: seen` on stage 'sales'" in conveyor("validate", *files, code=1).stderr


@pytest.mark.parametrize(
    "query", [HOURLY.upper(), "SELECT j ->> '$.a' FROM Sales", "FROM input WHERE ${env:FILTER}"]
)
def test_validate_accepts(query):
    assert not conveyor("validate", *manifest(FILES, stage(query), TABLE)).stderr


def test_validate_warns_if_a_window_follows_kafkas_timestamps():
    config = {"brokers": "127.0.0.1:9092", "topic": "sales"}
    stages = ({"id": "sales", "source": "connector/kafka", "config": config}, stage(HOURLY), TABLE)
    assert "message timestamps" in conveyor("validate", *manifest(*stages)).stderr
    config["eventTime"] = "seen"
    assert not conveyor("validate", *manifest(*stages)).stderr


def test_a_stage_may_read_upserts_as_new_rows():
    stages = stage(RUNNING, "first"), stage("FROM input WHERE x", changes="append")
    assert not conveyor("validate", *manifest(FILES, *stages, TABLE)).stderr


def test_validate_warns_without_duckdb(monkeypatch):
    monkeypatch.setattr("conveyor_operations.pipelines.queries.find_spec", lambda _: None)
    assert "not checked" in conveyor("validate", *manifest(FILES, stage("?"), TABLE)).stderr


@pytest.mark.long
@pytest.mark.usefixtures("deployed")
@pytest.mark.parametrize("in_document", [False, True])
def test_a_query_whose_state_no_longer_fits_needs_confirmation(run, data, in_document):
    def files(query):
        own, services = stage(query), []
        if in_document:
            services = [document("Transform", "sums", connector="sql", config=own["config"])]
            own = {"id": "query", "transform": "sums"}
        source, sink = {"id": "flights", "source": "flights"}, {"id": "out", "sink": "warehouse"}
        return manifest(source, own, sink, services=services)

    run("seek", "flights", "--partition", "2", "--to", "0x00ff")
    run("apply", *files(HOURLY), "--allow-reset")
    assert "emits: when the watermark passes" in run("plan", *files(HOURLY)).stdout
    assert not data("plan", *files(HOURLY.lower()), code=6)["documents"][0]["effects"]

    changed = files(HOURLY.replace("'hour'", "'day'"))
    planned = data("plan", *changed, code=1)["documents"][0]
    assert [(one["stage"], one["kind"]) for one in planned["effects"]] == [("query", "state-lost")]
    assert planned["queries"][0]["steps"][0]["kind"] == "window"
    assert "--allow-reset" in run("apply", *changed, code=1).stderr
    assert "is lost" in run("apply", *changed, "--allow-reset").stdout
    assert "is lost" not in run("apply", *changed, "--allow-reset").stdout
    run("delete", "transform", "sums", "--ignore-not-found")


@pytest.mark.long
def test_sql_sees_the_types_of_the_files_source():
    assert "--type" in conveyor("sql", HOURLY, "sales.csv", code=1).stderr
    done = conveyor("sql", "-", "sales.csv", "--type", "cents=integer", stdin=HOURLY)
    assert done.stdout.splitlines()[-1].split() == ["2025-03-01", "10:00:00+00", "300"]
    assert "event time: input.seen" in done.stderr


def test_sql_joins_named_inputs_and_prints_json():
    query = (
        "SELECT shop, city, cents % 200 AS c, 'nan'::DOUBLE AS n FROM sales JOIN shops USING (shop)"
    )
    options = ["--table", "shops=shops.csv", "--config", "sales={types: {cents: 'decimal(9,2)'}}"]
    done = conveyor("-o", "json", "sql", query, "sales=sales.csv", *options, "--limit", "1")
    result = json.loads(done.stdout)
    assert result["rows"] == [{"shop": "007", "city": "Oslo", "c": 50, "n": "NaN"}]
    assert result["columns"][2]["type"].startswith("DECIMAL(")
    assert (result["row_count"], result["stream"]["steps"][0]["kind"]) == (2, "stateless")


def result_of(*words, code=0):
    return json.loads(conveyor("sql", *words, "-o", "json", code=code).stdout)


@pytest.mark.long
def test_sql_lists_the_dead_letters_of_the_source_and_the_stage():
    with Path("sales.csv").open("a") as file:
        file.write("007;1;noon\n007;many;2025-03-01T10:40:00Z\n007;13;2025-03-01T12:00:00Z\n")
    total = "if(sum(cents::INT) = 13, error('unlucky'), sum(cents::INT))"
    result = result_of(HOURLY.replace("sum(cents)", total), "sales.csv", code=7)
    assert [row["cents"] for row in result["rows"]] == [300]
    reasons = ["sales.csv, line 4", "'many'", "unlucky"]
    assert all(why in one for why, one in zip(reasons, result["dead_letters"], strict=True))


@pytest.mark.long
def test_sql_shows_the_last_upsert_of_each_key():
    result = result_of(RUNNING, "a=sales.csv", "b=sales.csv", "--type", "CENTS=INTEGER")
    assert result["rows"] == [{"shop": "007", "sum(cents)": 600}]


def test_sql_accepts_a_file_with_only_a_header():
    Path("none.csv").write_text("cents,seen\n")
    result = result_of(HOURLY, "none.csv", "--type", "cents=integer", "--event-time", "SEEN")
    assert ([one["name"] for one in result["columns"]], result["rows"]) == (["hour", "cents"], [])


def test_sql_does_not_warn_about_sorted_files_that_overlap():
    assert not result_of(HOURLY, "sales.csv", "sales.csv", "--type", "cents=integer")["warnings"]


@pytest.mark.long
def test_sql_warns_about_disorder_numbers_as_text_and_empty_cells():
    with Path("sales.csv").open("a") as file:
        file.write("007;;2025-03-01T09:00:00Z\n")
    disorder, text, empty = result_of(HOURLY.replace("sum", "max"), "sales.csv")["warnings"]
    assert "`lateness: 90m`" in disorder
    assert "'cents' holds numbers as text" in text
    assert "nullValues" in empty


@pytest.mark.long
@pytest.mark.parametrize(
    ("query", "config", "warning"),
    [
        (HOURLY.replace("sum", "max"), {}, "'cents' is text"),
        (HOURLY.replace("sum(", "arg_max(shop, "), {}, "'cents' is text"),
        (HOURLY.replace("sum(", "list(shop ORDER BY "), {}, "'cents' is text"),
        ("FROM (SELECT cents AS c FROM input) WHERE c > '9'", {}, "'cents' is text"),
        ("FROM input WHERE shop IS NULL", {}, "not NULL"),
        ("FROM input WHERE shop IS NULL", {"nullValues": [""]}, ""),
        ("FROM input WHERE cents > '9'", {"types": {"Cents": "integer"}}, ""),
        ("FROM input WHERE cents::INT > '9' AND day > '2025-03-01'", {}, ""),
        ("FROM (SELECT * REPLACE (cents::INT AS cents) FROM input) WHERE cents > '9'", {}, ""),
    ],
)
def test_validate_warns_about_undeclared_csv_columns(query, config, warning):
    source = FILES | {"config": {"path": "*.csv", "eventTime": "seen", **config}}
    said = conveyor("validate", *manifest(source, stage(query), TABLE)).stderr
    assert warning in said if warning else not said


def test_sql_shows_the_rows_of_a_query_that_cannot_stream():
    done = conveyor("sql", "FROM input ORDER BY cents", "sales.csv", code=1)
    assert "007" in done.stdout
    assert "cannot run on a stream: line 1" in done.stderr


@pytest.mark.long
@pytest.mark.parametrize(
    ("words", "code", "message"),
    [
        (["SELECT cnets FROM input", "sales.csv"], 1, "line 1, column 8"),
        (
            [
                HOURLY.replace("sum", "max")
                .replace("AS hour", "AS shop")
                .replace("ALL", "1, shop"),
                "sales.csv",
            ],
            1,
            "alias",
        ),
        (["FROM a", "a=sales.csv", "b=shops.csv"], 1, "does not read b"),
        (["FROM sales", "sales.csv"], 1, "NAME=FILE"),
        (["FROM input", "sales.csv", "--type", "Seen=integer"], 1, "sales.csv, line 2"),
        (["FROM input", "sales.csv", "--type", "cents=money"], 2, "not one of"),
        (["FROM input", "sales.csv", "--config", "{"], 2, "expected parsing settings"),
        (["FROM input", "sales.csv", "--time-zone", "Mars"], 1, "time zone"),
        (["FROM input", "absent.csv"], 2, "no local file"),
        (["FROM a_b", "a_b=sales.csv"], 2, "cannot be a stage ID"),
        (["FROM input"], 2, "give a query and a file"),
    ],
)
def test_sql_explains_a_mistake(words, code, message):
    assert message in conveyor("sql", *words, code=code).stderr

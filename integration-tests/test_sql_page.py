"""The samples of docs/sql.md give the rows that plain DuckDB returns."""

import json
import random
import re
import shlex
import sqlite3
import subprocess
from contextlib import closing
from datetime import UTC, datetime, timedelta
from pathlib import Path

import duckdb
import pytest
import yaml
from click.testing import CliRunner

from conveyor_cli.main import cli
from conveyor_cli.processes import program
from conveyor_sdk import sink, source
from conveyor_sdk.testing import run_pipeline

PAGE = (Path(__file__).parents[1] / "docs" / "sql.md").read_text()


def blocks(language):
    return re.findall(rf"```{language}\b[^\n]*\n(.*?)```", PAGE, re.DOTALL)


RECIPES = {yaml.safe_load(text)["metadata"]["name"]: text for text in blocks("yaml")}


@pytest.fixture(autouse=True)
def samples(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    pick, start = random.Random(1).choice, datetime(2025, 3, 1, 10, tzinfo=UTC)
    sales = [
        {
            "id": number,
            "shop": pick(["north", "south", "harbour", None]),
            "customer": pick(["ada", "bo", "cy", "di", "ed"]),
            "cents": pick([None, *range(100, 900, 50)]),
            "seen": start + timedelta(minutes=4 * number),
        }
        for number in range(60)
    ]
    payments = [
        {"sale": sale["id"], "paid": sale["seen"] + timedelta(minutes=pick([0, 5, 60, 61]))}
        for sale in sales[5:]
    ]
    payments.sort(key=lambda payment: payment["paid"])
    for name, rows in (("sales", sales), ("payments", payments)):
        lines = (json.dumps(row, default=datetime.isoformat) + "\n" for row in rows)
        Path(f"{name}.jsonl").write_text("".join(lines))
    Path("shops.csv").write_text("shop,city\nnorth,Oslo\nsouth,Rome\nharbour,Oslo\n")


def conveyor(*words):
    done = CliRunner().invoke(cli, words)
    assert done.exit_code == 0, done.output
    return done


def comparable(rows):
    def plain(value):
        if isinstance(value, str) and value.startswith("2025-"):
            value = datetime.fromisoformat(value)
        return value.timestamp() if isinstance(value, datetime) else str(value)

    return sorted(
        ([(name, plain(one)) for name, one in dict(row).items()] for row in rows), key=str
    )


def in_duckdb(query):
    with duckdb.connect() as database:
        database.execute(conveyor("sql", "--macros").stdout)
        database.execute("""
            SET TimeZone = 'UTC';
            CREATE VIEW sales AS SELECT * REPLACE (seen::TIMESTAMPTZ AS seen) FROM 'sales.jsonl';
            CREATE VIEW payments AS SELECT sale, paid::TIMESTAMPTZ AS paid FROM 'payments.jsonl';
            CREATE VIEW shops AS FROM read_csv('shops.csv', header = true);
            CREATE VIEW input AS FROM sales;
        """)
        rows = database.sql(query).to_arrow_table().to_pylist()
    assert len(rows) > 1
    return comparable(rows)


def expected(manifest):
    return in_duckdb(yaml.safe_load(manifest)["spec"]["stages"][-2]["config"]["query"])


def written(name):
    with closing(sqlite3.connect(f"{name}.sqlite")) as database:
        database.row_factory = sqlite3.Row
        return comparable(database.execute(f"SELECT * FROM {name}"))


def lines_of(name):
    return list(map(json.loads, Path(f"{name}.jsonl").read_text().splitlines()))


@pytest.mark.parametrize("name", RECIPES)
def test_a_recipe_is_valid_and_agrees_with_duckdb(name):
    Path("pipeline.yaml").write_text(RECIPES[name])
    assert not conveyor("validate", "-f", "pipeline.yaml").stderr
    sources = re.findall(r"id: (\w+), source", RECIPES[name])
    fixtures = {one: lines_of(one) for one in sources}
    rows = run_pipeline("pipeline.yaml", fixtures=fixtures, batch=20, seed=1).written_to["table"]
    if name == "cities":
        rows = {row["city"]: row for row in rows}.values()
    assert comparable(rows) == expected(RECIPES[name])


def test_the_command():
    words = shlex.split(blocks("sh")[0])[1:]
    result = json.loads(conveyor(*words, "-o", "json").stdout)
    assert comparable(result["rows"]) == in_duckdb(words[1])


def test_the_python_declaration():
    (code,), names, rows = blocks("python"), {}, []
    exec(code, names)

    @source(bounded=True)
    async def sales(resume):
        for row in lines_of("sales"):
            yield row, row["id"] + 1

    @sink
    def keep(row: dict):
        rows.append(row)

    run_pipeline(sales, names["large"], keep)
    assert comparable(rows) == in_duckdb(re.findall(r'"(SELECT.*)"', code)[0])


def conveyor_run(manifest, *options, code=0):
    Path("pipeline.yaml").write_text(manifest)
    command = [program("conveyor"), "run", "--timeout", "3m", *options]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert done.returncode == code, done.stderr
    return done.stderr


@pytest.mark.long
@pytest.mark.timeout(300)
def test_the_recipes_in_real_processes():
    conveyor_run("---\n".join(RECIPES.values()))
    for name, text in RECIPES.items():
        assert written(name) == expected(text), name


@pytest.mark.long
@pytest.mark.timeout(600)
def test_a_changed_query_keeps_its_state_or_needs_a_replay():
    manifest = RECIPES["cities"]
    conveyor_run(manifest)
    Path("sales.jsonl").write_text(Path("sales.jsonl").read_text() * 2)
    for edit, options in (("2 * SUM( cents )", ()), ("max(cents)", ("--replay",))):
        changed = manifest.replace("sum(cents)", edit)
        if options:
            assert "the state of stage 'query' is lost" in conveyor_run(changed, code=1)
        conveyor_run(changed, *options)
        assert written("cities") == expected(changed)

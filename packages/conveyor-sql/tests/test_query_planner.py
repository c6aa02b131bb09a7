"""Plans give DuckDB's result when their nodes run on separate batches and separate windows."""

from collections import Counter

import duckdb
import pytest

from conveyor_sql.macros import MACROS, PARTIAL_MACROS
from conveyor_sql.plan import Input, Rowwise, Running, Windowed
from conveyor_sql.planning.declared import stage_plan
from conveyor_sql.planning.planner import plan_query
from conveyor_sql.planning.syntax import column, expression, fold, render

HOUR = "time_bucket(INTERVAL '1 hour', seen)"
FIRST = f"row_number() OVER (PARTITION BY {HOUR} ORDER BY id) = 1"
TABLES = """
SET TimeZone = 'UTC';
CREATE TABLE input AS SELECT i AS id, ['a', 'B', 'c', NULL][i % 4 + 1] AS shop,
    i * 7 % 11 AS cents, TIMESTAMPTZ '2026-01-01 22:00' + to_minutes(i * 7) AS seen,
    range(i % 3) AS tags, {x: i % 2} AS info, json_object('k', i % 2) AS doc, 0 AS unused
FROM range(24) t(i);
CREATE TABLE other AS SELECT seen, cents + 1 AS cents, shop FROM input;
CREATE TABLE shops AS FROM (VALUES ('a', 'north', 3), ('B', 'south', 5), ('z', 'west', 1))
    t(shop, region, least_cents);
"""
STATELESS = [
    "FROM input;",
    "SELECT ID, Input.Shop, cents + 1, shop.upper(), 'é''' FROM INPUT WHERE cents > 2 -- end",
    "SELECT * EXCLUDE (tags) REPLACE (cents * 2 AS cents) RENAME (shop AS store) FROM input",
    "SELECT store FROM (SELECT * EXCLUDE (tags) RENAME (shop AS store) FROM input)",
    "SELECT id, unnest(tags), unnest(info), info.* FROM input",
    "SELECT id, tag, n FROM input, unnest(tags) WITH ORDINALITY t(tag, n)",
    "SELECT cents, key FROM input, json_each(doc)",
    "SELECT i, COLUMNS('^s') FROM input i",
    "SELECT id, (SELECT sum(x) FROM unnest(tags) t(x)), (SELECT max(cents) FROM (SELECT cents)) "
    "FROM input",
    "WITH input AS (FROM input WHERE id > 3), idle AS (FROM other LIMIT 1) SELECT id FROM input",
    "WITH a(x, y) AS (SELECT id, cents FROM input) SELECT z, y FROM a t(z)",
    "WITH a(x) AS (SELECT max(least_cents) FROM shops) SELECT id, (FROM a), x FROM input, a",
    "WITH RECURSIVE n(k) AS (SELECT 1 UNION ALL SELECT k + 1 FROM n WHERE k < 3) "
    "SELECT id, k FROM input, n",
    "SELECT id FROM input WHERE shop NOT IN (SELECT shop FROM Shops ORDER BY 1 LIMIT 1)",
    "SELECT id FROM input i WHERE EXISTS (FROM shops s WHERE s.shop = i.shop)",
    "SELECT id, region FROM shops NATURAL RIGHT JOIN input",
    "SELECT id, region FROM input ASOF LEFT JOIN shops ON cents >= least_cents",
    "SELECT id, v FROM input JOIN (VALUES (1, 'x'), (2, 'y')) t(id, v) USING (id)",
    "SELECT shop, cents FROM input UNION ALL SELECT shop, -cents FROM other",
    "SELECT cents_1 FROM (SELECT *, 1 AS cents FROM input)",
    "SELECT id FROM (SELECT id, shop::INT AS never_read FROM input)",
    "UNPIVOT (SELECT shop, id, cents FROM input) ON id, cents",
    'FROM (SELECT shop AS "$id" FROM input) JOIN (SELECT shop AS "$id" FROM shops) USING ("$id")',
    "SELECT id, ARRAY(SELECT shop FROM shops ORDER BY 1), try(DATE 'never') FROM input",
]
WINDOWED = [
    "SELECT CAST(seen AS date), (info).x, count(*) FROM input GROUP BY seen::DATE, info.x",
    "SELECT Échéance::DATE AS Été, sum(Ü.Änderung) FROM shops JOIN (SELECT seen AS Échéance, "
    "id AS Änderung, shop FROM input) Ü USING (shop) GROUP BY Été",
    "SELECT max(i.doc.K), max(i.doc.k) FROM input i JOIN shops USING (shop) GROUP BY seen::DATE",
    "SELECT strftime(seen, '%d.%m.%Y %H:00'), count(DISTINCT shop) FROM input GROUP BY ALL",
    "SELECT year(seen), month(seen), extract(day FROM seen), count(*) FROM input GROUP BY ALL",
    "SELECT strftime(seen::DATE, '%Y%m%d'), count(*) FROM input GROUP BY ALL",
    f"SELECT DISTINCT {HOUR}::TEXT, shop FROM input",
    "SELECT extract(epoch FROM seen)::INT // 3600, count(*) FROM input GROUP BY ALL",
    f"SELECT {HOUR}, id % 2 AS odd, max([id + odd + i.id FOR id IN tags]) FROM input i "
    "GROUP BY 1, 2",
    "SELECT upper(s.region) AS region, count(*) FROM input JOIN shops s USING (shop) "
    f"GROUP BY s.region, {HOUR} HAVING region = 'north'",
    f"SELECT s.region, {HOUR} AS h, count(*) FROM input JOIN shops s USING (shop) "
    "GROUP BY 1, 2, cents QUALIFY rank() OVER (PARTITION BY h, region ORDER BY cents) = 1",
    "SELECT max(id), max(t.id) FROM input JOIN (SELECT range::DOUBLE AS id FROM range(20)) t "
    f"USING (id) GROUP BY {HOUR}",
    f"SELECT lower(shop) AS s FROM input GROUP BY {HOUR}, ROLLUP (s) HAVING grouping(s) = 0",
    f"SELECT 'x' AS s, 'x' AS t, count(*) FROM input GROUP BY {HOUR}, ROLLUP (s)",
    f"SELECT shop, {HOUR} AS slot, sum(cents) AS cents FROM input GROUP BY ALL",
    f"SELECT {HOUR} AS slot, median(cents) AS m FROM input WHERE id > 2 GROUP BY slot HAVING m > 4",
    f"SELECT 7 AS seven, 'x', {HOUR}, wavg(cents, id) FROM input GROUP BY seven, 2, 3",
    f"SELECT {HOUR} AS seen, count(*) FROM input GROUP BY 1",
    f"SELECT {HOUR} AS s, s + INTERVAL 1 HOUR AS e, sum(cents) AS n, n * 2 FROM input GROUP BY ALL",
    f"SELECT lower(shop) AS shop, count(*) FROM input WHERE shop = 'B' GROUP BY shop, {HOUR}",
    f"SELECT lower(shop) AS name, count(*) FROM input WHERE name = 'b' GROUP BY name, {HOUR}",
    f"SELECT shop, grouping(shop), sum(cents) FROM input GROUP BY {HOUR}, ROLLUP (shop)",
    f"SELECT shop, count(*) FROM input GROUP BY GROUPING SETS (({HOUR}, shop), ({HOUR}))",
    f"SELECT {HOUR}, max(COLUMNS('id|cents')) FROM input WHERE id > 1 GROUP BY ALL",
    f"SELECT *, count(*) FROM (SELECT shop, {HOUR} AS slot FROM input) GROUP BY ALL",
    f"SELECT *, count(*) FROM (SELECT shop, {HOUR} AS slot FROM input) GROUP BY 2, 1",
    "SELECT SEEN::DATE, doc->>'k', doc->'k', info.x, count(*) FROM input WHERE id > 0 GROUP BY ALL",
    "SELECT seen::DATE, list_sum([x + 1 FOR x IN list(cents)]) FROM input WHERE id > 0 GROUP BY 1",
    "SELECT i.seen::DATE, arg_max(i, id) FROM input i WHERE id > 0 GROUP BY seen::DATE",
    "SELECT date_trunc('day', seen AT TIME ZONE 'Europe/Berlin'), count(*) FROM input GROUP BY 1",
    f"SELECT s.region, {HOUR}, sum(i.cents), max(struct_pack(i.id, s.shop)), min(s.shop.lower()) "
    "FROM input i LEFT JOIN shops s ON i.shop = s.shop GROUP BY region, 2",
    f"SELECT shop, s.shop AS known, {HOUR} AS slot, count(*) "
    "FROM input LEFT JOIN shops s USING (shop) GROUP BY 1, 2, slot",
    "SELECT i.seen::DATE AS d, sum((SELECT count(*) FROM shops s WHERE s.least_cents < i.cents)) "
    "FROM input i JOIN shops s ON i.shop = s.shop GROUP BY d",
    f"SELECT tag, {HOUR}, count(*) FROM input, unnest(tags) t(tag) GROUP BY ALL",
    f"SELECT {HOUR}, sum(cents) FROM (FROM input UNION ALL BY NAME FROM other) GROUP BY 1",
    "SELECT t::DATE, count(*) FROM (SELECT seen AS t FROM input UNION ALL SELECT seen FROM other) "
    "GROUP BY 1",
    "SELECT t::DATE, count(*) FROM (SELECT * RENAME (seen AS t) FROM input) GROUP BY 1",
    f"SELECT seen, count(*) FROM (SELECT * REPLACE ({HOUR} AS seen) FROM input) GROUP BY 1",
    f"WITH h(t, n) AS (SELECT {HOUR}, count(*) FROM input GROUP BY 1) "
    "SELECT t::DATE, max(n) FROM h GROUP BY 1",
    f"SELECT median(id) FROM (SELECT *, shop::INT AS never_read FROM input) GROUP BY {HOUR}",
    f"SELECT id % 2 AS odd, sum(odd) FROM input GROUP BY 1, {HOUR}",
    f"SELECT count(*) AS cents, max(cents) FROM input WHERE cents > 2 GROUP BY {HOUR}",
    f"SELECT count(*) AS cents FROM input WHERE cents > 2 GROUP BY {HOUR}",
    f"SELECT DISTINCT shop, {HOUR} FROM input",
    f"SELECT DISTINCT ON (shop, slot) id, {HOUR} AS slot FROM input ORDER BY cents DESC, 1",
    f"SELECT DISTINCT ON (i.shop, {HOUR}) -id AS id, 'x' AS shop FROM input i ORDER BY i.id",
    f"SELECT DISTINCT ON ({HOUR}) -id AS id FROM input ORDER BY id",
    f"SELECT DISTINCT ON ({HOUR}) cents, id FROM input ORDER BY ALL",
    f"SELECT * FROM input WHERE cents > 2 QUALIFY {FIRST}",
    f"SELECT * FROM input JOIN shops USING (shop) QUALIFY {FIRST}",
    f"SELECT * FROM input i JOIN shops s ON i.shop = s.shop QUALIFY {FIRST}",
    f"SELECT i.* EXCLUDE (tags), s.region FROM input i JOIN shops s USING (shop) QUALIFY {FIRST}",
    "SELECT seen::DATE, count(*) "
    f"FROM (SELECT i.* FROM input i JOIN shops USING (shop) QUALIFY {FIRST}) GROUP BY 1",
    f"SELECT *, {HOUR} AS slot, rank() OVER w AS r FROM input "
    "WINDOW w AS (PARTITION BY slot ORDER BY cents) QUALIFY r < 3",
    f"SELECT shop, {HOUR} AS slot, sum(cents) AS total FROM input GROUP BY 1, 2 "
    "QUALIFY rank() OVER (PARTITION BY slot ORDER BY total) = 1",
    f"SELECT {HOUR} AS h, sum(sum(cents)) OVER (PARTITION BY h::DATE) FROM input GROUP BY h",
]


@pytest.fixture(scope="module")
def database():
    with duckdb.connect(config={"threads": 1}) as connection:
        yield connection.execute(MACROS + PARTIAL_MACROS + TABLES)


def run_node(database, node):
    """Store a node's output, computing each batch or window without the others."""
    if isinstance(node, Input):
        wanted = "true" if node.columns is None else f"c IN {sorted(node.columns)}"
        parts = [f"SELECT COLUMNS(lambda c: {wanted}) FROM {node.stream}"]
    elif isinstance(node, Rowwise):
        parts = [
            "WITH "
            + ", ".join(f'"{name}" AS (FROM main."{name}" {rows})' for name in node.inputs)
            + f" FROM ({node.sql})"
            for rows in ("LIMIT 5", "OFFSET 5")
        ]
    else:
        [time] = node.windows
        window = render(expression(f"({time.value})::VARCHAR", t=column(time.column)))
        keys = database.sql(f'SELECT DISTINCT {window} FROM "{time.node}"').fetchall()
        assert len(keys) > 1
        database.execute(node.check)
        sql = node.sql
        if node.partials:
            sql = f'WITH "$partials" AS ({node.partials.start}) {node.partials.finish}'
        rows = f'FROM main."{time.node}" WHERE {window}'
        parts = [f"""WITH "{time.node}" AS ({rows} = '{key}') FROM ({sql})""" for [key] in keys]
    union = " UNION ALL ".join(f"({part})" for part in parts)
    database.execute(f'CREATE OR REPLACE TABLE "{node.name}" AS {union}')
    names = {fold(name) for name in database.sql(f'FROM "{node.name}"').columns}
    assert names >= node.times.keys()
    return names & node.absent


def contents(database, name):
    table = database.sql(f'FROM "{name}"')
    return table.columns, table.types, Counter(table.select("COLUMNS(*)::VARCHAR").fetchall())


@pytest.mark.long
@pytest.mark.parametrize("query", STATELESS + WINDOWED)
def test_a_plan_gives_the_result_of_the_whole_query(database, query):
    database.execute(f"CREATE OR REPLACE TABLE expected AS {query}")
    plan = plan_query(query, references=["shops"])
    assert any(isinstance(node, Windowed) for node in plan.nodes) == (query in WINDOWED)
    for node in plan.nodes:
        assert not run_node(database, node)
    assert contents(database, plan.nodes[-1].name) == contents(database, "expected")


@pytest.mark.long
@pytest.mark.parametrize("query", WINDOWED)
def test_declaring_the_assumed_event_time_changes_nothing(query):
    times = {"input": "Seen", "other": "seen"}
    declared = plan_query(query, references=["shops"], event_times=times)
    assert declared == plan_query(query, references=["shops"])


@pytest.mark.parametrize(
    "query",
    [
        f"SELECT {HOUR} AS cents, count(*) OVER (PARTITION BY cents) FROM input",
        f"SELECT lower(shop) AS region, {HOUR} FROM input JOIN shops USING (shop) "
        "WHERE region <> 'north' GROUP BY ALL",
        f"SELECT count(*) FROM (SELECT *, {HOUR} AS cents FROM input) GROUP BY cents",
    ],
)
def test_a_column_that_hides_an_alias_is_detected(database, query):
    assert any(run_node(database, node) for node in plan_query(query, references=["shops"]).nodes)


@pytest.mark.parametrize(
    "query",
    [
        "SELECT born::date, count(*) FROM input GROUP BY born::DATE",
        "SELECT hour(seen), count(*) FROM input GROUP BY 1 HAVING 3 < count(*)",
        "SELECT year(seen), month(born), day(seen), count(*) FROM input GROUP BY ALL",
        "SELECT strftime(seen, '%%Y-%m-%d'), count(*) FROM input GROUP BY 1",
        "SELECT time_bucket(width, seen), count(*) FROM input GROUP BY 1",
        "SELECT info.seen::DATE, count(*) FROM input GROUP BY 1",
        "SELECT s.seen::DATE, count(*) FROM input, shops s GROUP BY 1",
        "SELECT seen::DATE, count(*) FROM (SELECT * REPLACE (born AS seen) FROM input) GROUP BY 1",
        "SELECT seen::DATE, count(*) FROM (SELECT born AS seen, * FROM input) GROUP BY 1",
        "SELECT t::DATE, count(*) FROM (SELECT seen t FROM input UNION ALL SELECT born FROM input) "
        "GROUP BY 1",
        f"SELECT h, count(*) FROM (SELECT {HOUR} AS h FROM input GROUP BY seen::DATE, ROLLUP (h)) "
        "GROUP BY h",
    ],
)
def test_a_value_that_does_not_follow_event_time_is_no_window(query):
    plan = plan_query(query, references=["shops"], event_times={"input": "seen"})
    assert isinstance(plan.nodes[-1], Running)


def test_whole_rows_are_deduplicated_within_their_declared_event_time():
    plan = plan_query("SELECT DISTINCT * FROM input", event_times={"input": "seen"})
    assert [time.column for time in plan.nodes[-1].windows] == ["seen"]
    assert plan.nodes[0].columns is None


def test_one_declared_event_time_applies_to_streams_of_any_name():
    plan, times = stage_plan("FROM a JOIN b USING (seen)", (), "Seen", "UTC")
    assert isinstance(plan.nodes[-1], Windowed)
    assert times == {"a": "Seen", "b": "Seen"}


def test_the_last_nanosecond_of_a_day_is_in_the_window_of_its_label(database):
    [time] = plan_query("SELECT DISTINCT strftime(seen, '%Y-%m-%d') FROM input").nodes[-1].windows
    last = "SELECT TIMESTAMP_NS '2026-01-01 23:59:59.999999999' AS t"
    assert database.sql(f"SELECT day({time.value}) FROM ({last})").fetchall() == [(1,)]


@pytest.mark.parametrize(
    ("condition", "seconds"),
    [
        ("date_diff('minute', a.t, b.t) BETWEEN -5 AND 10", (-360, 660)),
        ("abs(extract(epoch FROM b.t - a.t)) < 30", (-31, 31)),
        ("epoch(a.t) - epoch(b.t) BETWEEN 10 AND 60", (-61, -9)),
    ],
)
def test_a_bound_in_units_of_time_allows_for_rounding(condition, seconds):
    join = plan_query(f"FROM a JOIN b ON {condition}").nodes[-1]
    assert join.sides[0].reach == tuple(one * 1_000_000 for one in seconds)


def test_an_input_keeps_only_the_columns_that_are_read_through_a_star():
    plan = plan_query("WITH paid AS (FROM input WHERE cents > 0) SELECT p.ÉTAT FROM paid p")
    assert plan.nodes[0].columns == {"cents", "État"}


@pytest.mark.parametrize(
    ("query", "event_time"),
    [
        (f"SELECT shop, {HOUR} AS slot, count(*) FROM input GROUP BY ALL", "slot"),
        (f"SELECT count(*) FROM input GROUP BY {HOUR}", ""),
        (f"FROM input QUALIFY {FIRST}", "seen"),
        ("SELECT seen AS created FROM input", "created"),
        (f"SELECT {HOUR} AS slot FROM input", ""),
    ],
)
def test_the_event_time_of_a_result(query, event_time):
    assert plan_query(query, event_times={"input": "seen"}).event_time == event_time


def test_a_projection_of_upserts_keeps_their_key():
    totals = "SELECT shop, count(*) AS n FROM input GROUP BY ALL"
    plan = plan_query(f"SELECT n * 2, t.shop AS store FROM ({totals}) t WHERE shop <> 'a'")
    assert (plan.key, plan.upsert_key) == ("store", ("store",))


def test_the_check_of_a_window_finds_a_failing_cast(database):
    source, window = plan_query(f"SELECT median(shop::INT) FROM input GROUP BY {HOUR}").nodes
    run_node(database, source)
    with pytest.raises(duckdb.ConversionException):
        database.execute(window.check)

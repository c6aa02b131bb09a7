"""A query that cannot run on a stream is rejected with its position, a reason and a rewrite."""

import functools
import random

import duckdb
import pytest

from conveyor_sql.errors import QueryError
from conveyor_sql.macros import MACROS
from conveyor_sql.planning.planner import plan_query

TOTALS = "(SELECT shop, count(*) AS n FROM input GROUP BY shop)"
# `§` marks the expected position.
REJECTED = [
    (
        "SELECT a.id FROM input a JOIN shops USING (shop) LEFT JOIN input b "
        "ON §a.id = b.id AND b.seen BETWEEN a.seen AND a.seen + INTERVAL 1 HOUR",
        "reference table can change",
    ),
    ("SELECT 'éé', §random() FROM input", "redelivered"),
    ("SELECT §CURRENT_DATE FROM input", "redelivered"),
    ("FROM input WHERE seen > §now()", "redelivered"),
    ("FROM input WHERE seen > §ago(INTERVAL 1 DAY)", "redelivered"),
    ("SELECT §seen.age() FROM input", "redelivered"),
    ("SELECT §pg_sleep(1) FROM input", "redelivered"),
    ("SELECT §current_setting('threads') FROM input", "redelivered"),
    ("FROM input, (SELECT §uuid() FROM shops)", "redelivered"),
    ("FROM §input USING SAMPLE 10", "sample"),
    ("FROM §input TABLESAMPLE 10%", "sample"),
    ("FROM input ORDER BY §cents", "ORDER BY"),
    ("FROM input ORDER BY cents LIMIT §3", "LIMIT"),
    ("FROM (FROM input OFFSET §3)", "OFFSET"),
    ("SELECT DISTINCT §shop FROM input", "DISTINCT"),
    ("SELECT DISTINCT ON (§id) * FROM input", "DISTINCT"),
    ("SELECT §lag(cents) OVER (PARTITION BY shop ORDER BY seen) FROM input", "PARTITION BY"),
    ("SELECT count(*) OVER (PARTITION BY seen::DATE), §sum(id) OVER () FROM input", "PARTITION BY"),
    ("SELECT §max(COLUMNS(*)) FROM input", "never complete"),
    ("FROM input WHERE cents > (SELECT avg(cents) FROM §input)", "whole stream"),
    ("SELECT (SELECT §sum(i.cents) FROM shops) FROM input i", "out of the subquery"),
    ("SELECT (SELECT §sum(cents) FROM shops) FROM input", "out of the subquery"),
    ("SELECT max(COLUMNS(§*)) FROM input, shops GROUP BY seen::DATE", "WITH clause"),
    ("SELECT pair[1] FROM (SELECT §(id, shop) AS pair FROM input)", "tuple"),
    ("FROM shops s, (FROM input WHERE shop = §s.shop)", "lateral"),
    ("FROM shops §LEFT JOIN input USING (shop)", "whole stream"),
    ("FROM input §FULL JOIN shops USING (shop)", "whole stream"),
    ("FROM shops §SEMI JOIN input USING (shop)", "whole stream"),
    ("FROM input §POSITIONAL JOIN shops", "whole stream"),
    ("SELECT id FROM orders UNION SELECT §id FROM refunds", "UNION ALL"),
    ("SELECT id FROM orders EXCEPT SELECT §id FROM refunds", "ANTI"),
    ("SELECT id FROM orders UNION ALL SELECT §1", "no stream"),
    ("SELECT §* FROM orders UNION ALL SELECT * FROM refunds", "BY NAME"),
    ("WITH RECURSIVE r AS (SELECT §id FROM input UNION ALL FROM r) FROM r", "recursive"),
    ("FROM §'events.csv'", "cannot open"),
    ("FROM input, §information_schema.tables", "cannot open"),
    ("FROM §read_csv('events.csv')", "table functions"),
    ("FROM input WHERE id IN (FROM §query('SELECT 1'))", "table functions"),
    ("FROM sliding(§shops, seen, INTERVAL 2 HOUR, INTERVAL 1 HOUR)", "name of a stream"),
    ("PIVOT §input ON shop IN ('a') USING sum(cents)", "FILTER"),
    ("FROM input; SELECT §1", "one statement"),
    ("§DELETE FROM input", "one SELECT"),
    ("§", "one SELECT"),
    ("§DESCRIBE input", "only SELECT"),
    ("SELECT §1 FROM shops", "no stream"),
    (f"FROM {TOTALS} WHERE §n < 3", "retract"),
    (f"SELECT sum(n) FROM §{TOTALS}", "retract"),
    (f"SELECT §n FROM {TOTALS}", "upserts by shop"),
    ("FROM (SELECT §shop COLLATE nocase AS s FROM input) WHERE s = 'a'", "collation"),
    ("FROM (SELECT s FROM input, (SELECT §shop COLLATE nocase AS s FROM shops))", "collation"),
    ("SELECT DISTINCT ON (seen) §* REPLACE (seen::DATE AS seen) FROM input", "use QUALIFY"),
    ("FROM input QUALIFY §row_number() OVER (PARTITION BY id) = 1", "PARTITION BY"),
    ("SELECT §avg(id) OVER (ORDER BY seen RANGE INTERVAL 1 HOUR PRECEDING) FROM input", "forever"),
    ("FROM input WHERE §rank() OVER (PARTITION BY seen::DATE) = 1", "use QUALIFY"),
    ("FROM orders WHERE id IN §(SELECT id FROM payments)", "use EXISTS"),
    ("FROM orders o WHERE EXISTS (FROM payments p WHERE §p.id = o.id)", "bound one event time"),
    ("FROM a JOIN b ON §abs(epoch(a.t - b.t)) > 5", "bound one event time"),
    ("FROM a JOIN §b USING (id) JOIN c USING (id)", "two at a time"),
    ("SELECT shop, §last(cents ORDER BY seen) FROM input GROUP BY shop", "arg_max"),
    ("SELECT shop, §count(DISTINCT id) FROM input GROUP BY shop", "add a bucket"),
    ("SELECT shop, count(*) FROM input GROUP BY ROLLUP (§shop)", "ROLLUP"),
    ("SELECT shop FROM input GROUP BY shop HAVING §3 > count(*)", "retracted"),
    ("SELECT §unnest(tags) AS tag, count(*) FROM input GROUP BY tag", "move it to FROM"),
    ("SELECT §[id, cents], count(*) FROM input GROUP BY 1", "its fields"),
    (f"FROM {TOTALS} §JOIN shops USING (shop)", "join first"),
    ("SELECT §shop, count(*) FROM input GROUP BY seen::DATE", "neither in GROUP BY"),
    ("SELECT id, cents FROM orders UNION ALL SELECT §id FROM refunds", "number of columns"),
    ("SELECT count(*) FROM input GROUP BY §TUMBLE(seen, INTERVAL 1 HOUR)", "use time_bucket"),
    ("FROM §HOP(input, seen, INTERVAL 1 HOUR, INTERVAL 2 HOUR)", "sliding"),
    ("FROM §sessions(input, seen, INTERVAL 1 HOUR)", "takes the arguments"),
]
INVALID = [
    ("SELECT seen::DATE d FROM input GROUP BY ALL QUALIFY §rank() OVER () = 1", "list the keys"),
    ("SELECT §lowr(shop) FROM input", 'Did you mean "lower"'),
    ("SELECT id§::INTEGR FROM input", "INTEGR does not exist"),
    ("SELECT seen + §INTERVAL '10 minuts' FROM input", "minuts"),
    ("SELECT §date_trunc('hourly', seen) FROM input", "hourly"),
    ("SELECT §time_bucket(seen, INTERVAL 1 HOUR) FROM input", "No function matches"),
    ("SELECT §seen AT TIME ZONE 'Europe/Berln' FROM input", "Berln"),
    ("SELECT shop FROM input WHERE §count(*) > 1 GROUP BY shop", "use HAVING"),
    ("FROM input QUALIFY §id > 1", "use WHERE"),
    ("SELECT seen::DATE, §unnest(tags), count(*) FROM input GROUP BY ALL", "list the keys"),
    ("SELECT §(SELECT max(shop) FROM shops), count(*) FROM input GROUP BY ALL", "list the keys"),
    ("SELECT §i.shop, s.shop, count(*) FROM input i, shops s GROUP BY ALL", "two columns"),
    ("SELECT [§i.id FOR i IN items] FROM input i", "both a table and"),
    ("SELECT 'é',\n  cents FROM input WHERE §)", "syntax error"),
    ("SELECT §$1 FROM input", "no parameters"),
    ("SELECT §#1 FROM input", "use its name"),
    ("SELECT shop FROM input GROUP BY §2", "no column 2"),
    ("SELECT *, count(*) FROM input GROUP BY §1", "use its name"),
    ("FROM input§\0 LIMIT 1", "null character"),
]


@pytest.fixture(scope="module")
def check_rewrite():
    with duckdb.connect() as database:
        database.execute(MACROS + "CREATE TABLE shops (shop TEXT, region TEXT)")
        for name in ("input", "orders", "payments", "refunds"):
            database.execute(
                f"CREATE TABLE {name} "
                "(id INT, user_id INT, shop TEXT, cents INT, tags TEXT[], seen TIMESTAMPTZ)"
            )

        @functools.cache
        def check(query):
            database.execute(query)
            plan_query(query, references=["shops"])

        yield check


@pytest.mark.long
@pytest.mark.parametrize(("marked", "reason"), REJECTED + INVALID)
def test_a_rejection_says_where_why_and_what_works(marked, reason, check_rewrite):
    with pytest.raises(QueryError) as caught:
        plan_query(marked.replace("§", ""), references=["shops"])
    assert reason in caught.value.message
    assert caught.value.position == marked.index("§")
    if (marked, reason) in REJECTED:
        check_rewrite(caught.value.rewrite.removeprefix("For example: "))


@pytest.mark.long
@pytest.mark.parametrize(
    "query",
    [
        "SELECT " + " + ".join(["id"] * 900) + " FROM input",
        "SELECT id AS a0, "
        + ", ".join(f"a{n} + a{n} AS a{n + 1}" for n in range(60))
        + " FROM input GROUP BY ALL",
        "WITH t0 AS (SELECT 1), "
        + ", ".join(f"t{n + 1} AS (FROM t{n} a, t{n} b)" for n in range(40))
        + " FROM input, t40",
    ],
    ids=["deep", "aliases", "tables"],
)
def test_planning_is_bounded(query):
    with pytest.raises(QueryError, match="split it into stages"):
        plan_query(query)


@pytest.mark.long
def test_a_damaged_query_is_planned_or_rejected_at_a_position_within_it():
    generator = random.Random(1)
    queries = [marked.replace("§", "").split() for marked, _ in REJECTED]
    for _ in range(3000):
        words, other = (list(generator.choice(queries)) for _ in range(2))
        start, source = generator.randint(0, len(words)), generator.randint(0, len(other))
        words[start : start + generator.randint(0, 2)] = other[source:][: generator.randint(0, 6)]
        query, position = " ".join(words), 0
        try:
            plan_query(query, references=["shops"])
        except QueryError as error:
            position = error.position or 0
        assert position <= len(query), query

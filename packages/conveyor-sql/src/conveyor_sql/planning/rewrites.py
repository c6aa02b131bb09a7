"""The examples that rejections offer. `seen` is the event time, `shops` a reference table."""

SLOT = "time_bucket(INTERVAL '1 hour', seen)"
TOP = (
    f"SELECT * FROM input QUALIFY row_number() OVER (PARTITION BY {SLOT} ORDER BY cents DESC) <= 10"
)
DEDUPLICATED = (
    f"SELECT * FROM input QUALIFY row_number() OVER (PARTITION BY id, {SLOT} ORDER BY seen) = 1"
)
PREVIOUS = "SELECT id, lag(cents) OVER (PARTITION BY shop, seen::DATE ORDER BY seen) FROM input"
LATEST = "SELECT shop, arg_max(cents, seen) AS latest FROM input GROUP BY shop"
TOTALS = "SELECT shop, sum(cents) AS cents FROM input GROUP BY shop"
UNPAID = (
    "SELECT id FROM orders o WHERE NOT EXISTS (FROM payments p "
    "WHERE p.id = o.id AND p.seen BETWEEN o.seen AND o.seen + INTERVAL '1 hour')"
)
ABOVE_AVERAGE = f"SELECT * FROM input QUALIFY cents > avg(cents) OVER (PARTITION BY {SLOT})"
DISTINCT = f"SELECT DISTINCT shop, {SLOT} AS slot FROM input"
GROUPED = f"SELECT shop, {SLOT} AS slot, sum(cents) AS cents FROM input GROUP BY ALL"
ROLLUP = f"SELECT shop, {SLOT} AS slot, sum(cents) FROM input GROUP BY slot, ROLLUP (shop)"
PIVOT = f"SELECT {SLOT} AS slot, sum(cents) FILTER (shop = 'a') AS a FROM input GROUP BY slot"
SAMPLE = "SELECT * FROM input WHERE hash(id) % 100 < 10"
DETERMINISTIC = "SELECT seen AS created, md5(id::VARCHAR)::UUID AS uuid, hash(id) % 100 FROM input"
LOOKUP = "SELECT * FROM input LEFT JOIN shops USING (shop)"
EXCEPT = "SELECT * FROM input ANTI JOIN shops USING (shop)"
UNION = "SELECT * FROM orders UNION ALL BY NAME SELECT * FROM refunds"
SERIES = "SELECT id, unnest(generate_series(1, 3)) AS step FROM input"
SLIDING = "SELECT * FROM sliding(input, seen, INTERVAL '1 hour', INTERVAL '10 minutes')"
SESSIONS = "SELECT * FROM sessions(input, seen, INTERVAL '30 minutes', user_id)"
FOREIGN_WINDOWS = {
    f"{name}{suffix}": (f"DuckDB has no function {name}{suffix}; use {ours}", example)
    for name, ours, example in (
        ("tumble", "time_bucket", GROUPED),
        ("hop", "the table macro sliding", SLIDING),
        ("session", "the table macro sessions", SESSIONS),
    )
    for suffix in ("", "_start", "_end")
}
"""The reason and the example for each window function of Flink SQL and similar dialects."""

"""The examples that rejections offer. `seen` is the event time, `shops` a reference table."""

SLOT = "time_bucket(INTERVAL '1 hour', seen)"
TOP = (
    f"SELECT * FROM input QUALIFY row_number() OVER (PARTITION BY {SLOT} ORDER BY cents DESC) <= 10"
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

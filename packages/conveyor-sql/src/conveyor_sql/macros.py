"""The table macros `sliding` and `sessions`, which also run in plain DuckDB.

They compute in microseconds of Unix time, so a day is 24 hours in every time zone. That is also
much faster than DuckDB's calendar arithmetic on `TIMESTAMPTZ`.
"""

MACROS = """\
-- Converts microseconds of Unix time to a timestamp, with a time zone if `model` has one.
CREATE OR REPLACE TEMP MACRO conveyor_time
    (model TIMESTAMPTZ, micros) AS make_timestamptz(micros),
    (model TIMESTAMPTZ_NS, micros) AS make_timestamptz(micros),
    (model TIMESTAMP, micros) AS make_timestamp(micros);

-- Rounds down to a multiple of `step`, also before 1970.
CREATE OR REPLACE TEMP MACRO conveyor_floor(micros, step) AS micros - (micros % step + step) % step;

-- Repeats each row for every window that contains it. A window starts at every multiple of `step`.
CREATE OR REPLACE TEMP MACRO sliding(source, time_column, size, step) AS TABLE
SELECT * EXCLUDE ("$time", "$start"),
    conveyor_time("$time", "$start") AS window_start,
    conveyor_time("$time", "$start" + epoch_us(size::INTERVAL)) AS window_end
FROM (
    SELECT *, time_column AS "$time", unnest(range(
        conveyor_floor(epoch_us(time_column), epoch_us(step::INTERVAL)),
        epoch_us(time_column) - epoch_us(size::INTERVAL),
        -epoch_us(step::INTERVAL)
    )) AS "$start"
    FROM query_table(source)
);

-- Adds each row's session: the rows of one key that follow each other by less than `gap`.
CREATE OR REPLACE TEMP MACRO sessions(source, time_column, gap, session_key) AS TABLE
SELECT * EXCLUDE ("$time", "$key", "$starts", "$session"),
    conveyor_time("$time", min(epoch_us("$time")) OVER whole) AS window_start,
    conveyor_time("$time", max(epoch_us("$time")) OVER whole + epoch_us(gap::INTERVAL))
        AS window_end
FROM (
    SELECT *, count(*) FILTER ("$starts") OVER (PARTITION BY "$key" ORDER BY "$time") AS "$session"
    FROM (
        SELECT *, epoch_us("$time") - epoch_us(gap::INTERVAL)
            >= lag(epoch_us("$time")) OVER (PARTITION BY "$key" ORDER BY "$time") AS "$starts"
        FROM (SELECT *, time_column AS "$time", session_key AS "$key" FROM query_table(source))
        WHERE "$time" IS NOT NULL
    )
)
WINDOW whole AS (PARTITION BY "$key", "$session");
"""

_TOTAL = "((avg(x) EXPORT_STATE)::STRUCT(count UBIGINT, value {})).value"
_TIMES = "DATE TIME TIME_NS TIMETZ TIMESTAMP TIMESTAMP_S TIMESTAMP_MS TIMESTAMP_NS TIMESTAMPTZ"
PARTIAL_MACROS = f"""
CREATE OR REPLACE TEMP MACRO conveyor_local(t) AS conveyor_time(t, epoch_us(t))::TIMESTAMP;
CREATE OR REPLACE TEMP MACRO conveyor_total
    {"".join(f"(x {kind}) AS {_TOTAL.format('HUGEINT')}, " for kind in _TIMES.split())}
    (x INTERVAL) AS {_TOTAL.format("INTERVAL")},
    (x BIGINT) AS sum(x),  -- Otherwise, a column of type NULL would match several overloads.
    (x) AS sum(x);
CREATE OR REPLACE TEMP MACRO conveyor_average(total, n, model) AS finalize(to_aggregate_state({{
    count: n,
    value: replace(coalesce(total::VARCHAR, '0'), if(typeof(total) ^@ 'DECIMAL', '.', ''), '')
}}, 'avg', [CASE
    WHEN typeof([model]) = 'SMALLINT[]' THEN 'SMALLINT'
    WHEN typeof([list_avg([model])]) IN ('DOUBLE[]', '"NULL"[]') THEN typeof(total)
    ELSE rtrim(typeof([list_avg([model])]), '[]')
END]));
CREATE OR REPLACE TEMP MACRO conveyor_quotient
    (average DOUBLE, total, n) AS total / n,
    (average, total, n) AS average;
"""
"""The macros that only plans use.

`conveyor_local` is a cast to local time that truncates nanoseconds, as `strftime` does. The others
are the parts of `avg`. DuckDB computes it as `sum(x) / count(x)` only for numbers without FILTER.
Otherwise it rounds differently, and times and intervals have no `sum`.
"""

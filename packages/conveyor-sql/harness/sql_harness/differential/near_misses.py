"""Templates, as in `queries.py`, that resemble supported queries. Each is rejected or right."""

_NEAR = "y.$u BETWEEN x.$t AND x.$t + $gap"
_TOTALS = "(SELECT k, sum(n) AS s FROM $a GROUP BY k)"
_PAIRS = "SELECT x.k, x.n, y.d FROM $a x"
_ODD_TIMES = [
    "<<hour|minute|dayofweek>>($t)",
    "<<$t::TIMESTAMP::TIME|strftime($t, '%H')|$w::VARCHAR|-epoch($w)|epoch($w) % 7200>>",
    "$t::<<TIMESTAMP|TIMESTAMP::TIMESTAMP_S|TIMESTAMP::TIMESTAMPTZ|DATE::TIMESTAMPTZ>>",
    "date_trunc('hour', $t - to_minutes(20 * n::INT))",
    "date_trunc('hour', $t::TIMESTAMP) AT TIME ZONE 'Europe/Berlin'",
    "time_bucket(to_minutes(10 + abs(n::INT)), $t)",
    "<<CASE WHEN n > 2 THEN $w END|least($w, TIMESTAMPTZ '2000-01-01')>>",
    "<<epoch($t)|epoch_ms($t) // 600000|floor(epoch($t) / 600)|to_timestamp(epoch($w))>>",
    "epoch(TIMESTAMPTZ '2030-01-01' - $w)",
]
NEAR_MISSES = [
    *(f"SELECT {time} AS w, <<sum|median>>(n) FROM $a GROUP BY ALL" for time in _ODD_TIMES),
    "SELECT <<year($t), |>>month($t), day($t), <<hour|minute>>($t), $n FROM $a GROUP BY ALL",
    "SELECT strftime($t, '<<%m-%d %H|%Y-%m-%d %I|%Y%m%d %M|%Y-%m-%d %H %z>>'), $n FROM $a "
    "GROUP BY 1",
    "SELECT $w, n % 2 AS odd, max([n + odd FOR n IN [1, 2]]) FROM $a GROUP BY 1, 2",
    "SELECT $w, -r.factor AS factor, $n FROM $a x $join rates r USING (k) "
    "GROUP BY 1, <<2|r.factor>> HAVING factor <> 2",
    "SELECT x.k, r.k, count(*) FROM $a x, rates r GROUP BY ALL",
    "SELECT (SELECT max(factor) FROM rates), count(*) FROM $a WHERE n > 999 GROUP BY ALL",
    "SELECT DISTINCT ON ($t) * REPLACE ($w AS $t) FROM (SELECT $t, n FROM $a) ORDER BY n",
    "SELECT window_start, count(*) FROM sliding($named, $t, $gap, $step) "
    "WHERE COLUMNS('^(n|window_end)$$')::VARCHAR NOT LIKE '%:30:%' GROUP BY ALL",
    "SELECT $w AS n, count(*) FROM $a GROUP BY n, $t",
    "SELECT $w AS $t, count(*) FROM $a GROUP BY $t",
    "SELECT $w AS w, k, $n FROM $a GROUP BY <<ROLLUP|CUBE|GROUPING SETS>> (w, k)",
    "SELECT $w AS w, k, grouping(k), $n FROM $a GROUP BY GROUPING SETS ((w), (w, k), (w))",
    "SELECT $w, max(COLUMNS('^[dn]$$')) FROM $a GROUP BY ALL",
    "SELECT $w AS w, sum(n) AS s, s + 1, unnest([min(d), max(d)]) FROM $a GROUP BY w HAVING s > 2",
    "SELECT $w, $n FROM (SELECT * REPLACE ($t - to_hours(n::INT) AS $t) FROM $a) GROUP BY ALL",
    "SELECT $w, $n FROM (SELECT <<min|max>>($t) AS $t, count(*) AS n, $d AS d FROM $a "
    "GROUP BY <<k|k, $t::DATE>>) GROUP BY ALL",
    "SELECT $w, count(*) FROM (SELECT $t, $t - to_hours(n::INT) FROM $a) x(other, $t) GROUP BY 1",
    "SELECT $w, count(*) FROM (SELECT lag($t) OVER (PARTITION BY $t::DATE, k ORDER BY $t) AS $t "
    "FROM $a) GROUP BY 1",
    "SELECT $w, count(*) FROM (SELECT $t FROM $a UNION ALL SELECT <<NULL|$u - to_hours(n::INT)"
    "|$u::DATE|$u::TIMESTAMP>> FROM $b) GROUP BY 1",
    "SELECT $w, count(DISTINCT c) FROM (SELECT $t, if(n > 3, 'a', 'A') COLLATE NOCASE AS c "
    "FROM $a) GROUP BY 1",
    "SELECT $w, min(if(n > 3, 'a', 'z')::ENUM('z', 'a'))::VARCHAR AS e FROM $a GROUP BY 1",
    "SELECT $w AS w, sum(sum(n)) OVER (<<|ORDER BY w|PARTITION BY k>>) FROM $a GROUP BY w, k",
    "SELECT n, sum(n) OVER (PARTITION BY $w), count(*) OVER (PARTITION BY <<k|$t::DATE>>) FROM $a",
    "SELECT sum(n) OVER (ORDER BY $t RANGE $gap PRECEDING) FROM $a",
    "SELECT DISTINCT <<k|count(*)>> FROM $a GROUP BY k, $w",
    "SELECT DISTINCT <<*|* EXCLUDE ($t)|COLUMNS('^[kn]$$')>> FROM $a",
    "SELECT n FROM $a ORDER BY n <<LIMIT 3|OFFSET 3|LIMIT 10%>>",
    "SELECT count(*) FROM (FROM $a USING SAMPLE 3 ROWS)",
    "SELECT k, $w FROM $a <<UNION|EXCEPT|INTERSECT|EXCEPT ALL>> SELECT k, $v FROM $b WHERE n > 2",
    "SELECT n FROM $a UNION ALL <<SELECT 1|SELECT factor FROM rates|SELECT count(*) FROM $b>>",
    "SELECT <<geomean(abs(n) + 1)|wavg(n, 2)|len(json_group_array(n))|(SELECT sum(n))>> FROM $a",
    "SELECT n FROM $a WHERE n <<IN|> ALL|= ANY>> (SELECT <<n + 1|max(n)>> FROM $b)",
    "SELECT factor FROM rates WHERE <<|NOT>> EXISTS (FROM $a WHERE n = factor)",
    "SELECT factor FROM rates r <<LEFT|FULL|SEMI|ANTI|RIGHT>> JOIN $a x ON r.k = x.k",
    "SELECT factor, n FROM $a x <<RIGHT|FULL>> JOIN rates r USING (k)",
    "SELECT factor, n FROM <<rates ASOF JOIN $a x|$a x ASOF JOIN rates>> ON factor >= n",
    "SELECT factor FROM $a x POSITIONAL JOIN rates",
    "FROM (SELECT $w AS w, n, d FROM $a) PIVOT (sum(d) FOR n IN (1, 2))",
    "SELECT k, <<$whole|$n>> FROM $a GROUP BY k",
    "SELECT k, sum(n) FROM $a GROUP BY k HAVING <<count(*) < 4|count(*) > 4|sum(n) % 2 = 0>>",
    "SELECT <<|k IS NULL, >>sum(n) FROM $a GROUP BY k",
    "SELECT k, unnest([min(n), max(n)]) FROM $a GROUP BY k",
    f"SELECT <<*|s|k, s * 2|max(s)|s AS k>> FROM {_TOTALS} <<|WHERE s < 9|WHERE k IS NULL>>",
    f"SELECT x.k, s, factor FROM {_TOTALS} x $join rates <<USING (k)|ON s = factor>>",
    f"{_PAIRS} $outer $b y ON $keys <<|AND y.$u >= x.$t|OR {_NEAR}|AND NOT {_NEAR}>>",
    f"{_PAIRS} $outer $b y ON $keys WHERE {_NEAR} <<|OR y.k IS NULL>>",
    f"{_PAIRS} $outer $b y ON {_NEAR} AND <<x|y>>.n > 3 WHERE <<x|y>>.d IS <<|NOT>> NULL",
    f"{_PAIRS} $outer $b y ON $keys AND y.$u BETWEEN x.$t AND x.$t + <<to_hours(x.n::INT)"
    "|INTERVAL 1 DAY|INTERVAL '-1 hour'>>",
    f"{_PAIRS} $outer $b y ON $keys AND <<x.$t = y.$u|x.$t::DATE = y.$u::DATE|x.$t::DATE = y.$u"
    "|hour(x.$t) = hour(y.$u)|x.$t::TIMESTAMP = y.$u|abs(epoch(x.$t - y.$u)) < 600>>",
    f"{_PAIRS} $outer $b y ON $keys AND y.$u<<|::TIMESTAMP>> BETWEEN x.$t::TIMESTAMP "
    "AND x.$t::TIMESTAMP + $gap",
    f"{_PAIRS} $outer $b y ON $keys AND {_NEAR} $outer $b z ON z.k = x.k "
    "AND z.$u BETWEEN <<x.$t|y.$u>> - $step AND <<x.$t|y.$u>>",
    f"SELECT * FROM $a x $outer $b y ON $keys AND {_NEAR}",
    "SELECT * FROM (SELECT $w AS w, k, n FROM $a) x <<|LEFT|FULL>> JOIN "
    "(SELECT $v AS w, k, d FROM $b) y USING (w, k)",
    "SELECT x.n, y.$u FROM $a x ASOF JOIN $b y ON x.k = y.k AND x.$t >= y.$u",
    f"SELECT x.k, x.n FROM $a x <<SEMI|ANTI>> JOIN $b y ON $keys AND {_NEAR}",
    f"SELECT x.n FROM $a x WHERE <<|NOT>> EXISTS (FROM $b y WHERE $keys AND {_NEAR})",
    f"SELECT date_trunc('hour', <<x.$t|y.$u|coalesce(x.$t, y.$u)>>), count(*) FROM $a x $outer "
    f"$b y ON $keys AND {_NEAR} GROUP BY 1",
    "SELECT <<k|$w|window_start|window_end::DATE>>, $n, max(window_end) "
    "FROM <<sessions($named, $t, $gap, k)|sliding($named, $t, $gap, $step)>> GROUP BY ALL",
    "SELECT window_start, k, sum(epoch_ms($t) - epoch_ms(window_start)) "
    "FROM <<sessions($named, $t, $gap, n % 2)|sliding($named, $t, $gap, $step)>> "
    "<<|WHERE $t < window_start + $step>> GROUP BY ALL",
    "SELECT window_end, count(*) FROM sessions($named, <<$t::TIMESTAMP|$w|$t - to_hours(n::INT)>>, "
    "<<$gap|to_minutes(n::INT)>>, k) GROUP BY k, window_start, window_end",
]

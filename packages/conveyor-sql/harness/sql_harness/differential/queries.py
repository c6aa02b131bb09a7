"""Generates queries by nesting templates.

Every relation has a time, a key `k`, an integer `n` and a fraction `d`, so any template can read
any other. In a template, `<<a|b>>` is a choice, and a placeholder has one value throughout:

- `$a` and `$b` are relations, `$t` and `$u` their time columns, and `$out` that of the result.
- `$named` is `$a` as the name of a CTE, which the macros need.
- `$w` and `$v` are the same bucket of `$t` and `$u`.
- The others are drawn from `_PARTS`.

Results are deterministic, because every order that picks a row includes all of its columns.
"""

from __future__ import annotations

import re
from dataclasses import dataclass
from random import Random
from string import Template

_BUCKETS = {  # With their greatest length in hours.
    "time_bucket(INTERVAL '<<7|10|30|45>> minutes', @)": 1,
    "time_bucket(INTERVAL 1 HOUR, @, INTERVAL '<<20|-5>> minutes')": 1,
    "date_trunc('<<minute|hour|hour>>', @)": 2,
    "date_trunc('hour', @ <<+|->> INTERVAL '25 minutes')": 3,
    "time_bucket(INTERVAL '2 hours', @)": 2,
    "date_trunc('day', @)": 28,
}
_LAST_BUCKETS = _BUCKETS | {  # These have another type, or would leave few rows for further steps.
    "@::DATE": 28,
    "date_trunc('<<week|month>>', @)": 750,
    "date_trunc('hour', @ <<+|->> INTERVAL '1 <<day|month>>')": 56,
    "time_bucket(INTERVAL '20 minutes', @<<::TIMESTAMP| AT TIME ZONE 'Europe/Berlin'>>)": 4,
    "time_bucket(INTERVAL '<<1 day|90 minutes>>', @, '<<America/Havana|Europe/Berlin>>')": 28,
    "time_bucket(INTERVAL '<<1 day|50 minutes>>', @, TIMESTAMPTZ '2020-01-01 02:30:00+01')": 28,
    "epoch_ms(date_trunc('hour', @))": 2,
    "strftime(<<@|time_bucket(INTERVAL '10 minutes', @)>>, '%Y-%m-%d %H<<|:%M>>')": 4,
    "<<strftime(@, '%d.%m.%Y')|@::DATE::VARCHAR|date_trunc('hour', @)::VARCHAR>>": 28,
    "<<last_day(@)|strftime(@, '%Y-%m')>>": 750,
    "<<epoch(@)::BIGINT // 600|to_timestamp(floor(extract(epoch FROM @) / 600) * 600)>>": 1,
}
_PARTS = {
    "test": "<<n > 0|n % 3 <> 1|k IS NOT NULL|d < 9 OR n IS NULL|n NOT IN (2, 3)|true>>",
    "n": "<<count(*)|count(n)|sum(n)|min(n)|max(n) - min(n)|count(DISTINCT n)|sum(DISTINCT n)"
    "|sum(n) FILTER (d > 0)|quantile_disc(n, 0.5)|first(n ORDER BY d, n)|coalesce(sum(n), 0)>>",
    "d": "<<sum(d)|min(d)|max(d)|sum(d * 2)|sum(CASE WHEN n > 2 THEN d END)>>",
    "partial": "<<avg(n)|avg(d)|sum(n) / count(*)|bool_or(n > 3)|bool_and(d > 0)|max(k)"
    "|count_if(n > 1)|min(d) FILTER (n < 4)|{'low': min(n), 'rows': count(*)}|[min(d), max(d)]>>",
    "whole": "<<median(n)|list(k ORDER BY k)|string_agg(n::VARCHAR, '-' ORDER BY n)|var_pop(n)"
    "|count(DISTINCT k)|quantile_cont(n, [0.25, 0.5])|arg_max(k, (n, k))|histogram(n % 2 = 0)>>",
    "rank": "<<row_number|rank|dense_rank>>()",
    "gap": "INTERVAL '<<20|25|30|60>> minutes'",
    "step": "INTERVAL '<<10|15|20>> minutes'",
    "join": "<<JOIN|JOIN|LEFT JOIN>>",
    "outer": "<<JOIN|LEFT JOIN|RIGHT JOIN|FULL JOIN>>",
    "keys": "<<x.k = y.k|x.k IS NOT DISTINCT FROM y.k|x.k = y.k AND x.n <= y.n|x.n % 4 = y.n % 4>>",
}
_NEAR = (
    "<<y.$u BETWEEN x.$t AND x.$t + $gap|x.$t BETWEEN y.$u - $gap AND y.$u + $step"
    "|y.$u > x.$t - $gap AND y.$u < x.$t|y.$u - $step >= x.$t AND x.$t + INTERVAL 1 HOUR > y.$u>>"
)
_NEAR_IN_UNITS = (
    "<<date_diff('minute', x.$t, y.$u) BETWEEN -10 AND 25|abs(date_diff('hour', y.$u, x.$t)) <= 1"
    "|abs(epoch(x.$t - y.$u)) <= 1200|epoch(x.$t) - epoch(y.$u) BETWEEN 300 AND 1800>>"
)
STEPS = {
    "rows": [
        "SELECT $t AS $out, k, <<n + 1|-n|coalesce(n, 7)|n // 2>> AS n, d FROM $a WHERE $test",
        "SELECT $t <<+|->> $gap AS $out, k, n, d FROM $a",
        "SELECT * EXCLUDE ($t) REPLACE (abs(n) AS n), $t AS $out FROM $a",
        'SELECT X.$t AS $out, "k", x.N AS n, d FROM $a x WHERE minute($t) <> 10',
        "SELECT $t AS $out, k, unnest([n, n % 3]) AS n, d FROM $a",
        "SELECT $t AS $out, k, e AS n, d FROM $a, unnest(range(n::BIGINT % 3)) AS each(e)",
    ],
    "reference": [
        "SELECT $t AS $out, x.k, n * factor AS n, d FROM $a x $join rates <<USING (k)|ON n = 1>>",
        "SELECT $t AS $out, k, n, d FROM $a x <<SEMI|ANTI>> JOIN rates r ON x.k = r.k",
        "SELECT $t AS $out, k, n, d FROM $a WHERE n <<IN|NOT IN>> (SELECT factor FROM rates)",
        "SELECT $t AS $out, k, (SELECT sum(factor) FROM rates r WHERE r.k = x.k) AS n, d FROM $a x",
    ],
    "union": [
        "SELECT $t AS $out, k, n, d FROM $a UNION ALL SELECT $u, k, n, d FROM $b WHERE $test",
        "SELECT $t AS $out, k, n FROM $a UNION ALL BY NAME SELECT d, n, k, $u AS $out FROM $b",
    ],
    "tumbling": [
        "SELECT $w AS $out, k, $n AS n, $d AS d FROM $a WHERE $test GROUP BY <<ALL|1, 2|k, $w>>",
        "SELECT $w AS $out, min(k) AS k, $n AS n, $d AS d FROM $a GROUP BY 1 HAVING count(*) < 5",
        "SELECT $w AS $out, k, $n AS n, $d AS d FROM $a GROUP BY $w, ROLLUP (k)",
        "SELECT $w AS $out, x.k, sum(list_sum([n * x.n FOR n IN [1, factor]])) AS n, $d AS d "
        "FROM $a x $join rates r USING (k) GROUP BY 1, 2 HAVING k IS NOT NULL",
    ],
    "sliding": [
        "SELECT window_<<start|end>> AS $out, k, $n AS n, $d AS d "
        "FROM sliding($named, $t, $gap, $step) WHERE $test GROUP BY ALL",
        "SELECT <<$t|window_end>> AS $out, k, n, d FROM sliding($named, $t, $gap, $step) "
        "QUALIFY $rank OVER (PARTITION BY window_start ORDER BY n, k, d, $t) = 1",
    ],
    "sessions": [
        "SELECT window_<<start|end>> AS $out, k, $n AS n, $d AS d "
        "FROM sessions($named, $t, $gap, k) <<|WHERE $test>> GROUP BY k, window_start, window_end",
        "SELECT $t AS $out, k, date_diff('minute', window_start, window_end) AS n, d "
        "FROM sessions($named, $t, $gap, <<k|n % 2|(k, n > 2)>>)",
    ],
    "top": [
        "SELECT $t AS $out, k, n, d FROM $a "
        "QUALIFY $rank OVER (PARTITION BY $w<<|, k>> ORDER BY n DESC, d, k, $t) <<= 1|<= 3|> 1>>",
        "SELECT $t AS $out, k, <<sum|lag|max>>(n) OVER same AS n, d FROM $a "
        "WINDOW same AS (PARTITION BY k, $w ORDER BY $t, n, d)",
        "SELECT DISTINCT $w AS $out, k, n % 2 AS n, d - d AS d FROM $a",
        "SELECT DISTINCT ON (k, $w) $t AS $out, k, n, d FROM $a ORDER BY $t DESC, n, d",
    ],
    "join": [
        f"SELECT x.$t AS $out, x.k, y.n, x.d FROM $a x $join $b y ON $keys AND {_NEAR}",
        f"SELECT y.$u AS $out, y.k, x.n - y.n AS n, x.d FROM $a x, $b y WHERE $keys AND {_NEAR}",
        f"SELECT x.$t AS $out, x.k, y.n, x.d FROM $a x $join $b y ON $keys AND {_NEAR_IN_UNITS}",
        "SELECT $u AS $out, y.k, n, d FROM $b y<<|, rates>> "
        f"WHERE <<|NOT>> EXISTS (SELECT <<1|*|x.d>> FROM $named x WHERE $keys AND {_NEAR})",
        "SELECT x.w AS $out, x.k, y.n, x.d FROM (SELECT $w AS w, k, n, d FROM $a) x $join "
        "(SELECT $v AS w, k, $n AS n FROM $b GROUP BY ALL) y <<USING (w, k)|ON x.w = y.w>>",
    ],
}
RESULTS = {
    "all": ["<<SELECT * |>>FROM $a", "SELECT k, n / 4, [d, -d], hour($t), $t::VARCHAR FROM $a"],
    "aggregates": [
        "SELECT $w, <<k|n % 2|k, d>>, $partial, <<$whole|$d|min($t)>> FROM $a GROUP BY ALL",
        "SELECT $partial, $n FROM $a GROUP BY $w",
        "SELECT $w AS w, k, $n AS v FROM $a GROUP BY w, k "
        "QUALIFY rank() OVER (PARTITION BY w ORDER BY v DESC) <= 2",
    ],
    "outer": [f"SELECT x.$t, y.$u, x.k, x.n, y.d FROM $a x $outer $b y ON $keys AND {_NEAR}"],
    "running": [
        "SELECT <<k|k, n % 2|d|hour($t)>>, $partial, $d, max($t) FROM $a WHERE $test GROUP BY ALL",
        "SELECT count(*), sum(n), $partial FROM $a",
    ],
}
_STEP_HOURS = 2
"""The most that a template delays its results, apart from its bucket."""
_IN_UNITS_HOURS = 4
"""What a join's bound in units of time adds, for rounding and daylight saving time."""


@dataclass(frozen=True, slots=True)
class Query:
    """A query over the streams, whose results are final `delay_hours` after the last event."""

    text: str
    streams: tuple[str, ...]
    delay_hours: int


def generate(chance: Random, result: str, depth: int, kind: str = "") -> Query:
    """Fill the template `result` with relations of `depth` steps, the last of which is a `kind`."""
    composer = _Composer(chance)
    buckets = _LAST_BUCKETS if result in RESULTS["aggregates"] else _BUCKETS
    text, _ = composer.fill(result, depth, buckets, kind)
    if composer.ctes:
        text = "WITH " + ",\n".join(composer.ctes) + "\n" + text
    return Query(text, tuple(sorted(composer.read)), composer.hours)


class _Composer:
    def __init__(self, chance: Random) -> None:
        self._chance = chance
        self._streams = chance.choice([["input"], ["orders", "payments"]])
        self._shared: list[tuple[str, str]] = []
        self.ctes: list[str] = []
        self.read: set[str] = set()
        self.hours = 0

    def fill(
        self, template: str, depth: int, buckets: dict[str, int], kind: str = ""
    ) -> tuple[str, str]:
        """Return a SELECT and the name of its time column."""
        template, chance = self._chosen(template), self._chance
        values = {name: self._chosen(part) for name, part in _PARTS.items()}
        a, t = self._relation(depth, kind, is_named="$named" in template)
        b, u = self._relation(chance.randint(0, depth)) if "$b" in template else (a, t)
        bucket, hours = chance.choice(list(buckets.items()))
        self.hours += _STEP_HOURS + hours * ("$w" in template)
        self.hours += _IN_UNITS_HOURS * ("date_diff" in template or "epoch(" in template)
        bucket, out = self._chosen(bucket), chance.choice(["seen", "slot", '"Écrit à"'])
        w, v = bucket.replace("@", t), bucket.replace("@", u)
        text = Template(template).substitute(values, a=a, named=a, b=b, t=t, u=u, w=w, v=v, out=out)
        return text, out

    def _relation(self, depth: int, kind: str = "", *, is_named: bool = False) -> tuple[str, str]:
        chance = self._chance
        if self._shared and chance.random() < 0.3:
            return chance.choice(self._shared)
        if depth:
            template = chance.choice(STEPS[kind or chance.choice(list(STEPS))])
            text, time = self.fill(template, depth - 1, _BUCKETS)
        else:
            self._streams.reverse()
            self.read.add(stream := self._streams[0])
            if chance.random() < 0.85:
                return stream, "seen"
            text, time = f"SELECT seen, k, code::BIGINT AS n, d FROM {stream}", "seen"
        if not is_named and chance.random() < 0.4:
            return f"({text})", time
        name = f"step{len(self.ctes)}"
        self.ctes.append(f"{name} AS ({text})")
        self._shared.append((name, time))
        return name, time

    def _chosen(self, text: str) -> str:
        return re.sub("<<(.*?)>>", lambda found: self._chance.choice(found[1].split("|")), text)

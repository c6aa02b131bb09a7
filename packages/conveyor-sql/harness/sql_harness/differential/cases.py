"""Derives a query, its input and its faults from a seed."""

from __future__ import annotations

from contextlib import suppress
from dataclasses import replace
from random import Random

from conveyor_sql.errors import QueryError
from sql_harness.differential import inputs, queries
from sql_harness.differential.comparison import check
from sql_harness.differential.near_misses import NEAR_MISSES


def supported(seed: int) -> None:
    """Check a query that must be accepted. Consecutive seeds cover every kind of step."""
    chance = Random(seed)
    rounds, place = divmod(seed, len(queries.STEPS))
    results = list(queries.RESULTS.values())[(rounds + place) % len(queries.RESULTS)]
    depth = chance.choice([0, 1, 1, 2, 2, 3]) if rounds else 1
    query = queries.generate(chance, chance.choice(results), depth, list(queries.STEPS)[place])
    _check(seed, chance, query)


def near_miss(seed: int) -> None:
    """Check a query that may be rejected. Consecutive seeds cover every template."""
    chance = Random(seed)
    query = queries.generate(chance, NEAR_MISSES[seed % len(NEAR_MISSES)], chance.choice([0, 0, 1]))
    with suppress(QueryError):
        _check(seed, chance, replace(query, delay_hours=query.delay_hours + 56))


def _check(seed: int, chance: Random, query: queries.Query) -> None:
    given = inputs.generate(chance, query.streams)
    try:
        check(chance, query, given)
    except Exception as error:
        error.add_note(f"{query.text}\n{len(given.events)} events, {given}")
        error.add_note(f"Replay: SQL_SEEDS={seed} pytest packages/conveyor-sql -k differential")
        raise

"""Checks a service's response against the contract before any of it is used.

Services are untrusted. A response that refers to records outside the call, reports one twice, or
has inconsistent columns is rejected as a whole, because using the rest could lose or duplicate
records. The returned message describes the problem, and becomes the dead letter's reason if no
retry succeeds.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from itertools import filterfalse

from conveyor_sdk.carrier.dead_letter_routes import is_dead_letter
from conveyor_sidecar.core.events import Failure, Outputs


def failures_problem(count: int, failures: Sequence[Failure]) -> str:
    """Describe what is wrong with the failures of a call of `count` records, if anything."""
    seen: set[int] = set()
    for failure in failures:
        if not 0 <= failure.index < count:
            return (
                f"the response reports a failure of record {failure.index}; the call had records "
                f"0 to {count - 1}"
            )
        if failure.index in seen:
            return f"the response reports record {failure.index} as failed twice"
        seen.add(failure.index)
    return ""


def outputs_problem(
    count: int, outputs: Outputs | None, failures: Sequence[Failure], consumers: Collection[str]
) -> str:
    """Describe what is wrong with a transform's outputs, or return an empty string.

    Args:
        count: The number of records in the call.
        outputs: The transform's outputs.
        failures: The failures, already checked by `failures_problem`.
        consumers: The stages that routes may name.
    """
    if outputs is None:
        return "expected a transform's response with outputs, but got a sink's response"
    made = len(outputs.lengths) // 4
    parents = outputs.parents
    if len(parents) != made:
        return f"the response has {made} records and {len(parents)} parents; each record needs one"
    if len(outputs.key_hashes) not in (0, 8 * made):
        return f"the response has {made} records and {len(outputs.key_hashes) // 8} key hashes"
    if len(outputs.rows) not in (0, 4 * made):
        return f"the response has {made} records and {len(outputs.rows) // 4} row counts"
    if made and parents != range(count) and max(parents) >= count:
        return (
            f"an output names record {max(parents)} as its parent; "
            f"the call had records 0 to {count - 1}"
        )
    if failures and made:
        both = {failure.index for failure in failures}.intersection(parents)
        if both:
            return f"record {min(both)} both failed and has an output"
    if outputs.routes:
        if len(outputs.routes) != made:
            return f"the response has {made} records and {len(outputs.routes)} routes"
        unknown = set(filterfalse(is_dead_letter, set(outputs.routes).difference(consumers, ("",))))
        if unknown:
            return (
                f"an output is routed to {min(unknown)[:80]!r}; the stage's outgoing edges lead "
                f"to {', '.join(sorted(consumers)) or 'nothing'}"
            )
    return ""

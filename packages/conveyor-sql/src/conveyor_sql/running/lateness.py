"""Traces a node's limit on lateness back to the input, through the nodes without state."""

from __future__ import annotations

from collections.abc import Iterator

import numpy as np

from conveyor_sdk.tables.operators.keys import Integers
from conveyor_sql.plan import Time
from conveyor_sql.running.flow import Flow
from conveyor_sql.running.times import from_moments, is_finite, moments

_DISTANCES = np.append(0, 2 ** np.arange(54))
"""In microseconds, up to 285 years."""
_SEARCH_POINTS = 512


def earliest_accepted(flow: Flow, window: Time, limit: int) -> int:
    """Return the earliest event time of an input row whose window is not below `limit`."""
    until = flow.step.until
    if not (is_finite(until) and is_finite(limit)):
        return min(until, limit)
    # Most windows are named by their start, so the first round is usually the last.
    times = np.unique(np.minimum(np.append(until - _DISTANCES, [limit - 1, limit]), until))
    while True:
        is_open = times == times[-1]
        for values in _values(flow, window, times):
            is_open |= values >= limit
        first = int(is_open.argmax())
        low, high = int(times[max(first - 1, 0)]), int(times[first])
        if high - low <= 1:
            return high
        times = np.append(np.arange(low, high, (high - low) // _SEARCH_POINTS + 1), high)


def frontier_at(flow: Flow, time: Time, moment: int) -> int:
    """Return the frontier of `t`, if the inputs still deliver rows from `moment` on."""
    runner = flow.graph.runners.get(time.node)
    if runner is None:
        return flow.at_input(time.node, time.column, moment)
    if runner.keeps_state:
        return flow.frontier(time.node, time.column)
    return min(flow.bound(one, frontier_at(flow, one, moment)) for one in flow.origins(time))


def _values(flow: Flow, time: Time, event_times: Integers) -> Iterator[Integers]:
    """Yield `Time.value` for event times, once for each path from an input that has no state."""
    runner = flow.graph.runners.get(time.node)
    if runner and runner.keeps_state:
        return
    paths = [path for one in flow.origins(time) for path in _values(flow, one, event_times)]
    for path in paths if runner else [event_times]:
        yield moments(flow.graph.evaluate(time.value, from_moments(path, flow.kind(time))))

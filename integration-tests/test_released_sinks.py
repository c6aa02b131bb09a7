"""Each sink connector continues in the destination that a release left, without duplicates."""

from __future__ import annotations

from operator import itemgetter

from harness.recorded.selection import scenarios
from harness.recorded.sinks import COLUMNS, COMMITTED, OUTPUTS, ROWS


@scenarios("sinks", OUTPUTS)
def test_a_sink_writes_each_redelivered_row_once(name, place):
    """Redelivery starts within the release's second call, whose first row is thus only in a piece.

    The fields now arrive in another order, so files depend on the stored column order.
    """
    connector, config, written = OUTPUTS[name](place)
    stage = place.start(connector, config)
    reordered = [dict(reversed(row.items())) for row in ROWS[COMMITTED + 1 :]]
    assert not stage.write(reordered, first=COMMITTED + 1).dead_letters
    stage.end()
    stage.stop()
    rows = sorted(written(), key=itemgetter("id"))
    assert rows == ROWS
    assert all(list(row) == COLUMNS for row in rows) or name == "jsonl"

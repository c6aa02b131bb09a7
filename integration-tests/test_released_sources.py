"""Each source connector resumes from the position and the journal that a release stored."""

from __future__ import annotations

from harness.recorded.places import as_positions, as_text, translated
from harness.recorded.selection import scenarios
from harness.recorded.sources import COMMITTED, INPUTS, READ, ROWS


@scenarios("sources", INPUTS)
def test_a_source_resumes_after_its_last_committed_row(name, place):
    source, facts = INPUTS[name](place, ROWS), place.facts
    recorded = facts["positions"][str(COMMITTED + source.lag)]
    committed = translated(recorded, facts["ids"], source.ids)
    stage = place.start(source.connector, source.config)
    assert place.origin(stage, source.config) == facts["origin"]

    reader = stage.open(as_positions(committed))
    result = reader.read(None if stage.description.bounded else ROWS - COMMITTED)
    assert not result.dead_letters
    assert [source.number(row) for row in result.rows] == list(range(COMMITTED, ROWS))
    assert result.rows[: READ - COMMITTED] == facts["rows"][COMMITTED:]

    if stage.description.stable_offsets:  # A replayed row has the same offset, and so the same ID.
        offsets = {COMMITTED + one.rows: as_text(one.positions)[:8] for one in reader.steps}
        for rows in range(COMMITTED + 1, READ):
            assert offsets[rows] == facts["positions"][str(rows)][:8]

"""Count words with Bytewax and recovery enabled: `python bytewax_words.py WAY FILE DIRECTORY`.

WAY is `documented`, the word count from its documentation, or `batches`, which counts a batch of
lines at once and adds the sums to each word's state. The recovery store and the totals are written
to DIRECTORY. Prints the seconds from the start of the dataflow until all totals are written.
"""

from __future__ import annotations

import sys
import time
from collections import Counter
from datetime import timedelta
from pathlib import Path

import bytewax.operators as op
from bytewax.connectors.files import FileSink, FileSource
from bytewax.dataflow import Dataflow
from bytewax.recovery import RecoveryConfig, init_db_dir
from bytewax.testing import run_main

SNAPSHOTS = timedelta(seconds=10)
"""Bytewax's default."""
BATCH = 10_000
"""The maximum number of lines in a Conveyor call."""


def counted(lines: list[str]) -> list[tuple[str, int]]:
    """Count the words of a batch."""
    return list(Counter(" ".join(lines).split()).items())


def dataflow(way: str, text: Path, totals: Path) -> Dataflow:
    """Return the dataflow."""
    flow = Dataflow("words")
    if way == "documented":
        lines = op.input("lines", flow, FileSource(text))
        words = op.flat_map("words", lines, str.split)
        counts = op.count_final("count", words, lambda word: word)
    else:
        lines = op.input("lines", flow, FileSource(text, batch_size=BATCH))
        pairs = op.flat_map_batch("words", lines, counted)
        counts = op.reduce_final("count", pairs, int.__add__)
    told = op.map("told", counts, lambda one: (one[0], f"{one[0]} {one[1]}"))
    op.output("totals", told, FileSink(totals))
    return flow


if __name__ == "__main__":
    way, text, folder = sys.argv[1], Path(sys.argv[2]), Path(sys.argv[3])
    store = folder / "recovery"
    store.mkdir()
    init_db_dir(store, 1)
    flow = dataflow(way, text, folder / "totals")
    began = time.monotonic()
    run_main(flow, epoch_interval=SNAPSHOTS, recovery_config=RecoveryConfig(str(store)))
    print(time.monotonic() - began)

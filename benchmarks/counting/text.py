"""Generate a reproducible text file whose word frequencies follow Zipf's law."""

from __future__ import annotations

import random
from itertools import accumulate
from pathlib import Path

WORDS = 30_000
LINE_WORDS = 10
LETTERS = "etaoinshrdlu"


def write_text(path: Path, lines: int) -> None:
    """Write `lines` lines, in which the nth word has 1/n of the first word's frequency."""
    chosen = random.Random(1)
    words = ["".join(chosen.choices(LETTERS, k=chosen.randint(2, 9))) for _ in range(WORDS)]
    weights = list(accumulate(1 / number for number in range(1, WORDS + 1)))
    with path.open("w") as text:
        for _ in range(lines):
            text.write(" ".join(chosen.choices(words, cum_weights=weights, k=LINE_WORDS)) + "\n")

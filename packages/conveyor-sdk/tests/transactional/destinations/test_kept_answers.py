"""A transform's stored outputs are found again, whichever calls they were in."""

import random
from typing import Any

import pytest

from conveyor_sdk.carrier import Origin, lineage
from conveyor_sdk.destinations.database import ANSWERS, SqlTransaction
from conveyor_sdk.destinations.deduplication.stored_outputs import PACK_BYTES, packed, unpacked
from conveyor_sdk.destinations.deduplication.written_runs import Run, below

FIRST = int.from_bytes(lineage(Origin("p", "numbers", "0"), 0, 0), "big")
OTHER = int.from_bytes(lineage(Origin("p", "numbers", "1"), 0, 0), "big")


def test_answers_are_in_few_packs_and_come_back_whole() -> None:
    answers = {
        start + 3 * number: b"%d" % number for start in (FIRST, OTHER) for number in range(900)
    }
    packs = packed(answers)
    found = [unpacked(pack.first, pack.data) for pack in packs]
    assert len(packs) == 2
    assert {lineage: answer for one in found for lineage, answer in one.items()} == answers
    assert [max(one) for one in found] == [pack.last for pack in packs]


def test_long_answers_have_packs_of_their_own() -> None:
    packs = packed(dict.fromkeys(range(FIRST, FIRST + 5), bytes(PACK_BYTES)))
    assert [pack.first for pack in packs] == list(range(FIRST, FIRST + 5))
    assert packed({}) == []


@pytest.mark.parametrize("seed", [0, pytest.param(1, marks=pytest.mark.long)])
def test_a_database_keeps_what_a_dictionary_would(target: Any, seed: int) -> None:
    chance = random.Random(seed)
    kept: dict[int, bytes] = {}
    new = [start + number for start in (FIRST, OTHER) for number in range(3_000)]
    for _ in range(12):
        with target.database.transaction() as transaction:
            assert isinstance(transaction, SqlTransaction)
            call = chance.sample(new, chance.choice([1, 40, 800]))  # Simulate keyed routing.
            answers = {one: str(one).encode() * chance.randint(1, 20) for one in call}
            transaction.keep("p/count", answers)
            transaction.keep("p/other", answers)
            kept |= answers
            new = [one for one in new if one not in answers]
            mark = chance.choice([FIRST, OTHER]) + chance.randrange(3_000)
            for ended in below([mark]):
                transaction.forget("p/count", ended)
                kept = {one: answer for one, answer in kept.items() if not _has(ended, one)}
            asked = chance.sample(range(FIRST, FIRST + 3_000), 500) + chance.sample(
                range(OTHER, OTHER + 3_000), 500
            )
            found = transaction.answers("p/count", asked)
            assert found == {one: kept[one] for one in asked if one in kept}
    with target.database.transaction() as transaction:
        assert isinstance(transaction, SqlTransaction)
        for start in (FIRST, OTHER):
            transaction.forget("p/count", Run(start, start + 3_000))
        ((left,),) = transaction.execute(
            f"SELECT count(*) FROM {ANSWERS} WHERE stage = ?", ("p/count",)
        )
        assert left == 0


def _has(run: Run, lineage: int) -> bool:
    return run.first <= lineage < run.next

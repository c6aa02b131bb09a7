"""Which instance gets a key."""

from collections import Counter

import pytest

from conveyor_sdk.carrier.lineage import key_hash
from conveyor_sidecar.core.edges.key_owners import key_owner

TURNS = [key_hash(b"%d" % number) for number in range(4_000)]


def owners(weights: dict[int, int], turns: list[int] = TURNS) -> list[int]:
    return [*map(key_owner(sorted(weights), weights), turns)]


def test_the_default_agrees_with_released_sidecars():
    indexes = [0, 2, 5]
    assert [*map(key_owner(indexes, None), TURNS)] == [indexes[one % 65_536 % 3] for one in TURNS]


def test_consistent_hashing_never_changes_between_releases():
    assert owners({0: 1, 1: 2, 2: 1, 7: 3}, TURNS[:16]) == [
        7,
        2,
        7,
        1,
        1,
        1,
        1,
        1,
        7,
        2,
        7,
        7,
        7,
        7,
        7,
        7,
    ]


@pytest.mark.parametrize(("count", "added"), [(2, 1), (5, 4), (5, 1), (20, 0)])
def test_one_instance_of_n_takes_its_share_and_no_other_key_moves(count, added):
    before = owners({index: 1 for index in range(count) if index != added})
    after = owners(dict.fromkeys(range(count), 1))
    moved = Counter(new for old, new in zip(before, after, strict=True) if old != new)
    assert moved == {added: pytest.approx(len(TURNS) / count, rel=0.15)}


def test_keys_follow_the_weights():
    shares = Counter(owners({0: 1, 1: 1, 2: 6}))
    assert shares == pytest.approx({0: 500, 1: 500, 2: 3_000}, rel=0.1)


def test_instances_without_a_weight_are_a_fallback():
    assert {*map(key_owner([0, 1, 2], {1: 1}), TURNS)} == {1}
    assert {*map(key_owner([0, 2], {1: 1}), TURNS)} == {0, 2}


def test_the_buckets_of_tables_spread_over_a_few_instances():
    pytest.importorskip("pyarrow")
    tables = pytest.importorskip("conveyor_sdk.tables.wire_records")
    turns = [key_hash(tables.bucket_key(bucket)) for bucket in range(tables.BUCKETS)]
    shares = [Counter(owners(dict.fromkeys(range(count), 1), turns)) for count in range(2, 9)]
    assert [max(one.values()) for one in shares] == [12, 8, 6, 6, 5, 4, 4]

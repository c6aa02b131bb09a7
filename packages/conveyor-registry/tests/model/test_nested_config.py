import pytest
from hypothesis import given
from hypothesis import strategies as st

from conveyor_registry.model.nested_config import flatten, path_of, unflatten

KEYS = st.text("ab/~0123", max_size=3)
VALUES = st.recursive(
    st.text(max_size=3),
    lambda inner: st.lists(inner, max_size=12) | st.dictionaries(KEYS, inner, max_size=3),
    max_leaves=20,
)


@given(st.dictionaries(KEYS, VALUES, max_size=4))
def test_flattening_is_reversible(config):
    flat = flatten(config)
    assert all(isinstance(value, str) for value in flat.values())
    assert unflatten(flat) == config


def test_top_level_strings_keep_their_keys():
    config = {"url": "u", "tables": ["a", "b"], "statuses": {"409": "accept"}}
    flat = flatten(config)
    assert flat == {"url": "u", "/tables/0": "a", "/tables/1": "b", "/statuses/~2409": "accept"}
    assert [path_of(key) for key in flat][1:] == [("tables", 0), ("tables", 1), ("statuses", "409")]


@pytest.mark.parametrize("flat", [{"a": "x", "/a/b": "y"}, {"/a": "x", "/a/0": "y"}])
def test_contradictory_keys_are_rejected(flat):
    with pytest.raises(ValueError, match="the config key"):
        unflatten(flat)

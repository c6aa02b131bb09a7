"""The `rateLimit` and `rateLimitGroup` of a stage."""

import pytest
from hypothesis import given
from hypothesis import strategies as st
from pydantic import ValidationError

from conveyor_registry.model import Stage
from conveyor_registry.model.rate_limit import Rate, limit_key


@given(
    st.integers(1, 999_999_999),
    st.booleans(),
    st.integers(1, 99_999),
    st.sampled_from([("s", 1), ("m", 60), ("min", 60), ("h", 3_600), ("d", 86_400)]),
)
def test_a_rate_survives_its_canonical_form(count, batches, periods, unit) -> None:
    rate = Rate.parse(f"{count} {'batches' if batches else 'records'}/{periods}{unit[0]}")
    assert rate == Rate(count, 1000 * periods * unit[1], batches) == Rate.parse(str(rate))


@pytest.mark.parametrize(
    ("keys", "remedy"),
    [
        ({"rateLimit": "0/s"}, "conveyor pause"),
        *(
            ({"rateLimit": bad}, "like 40/s, 1/2s")
            for bad in ("40", "-1/s", "0.5/s", "4/0s", "4/w", {})
        ),
        ({"rateLimitGroup": "crm"}, "rateLimit: 40/s"),
        ({"rateLimit": "1/s", "sink": None, "source": "a"}, "set it on the next stage"),
    ],
)
def test_bad_input_is_rejected_with_its_remedy(keys, remedy) -> None:
    with pytest.raises(ValidationError, match=remedy):
        Stage.model_validate({"id": "a", "sink": "a", **keys})


def test_a_group_is_shared_only_within_its_namespace() -> None:
    assert limit_key("shop/a", "x", "crm") == limit_key("shop/b", "y", "crm")
    assert limit_key("shop/a", "x", "crm") != limit_key("bank/a", "x", "crm")
    assert limit_key("shop/a", "x", None) != limit_key("shop/b", "x", None)

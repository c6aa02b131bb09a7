"""Round robin and smooth weighted round robin selection.

Round robin continues after the last selected ID in sorted order, so no service is skipped for long
when services come and go between selections. The weighted form applies the turns of `strategies`
to credits that the caller stores by ID.
"""

from __future__ import annotations

from collections.abc import Mapping, MutableMapping, Sequence

from conveyor_registry.core.strategies import Target, charge, next_in_turn


def after(ids: Sequence[str], last: str | None) -> str:
    """Return the ID after `last` in sorted order, wrapping around. `ids` is not empty."""
    ordered = sorted(ids)
    if last is None:
        return ordered[0]
    return next((one for one in ordered if one > last), ordered[0])


def heaviest(weights: Mapping[str, int], credit: MutableMapping[str, int]) -> str | None:
    """Return the next weighted selection and update `credit`, or None if all weights are 0."""
    ids = {
        Target(weights[one], credit=credit.get(one, 0)): one
        for one in sorted(weights)
        if weights[one] > 0
    }
    if not ids:
        return None
    chosen = next_in_turn([*ids])
    charge([*ids], chosen)
    credit.clear()
    credit.update({one: target.credit for target, one in ids.items()})
    return ids[chosen]

"""Round robin and smooth weighted round robin selection.

Round robin continues after the last selected ID in sorted order, so no service is skipped for long
when services come and go between selections. The weighted form is nginx's smooth algorithm. Each
selection adds every weight to its credit, picks the largest credit, and subtracts the total weight
from it, which spreads out the selections of a heavy service.
"""

from __future__ import annotations

from collections.abc import Mapping, MutableMapping, Sequence


def after(ids: Sequence[str], last: str | None) -> str:
    """Return the ID after `last` in sorted order, wrapping around. `ids` is not empty."""
    ordered = sorted(ids)
    if last is None:
        return ordered[0]
    return next((one for one in ordered if one > last), ordered[0])


def heaviest(weights: Mapping[str, int], credit: MutableMapping[str, int]) -> str | None:
    """Return the next weighted selection and update `credit`, or None if all weights are 0."""
    total = sum(weights.values())
    if total <= 0:
        return None
    for gone in [one for one in credit if one not in weights]:
        del credit[gone]
    for one in sorted(weights):
        credit[one] = credit.get(one, 0) + weights[one]
    weighty = [one for one in sorted(weights) if weights[one] > 0]
    best = max(weighty, key=lambda one: credit[one])
    credit[best] -= total
    return best

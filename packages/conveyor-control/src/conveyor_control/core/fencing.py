"""The fencing check that rejects the writes of a former leader.

Each write carries a fencing token, and its target records the newest token that it has accepted.
Registers, assignments, catalogs and archives store that token in their own formats, but all apply
this rule.

This module performs no I/O.
"""

from __future__ import annotations

from conveyor_control.errors import Fenced


def refuse_older(token: int, accepted: int, where: str) -> None:
    """Check that `token` is at least as new as the token that `where` has accepted.

    Raises:
        Fenced: The token is older, so nothing may be written with it.
    """
    if token < accepted:
        raise Fenced(
            f"token {token} is older than {accepted}, which {where} has accepted: another leader "
            "has taken over; stop acting as the leader",
            accepted,
        )

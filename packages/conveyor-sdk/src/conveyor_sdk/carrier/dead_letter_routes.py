"""Outputs that a transform asks its sidecar to store as dead letters.

A failure in a response is about an input record. A closed window that cannot be emitted is not an
input, so it travels as an output whose route is `!`, the reason, a line feed and the detail. No
stage ID starts with `!`. A service may use such routes if the call has `dead_letter_routes`.
"""

from __future__ import annotations

MARK = "!"


def dead_letter_route(reason: str, detail: str) -> str:
    """Return the route that makes an output a dead letter."""
    return f"{MARK}{' '.join(reason.splitlines())}\n{detail}"


def is_dead_letter(route: str) -> bool:
    """Whether a route makes its output a dead letter."""
    return route.startswith(MARK)


def reason_and_detail(route: str) -> tuple[str, str]:
    """Return the reason and the detail from a dead-letter route."""
    reason, _, detail = route.removeprefix(MARK).partition("\n")
    return reason, detail

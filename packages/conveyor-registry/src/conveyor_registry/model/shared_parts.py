"""Interning of document parts, so that equal parts share one object.

A router may hold ten thousand parsed pipelines. Most stages have the same retry policy, and
pipelines that use the same services have the same stages and edges. An interned part is validated
and stored only once. Sharing is safe because parts are immutable.
"""

from typing import Any

from pydantic import ValidatorFunctionWrapHandler, WrapValidator

PARTS_MAX = 4_096
"""The maximum number of cached parts per field. A full cache is cleared."""
_TEXT_MAX = 1_024
"""Parts whose plain data is longer than this many characters are not interned."""

_kept: list[dict[str, Any]] = []


def one_object() -> WrapValidator:
    """Return an annotation that interns the values of a field or the items of a list.

    Each field needs its own annotation, because the same keys may mean something else elsewhere.
    """
    known: dict[str, Any] = {}
    _kept.append(known)

    def read(data: Any, handler: ValidatorFunctionWrapHandler) -> Any:
        if type(data) is not dict:
            return handler(data)
        # Use the repr as the key because, unlike `==`, it distinguishes 1, 1.0 and True.
        text = repr(data)
        # Python callers may use field names (`timeout_ms`), which manifests must not. Manifest keys
        # have no underscore, so only data without one is valid for both and can be shared.
        if len(text) > _TEXT_MAX or "_" in text:
            return handler(data)
        part = known.get(text)
        if part is None:
            part = handler(data)
            if len(known) >= PARTS_MAX:
                known.clear()
            known[text] = part
        return part

    return WrapValidator(read)


def forget_parts() -> None:
    """Clear all caches, as in a newly started process."""
    for known in _kept:
        known.clear()

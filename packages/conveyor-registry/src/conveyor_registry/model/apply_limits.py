"""Size limits of one apply request, shared by clients and routers.

All documents of an apply take effect atomically, so they pass through the routers' log and memory
together. Clients run the same check before sending, so the user gets the same message immediately.
"""

from collections.abc import Sequence

APPLY_DOCUMENTS_MAX = 1_000
APPLY_BYTES_MAX = 8 << 20
"""The limit on the documents' canonical bytes, which include all defaults."""


def too_much(documents: Sequence[bytes]) -> str:
    """Return an error message if canonical documents exceed the limits, else `""`."""
    if len(documents) > APPLY_DOCUMENTS_MAX:
        return (
            f"{len(documents):,} documents are too many for one apply; apply at most "
            f"{APPLY_DOCUMENTS_MAX:,} at a time, with service documents before the pipelines that "
            "use them"
        )
    size = sum(map(len, documents))
    if size > APPLY_BYTES_MAX:
        return (
            f"{len(documents):,} documents with {size:,} bytes (including defaults) are too large "
            f"for one apply; apply at most {APPLY_BYTES_MAX:,} bytes at a time, which is about "
            f"{len(documents) * APPLY_BYTES_MAX // size:,} of these documents"
        )
    return ""

"""Makes glibc reuse the memory of one batch for the next.

glibc returns free memory at the top of the heap to the kernel once it exceeds twice the largest
block ever freed (mallopt(3), "dynamic mmap threshold"). A batch is copied several times within a
process, so the heap would shrink and grow with each one, and the kernel would zero every page
again. That costs a third of the CPU time of a service with a fast handler.
"""

from __future__ import annotations

_BLOCK_BYTES = 8 * 1024 * 1024
"""The block to free. Up to twice this much may then stay unused in a heap."""


def keep_freed_memory() -> None:
    """Allocate and free one large block to raise glibc's threshold. Call it from `main`.

    The block is never touched, so it costs neither time nor memory. This has no effect with another
    C library, or if `MALLOC_TRIM_THRESHOLD_` or a related setting is in force.
    """
    bytes(_BLOCK_BYTES)

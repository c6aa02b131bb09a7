"""Has the C library keep the memory of one batch for the next one.

glibc gives what is free at the end of its heap back to the kernel as soon as that is twice as much
as the largest block that was ever freed (mallopt(3), "dynamic mmap threshold"). A batch is copied a
few times on its way through a process, so with each one the heap shrinks and grows again, and the
kernel clears every page anew: a third of the processor time of a service with a quick handler.
"""

from __future__ import annotations

_BLOCK_BYTES = 8 * 1024 * 1024
"""Twice as much may lie unused in a heap."""


def keep_freed_memory() -> None:
    """Free one large block, so that glibc takes that for usual; for whoever owns the process.

    The block is never touched, so it costs neither time nor memory. It changes nothing with
    another C library, nor where `MALLOC_TRIM_THRESHOLD_` or its like say what glibc is to do.
    """
    bytes(_BLOCK_BYTES)

"""Chance that is cheap to begin: one independent stream for each thing that may happen.

What for: in the simulator every proposal and every fault draws from a stream of its own, so that
leaving one out changes none of the others (`omissions`). To seed a `random.Random` of the library
takes as long as a fifth of an event does; a stream here is one integer.

Theory: the generator is wyrand (Wang Yi, 2019): a counter, of which the two halves of one product
are the output; streams from neighbouring seeds are unrelated, because the counter is hashed.
"""

from __future__ import annotations

import random
import zlib

_MASK_64 = (1 << 64) - 1
_MASK_53 = (1 << 53) - 1
_STEP = 0xA0761D6478BD642F
_TWIST = 0xE7037ED1A0B428DB
_UNIT = 2.0**-53


class Chance(random.Random):
    """A `random.Random` that begins with a number; all its methods work."""

    def __new__(cls, seed: int) -> Chance:
        """Take no other seed than `__init__` does."""
        return super().__new__(cls)

    def __init__(self, seed: int) -> None:
        self._counter = seed * _TWIST & _MASK_64

    @classmethod
    def named(cls, seed: int, name: str) -> Chance:
        """Return the stream of a name, the same under every PYTHONHASHSEED."""
        return cls(seed << 32 ^ zlib.crc32(name.encode()))

    def random(self) -> float:
        """Return a number from 0 to 1, which is not included."""
        self._counter = counter = self._counter + _STEP & _MASK_64
        product = counter * (counter ^ _TWIST)
        return ((product >> 64 ^ product) & _MASK_53) * _UNIT

    def getrandbits(self, k: int, /) -> int:
        """Return a number of so many bits."""
        if k <= 32:
            return int(self.random() * (1 << k))
        return self.getrandbits(32) << k - 32 | self.getrandbits(k - 32)

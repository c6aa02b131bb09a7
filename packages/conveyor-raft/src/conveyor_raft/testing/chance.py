"""Random number streams that are cheap to create.

In the simulator, every proposal and fault draws from its own stream, so omitting one does not
change the others (see `omissions`). Seeding a standard `random.Random` costs a fifth of an event;
the state of these streams is a single integer.

The generator is wyrand (Wang Yi, 2019), which combines the two halves of a product derived from a
counter. Streams with adjacent seeds are unrelated because the counter is hashed.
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
    """A complete `random.Random` whose state is one integer."""

    def __new__(cls, seed: int) -> Chance:
        """Create the object without passing the seed to the base class."""
        return super().__new__(cls)

    def __init__(self, seed: int) -> None:
        self._counter = seed * _TWIST & _MASK_64

    @classmethod
    def named(cls, seed: int, name: str) -> Chance:
        """Return the stream for a name, independently of PYTHONHASHSEED."""
        return cls(seed << 32 ^ zlib.crc32(name.encode()))

    def random(self) -> float:
        """Return a number in the range [0, 1)."""
        self._counter = counter = self._counter + _STEP & _MASK_64
        product = counter * (counter ^ _TWIST)
        return ((product >> 64 ^ product) & _MASK_53) * _UNIT

    def getrandbits(self, k: int, /) -> int:
        """Return an integer with `k` random bits."""
        if k <= 32:
            return int(self.random() * (1 << k))
        return self.getrandbits(32) << k - 32 | self.getrandbits(k - 32)

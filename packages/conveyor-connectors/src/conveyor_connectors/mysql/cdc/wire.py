"""The encodings of numbers and times in the binlog. Each is decoded as a query would print it."""

from __future__ import annotations

import time
from io import BytesIO

_DIGIT_BYTES = (0, 1, 1, 2, 2, 3, 3, 4, 4, 4)


class Buffer(BytesIO):
    """Bytes that are read from start to end. Reading beyond the end raises `ValueError`."""

    def __init__(self, data: bytes) -> None:
        super().__init__(data)
        self._size = len(data)

    def __bool__(self) -> bool:
        """Return whether any bytes are left."""
        return self.tell() < self._size

    def take(self, size: int) -> bytes:
        """Read exactly this many bytes."""
        if size > self._size or len(data := self.read(size)) != size:
            raise ValueError("the data ends too early")
        return data

    def integer(self, size: int, *, signed: bool = False) -> int:
        """Read a little-endian integer."""
        return int.from_bytes(self.take(size), "little", signed=signed)

    def packed(self) -> int:
        """Read a length-encoded integer."""
        first = self.integer(1)
        return first if first < 252 else self.integer({252: 2, 253: 3}.get(first, 8))

    def string(self) -> bytes:
        """Read a length-encoded string."""
        return self.take(self.packed())


def read_decimal(data: Buffer, precision: int, scale: int) -> str:
    """Read groups of nine digits. The first bit is the sign, and a negative number is inverted."""
    whole = precision - scale
    groups = [whole % 9, *[9] * (whole // 9 + scale // 9), scale % 9]
    bits = 8 * sum(_DIGIT_BYTES[one] for one in groups)
    number = int.from_bytes(data.take(bits // 8)) ^ 1 << bits - 1
    sign, number = ("-", ~number) if number >> bits - 1 else ("", number)
    digits = ""
    for count in filter(None, groups):
        width = 8 * _DIGIT_BYTES[count]
        bits -= width
        digits += str(number >> bits & (1 << width) - 1).zfill(count)
    return f"{sign}{digits[:whole].lstrip('0') or 0}.{digits[whole:]}".rstrip(".")


def read_date(data: Buffer) -> str:
    """Read a `DATE`."""
    number = data.integer(3)
    return f"{number >> 9:04}-{number >> 5 & 15:02}-{number & 31:02}"


def read_time(data: Buffer, scale: int) -> str:
    """Read a `TIME`, which may be negative or longer than a day."""
    return time_text(_read_packed(data, 3, scale), scale)


def read_datetime(data: Buffer, scale: int) -> str:
    """Read a `DATETIME`."""
    return datetime_text(_read_packed(data, 5, scale), scale)


def read_timestamp(data: Buffer, scale: int) -> str:
    """Read a `TIMESTAMP`, in UTC."""
    seconds, size = int.from_bytes(data.take(4)), (scale + 1) // 2
    micros = int.from_bytes(data.take(size)) * 100 ** (3 - size)
    if not (seconds or micros):
        return datetime_text(0, scale)
    return time.strftime("%Y-%m-%d %H:%M:%S", time.gmtime(seconds)) + _fraction(micros, scale)


def time_text(packed: int, scale: int) -> str:
    """Format the server's packed time, whose low 24 bits are microseconds."""
    clock, micros = divmod(abs(packed), 1 << 24)
    text = f"{'-' * (packed < 0)}{clock >> 12:02}:{clock >> 6 & 63:02}:{clock & 63:02}"
    return text + _fraction(micros, scale)


def datetime_text(packed: int, scale: int) -> str:
    """Format the server's packed date and time."""
    days, clock = divmod(packed, 1 << 41)
    year, month = divmod(days >> 5, 13)
    return f"{year:04}-{month:02}-{days & 31:02} {time_text(clock, scale)}"


def _read_packed(data: Buffer, whole_bytes: int, scale: int) -> int:
    size = (scale + 1) // 2
    number = int.from_bytes(data.take(whole_bytes + size)) - (1 << 8 * (whole_bytes + size) - 1)
    whole, fraction = divmod(abs(number), 1 << 8 * size)
    packed: int = (whole << 24) + fraction * 100 ** (3 - size)
    return -packed if number < 0 else packed


def _fraction(micros: int, scale: int) -> str:
    return f".{micros:06}"[: scale + 1] if scale else ""

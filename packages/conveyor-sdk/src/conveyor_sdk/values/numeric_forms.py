"""The JSON forms of NumPy and pandas values. Neither library is imported here.

- NumPy numbers and booleans: the number or boolean; `float32(0.1)` is `0.1`.
- `datetime64`, `Timestamp`: an ISO 8601 string, with nanoseconds if there are any.
- `timedelta64`, `Timedelta`: seconds.
- `NaT`, `pd.NA`, a masked item: null.
- `ndarray`, `Index`, pandas arrays: an array.
- A structured scalar, `Series`, `DataFrame`: an object, by field, index label or column.
- `Period`, `Interval`: a string.
"""

from __future__ import annotations

import functools
from collections.abc import Callable
from decimal import Decimal
from typing import Any

_Form = Callable[[Any], object]
_NANOSECONDS = {"W": 604_800 * 10**9, "D": 86_400 * 10**9, "h": 3_600 * 10**9, "m": 60 * 10**9}
_NANOSECONDS |= {"s": 10**9, "ms": 10**6, "us": 10**3, "ns": 1}
_FLOAT_DIGITS = 15


def seconds_of(nanoseconds: int) -> float | str:
    """Return a duration in seconds: a number, or a string if a float would round it."""
    seconds = nanoseconds / 10**9
    if abs(nanoseconds) < 10**_FLOAT_DIGITS:
        return seconds
    exact = Decimal(f"{nanoseconds}e-9")
    return seconds if Decimal(repr(seconds)) == exact else f"{exact:f}"


@functools.lru_cache(maxsize=256)
def numeric_form_for(kind: type) -> _Form | None:
    """Return the function that gives the JSON form of a NumPy or pandas type, if it has one."""
    for base in kind.__mro__:
        if base.__module__.partition(".")[0] in ("numpy", "pandas") and base.__name__ in _FORMS:
            return _FORMS[base.__name__]
    return None


def _moment(value: Any) -> str | None:
    if str(value) == "NaT":
        return None
    item = value.item()  # an integer if a datetime cannot hold the value
    if type(item) is not int:
        return str(item.isoformat())
    coarser = value.astype("datetime64[us]")
    fits = coarser == value and type(coarser.item()) is not int
    return str(coarser.item().isoformat() if fits else value)


def _duration(value: Any) -> float | str | None:
    if str(value) == "NaT":
        return None
    unit = value.dtype.name.partition("[")[2].rstrip("]")
    if unit not in _NANOSECONDS:
        raise TypeError(f"{value!r} has no length in seconds; use a unit from weeks to nanoseconds")
    return seconds_of(int(value.astype("int64")) * _NANOSECONDS[unit])


def _array(value: Any) -> object:
    if not value.ndim:
        return value[()]
    if value.dtype.kind in "biuU" or value.dtype.name == "float64":
        return value.tolist()
    return list(value if value.ndim == 1 else map(_array, value.__array__()))


def _structured(value: Any) -> object:
    names = value.dtype.names
    return {name: value[name] for name in names} if names else value.tobytes()


def _labelled(value: Any) -> object:
    found = dict(value.items())
    if len(found) < len(value.keys()):
        raise TypeError(
            f"the {type(value).__name__} has duplicate labels, which a JSON object cannot hold;"
            " use tolist() or reset_index()"
        )
    return found


_FORMS: dict[str, _Form] = {
    "bool": bool,
    "bool_": bool,
    "integer": int,
    "floating": lambda value: float(str(value)),
    "datetime64": _moment,
    "timedelta64": _duration,
    "void": _structured,
    "ndarray": _array,
    "MaskedArray": lambda value: list(value) if value.ndim else value[()],
    "MaskedConstant": lambda _: None,
    "NaTType": lambda _: None,
    "NAType": lambda _: None,
    "Timestamp": lambda value: value.isoformat(),
    "Timedelta": lambda value: _duration(value.to_timedelta64()),
    "Period": str,
    "Interval": str,
    "Index": list,
    "ExtensionArray": list,
    "Series": _labelled,
    "DataFrame": _labelled,
}

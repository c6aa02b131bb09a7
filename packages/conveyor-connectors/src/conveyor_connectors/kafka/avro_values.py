"""Converts JSON values to what fastavro writes, and rejects those that it would change.

On its own, fastavro drops unknown fields, truncates times, reads a time without a zone as local
time, and writes any integer as an `int`.
"""

from __future__ import annotations

import math
import struct
from collections.abc import Callable, Mapping
from datetime import date, datetime, time
from decimal import Context, Decimal, Inexact, InvalidOperation
from typing import Any
from uuid import UUID

from conveyor_sdk.values.json_forms import depicted
from conveyor_sdk.values.typed_scalars import ERRORS, conversion_for

Definition = dict[str, Any]
_NAMED = ("record", "enum", "fixed")
_JSON_TYPES: dict[str, tuple[type, ...]] = {
    "null": (type(None),),
    "boolean": (bool,),
    **dict.fromkeys(("int", "long"), (int,)),
    **dict.fromkeys(("float", "double"), (Decimal,)),
    **dict.fromkeys(("string", "enum"), (str,)),
    **dict.fromkeys(("record", "map"), (dict,)),
    "array": (list,),
}
"""The branches of a union that a value prefers to those that need a conversion."""


class MisfitError(ValueError):
    """A value does not fit its type. The message names the field."""


def _as(kind: type, value: object) -> Any:
    convert = conversion_for(kind)
    assert convert is not None
    return convert(value)


def _integer(value: object, schema: Definition) -> int:
    number: int = _as(int, value)
    limit = 1 << (31 if schema["type"] == "int" else 63)
    if not -limit <= number < limit:
        raise ValueError
    return number


def _float(value: object, schema: Definition) -> float:
    number: float = _as(float, value)
    if schema["type"] == "float" and math.isinf(struct.unpack("f", struct.pack("f", number))[0]):
        raise ValueError
    return number


def _bytes(value: object, schema: Definition) -> bytes:
    data: bytes = _as(bytes, value)
    if len(data) != schema.get("size", len(data)):
        raise ValueError
    return data


def _symbol(value: object, schema: Definition) -> object:
    if value not in schema["symbols"]:
        raise ValueError
    return value


def _null(value: object, _: Definition) -> None:
    if value is not None:
        raise ValueError


def _decimal(value: object, schema: Definition) -> Decimal:
    number: Decimal = _as(Decimal, value)
    exact = Context(schema["precision"], traps=[Inexact, InvalidOperation])
    if not number.is_finite():
        raise ValueError
    return exact.plus(exact.quantize(number, Decimal(1).scaleb(-schema.get("scale", 0))))


def _moment(value: object, schema: Definition) -> object:
    if type(value) is int:  # It is in the type's own unit.
        return _integer(value, schema)
    logical = schema["logicalType"]
    if logical == "date":
        return _as(date, value)
    moment = _as(datetime if "timestamp" in logical else time, value)
    needs_zone = logical.startswith("timestamp")
    if (moment.tzinfo is not None) != needs_zone or (
        "millis" in logical and moment.microsecond % 1000
    ):
        raise ValueError
    return moment


_SCALARS: dict[str, Callable[[Any, Definition], object]] = {
    "null": _null,
    "boolean": lambda value, _: _as(bool, value),
    "string": lambda value, _: _as(str, value),
    "enum": _symbol,
    **dict.fromkeys(("int", "long"), _integer),
    **dict.fromkeys(("float", "double"), _float),
    **dict.fromkeys(("bytes", "fixed"), _bytes),
    **dict.fromkeys(("bytes-decimal", "fixed-decimal"), _decimal),
    "string-uuid": lambda value, _: _as(UUID, value),
    **dict.fromkeys(("int-date", "int-time-millis", "long-time-micros"), _moment),
    **{
        f"long-{local}timestamp-{unit}": _moment
        for local in ("", "local-")
        for unit in ("millis", "micros")
    },
}


class AvroValues:
    """Converts values for the types of one schema.

    Args:
        named: The schema's named types, as fastavro has parsed them.
    """

    def __init__(self, named: Mapping[str, Definition]) -> None:
        self._named = named

    def definition(self, schema: str | Definition) -> Definition:
        """Return the definition of a type other than a union."""
        return self._named.get(schema, {"type": schema}) if isinstance(schema, str) else schema

    def converted(self, value: Any, schema: Any, path: str) -> object:
        """Convert a value.

        Raises:
            MisfitError: It does not fit.
        """
        if isinstance(schema, list):
            return self._branch(value, schema, path)
        schema = self.definition(schema)
        kind = schema["type"]
        if kind == "record" and type(value) is dict:
            return self._record(value, schema, path)
        if kind == "array" and type(value) is list:
            items = schema["items"]
            return [self.converted(one, items, f"{path}[{n}]") for n, one in enumerate(value)]
        if kind == "map" and type(value) is dict:
            values = schema["values"]
            return {key: self.converted(one, values, f"{path}.{key}") for key, one in value.items()}
        convert = _SCALARS.get(f"{kind}-{schema.get('logicalType')}") or _SCALARS.get(kind)
        try:
            if convert is None:
                raise ValueError
            return convert(value, schema)
        except (*ERRORS, AttributeError):
            raise _misfit(path, f"{depicted(value)} does not fit {_described(schema)}") from None

    def _record(self, value: dict[str, Any], schema: Definition, path: str) -> dict[str, object]:
        made = {}
        for field in schema["fields"]:
            name, kind = field["name"], field["type"]
            if name in value:
                made[name] = self.converted(value[name], kind, f"{path}.{name}")
            elif "default" not in field:
                if not (isinstance(kind, list) and "null" in kind):
                    raise _misfit(f"{path}.{name}", "the field is missing and has no default")
                made[name] = None
        for name in value:
            if name not in made:
                raise _misfit(f"{path}.{name}", f"the record {schema['name']} has no such field")
        return made

    def _branch(self, value: Any, union: list[Any], path: str) -> tuple[str, object]:
        """Return the first branch that fits, in fastavro's notation for naming one."""
        branches = [self.definition(one) for one in union]
        branches.sort(
            key=lambda one: (
                type(value) not in _JSON_TYPES.get(one["type"], ()),
                one["type"] in ("null", "float"),
            )
        )
        misfits = []
        for branch in branches:
            try:
                made = self.converted(value, branch, path)
            except MisfitError as misfit:
                misfits.append(misfit)
            else:
                return branch["name" if branch["type"] in _NAMED else "type"], made
        raise misfits[0] if misfits else _misfit(path, "the union is empty")


def _misfit(path: str, problem: str) -> MisfitError:
    return MisfitError(f"{path.removeprefix('.')}: {problem}" if path else problem)


def _described(schema: Definition) -> str:
    logical = schema.get("logicalType")
    if logical == "decimal":
        return f"decimal({schema['precision']},{schema.get('scale', 0)}) without rounding"
    if logical and "time" in logical:
        zone = "with" if logical.startswith("timestamp") else "without"
        return f"{logical}, which needs ISO 8601 {zone} a UTC offset, and no finer digits"
    return f"the type {logical or schema.get('name') or schema['type']}"

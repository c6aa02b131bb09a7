"""The Kafka Connect schema and the JSON form that Debezium gives each column type by default."""

from __future__ import annotations

import base64
import hashlib
import re
from collections.abc import Callable
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from fractions import Fraction
from typing import Any, NamedTuple
from uuid import UUID

from conveyor_connectors.shared.sql.schema import Column, column_of

Schema = dict[str, Any]

_UNAVAILABLE = b"__debezium_unavailable_value"
_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
_INFINITIES = {"infinity": 9223372036825200000, "-infinity": -9223372036832400000}
_EXPONENT_MAX = 200_000
_INTEGERS = {
    "int16": re.compile(r"tinyint.*|smallint(?!.*unsigned).*"),
    "int32": re.compile(r"(smallint|mediumint|year).*|int(?!.*unsigned).*"),
}
_ITEM = re.compile(r'"((?:[^"\\]|\\.)*)"|([^,]+)', re.DOTALL)


class Form(NamedTuple):
    """A column's schema, and the conversion of a non-null value's text, if it needs one."""

    schema: Schema
    convert: Callable[[str], object] | None = None


def schema_of(kind: str, name: str = "", **more: object) -> Schema:
    """Return an optional schema. Its keys have Kafka Connect's order, which affects key hashes."""
    return {
        "type": kind,
        "optional": True,
        **({"name": name, "version": 1} if name else {}),
        **more,
    }


def struct_of(name: str, fields: dict[str, Schema], *, optional: bool = False) -> Schema:
    """Return the schema of a struct."""
    listed = [{**schema, "field": field} for field, schema in fields.items()]
    return {"type": "struct", "fields": listed, "optional": optional, "name": name}


def required(schema: Schema) -> Schema:
    """Return a schema that does not allow null."""
    return {**schema, "optional": False}


def form_of(portable: str, native: str, dialect: str, decimals: str) -> Form:
    """Return the form of a column, given its type in `conveyor-columns` and in its database."""
    column = column_of("", portable) or Column("", "text")
    kind = column.kind
    is_mysql_integer = kind in ("boolean", "decimal") and native.startswith(("tinyint", "bigint"))
    if kind == "integer" or is_mysql_integer:
        width = next((name for name, one in _INTEGERS.items() if one.fullmatch(native)), "int64")
        return Form(schema_of(width), _integer)
    if kind == "decimal":
        return _decimal_form(column, decimals)
    if kind.startswith("time"):
        return _time_form(kind, native, is_mysql=dialect == "mysql")
    if kind == "float":
        return Form(schema_of("float" if native in ("real", "float") else "double"))
    if kind == "text" and (item := _ARRAYS.get(re.sub(r"\(\d+\)", "", native))):
        schema = {"type": "array", "items": item[0], "optional": True}
        return Form(schema, lambda text: _items(text, item[1]))
    return _PLAIN[kind]


def placeholder(schema: Schema) -> object:
    """Return what Debezium writes for an unchanged TOAST value, or None if a type has nothing."""
    match schema:
        case {"type": "string"}:
            return _UNAVAILABLE.decode()
        case {"type": "bytes"} if "name" not in schema:
            return _UNAVAILABLE
        case {"items": {"name": "io.debezium.data.Uuid"}}:
            digest = hashlib.md5(_UNAVAILABLE, usedforsecurity=False).digest()
            return [UUID(bytes=digest, version=3)]
        case {"items": {"type": "string"}}:
            return [_UNAVAILABLE.decode()]
        case {"items": {"type": "int32" | "int64"}}:
            return list(_UNAVAILABLE)
    return None


def _items(literal: str, convert: Callable[[str], object]) -> list[object]:
    """Parse a one-dimensional array as PostgreSQL prints it."""
    if (inner := literal[literal.index("{") + 1 : -1]).startswith("{"):
        raise ValueError
    return [
        None if plain == "NULL" else convert(plain or re.sub(r"\\(.)", r"\1", quoted))
        for quoted, plain in _ITEM.findall(inner)
    ]


def _integer(text: str) -> int:
    number = int({"true": "1", "false": "0"}.get(text, text))
    if not -(1 << 63) <= number < 1 << 63:
        raise ValueError
    return number


def _decimal_form(column: Column, decimals: str) -> Form:
    if decimals != "precise":
        return Form(schema_of(decimals), str if decimals == "string" else _double)
    if (scale := column.scale) is None:
        fields = {"scale": required(schema_of("int32")), "value": required(schema_of("bytes"))}
        schema = struct_of("io.debezium.data.VariableScaleDecimal", fields, optional=True)
        return Form({**schema, "version": 1}, _with_scale)
    parameters = {"scale": str(scale), "connect.decimal.precision": str(column.precision)}
    schema = schema_of("bytes", "org.apache.kafka.connect.data.Decimal", parameters=parameters)
    return Form(schema, lambda text: _unscaled(Decimal(text), scale))


def _double(text: str) -> float | str:
    number = Decimal(float(text))
    return float(number) if number.is_finite() else str(number)


def _with_scale(text: str) -> dict[str, object]:
    scale = max(0, -int(Decimal(text).as_tuple().exponent))
    return {"scale": scale, "value": _unscaled(Decimal(text), scale)}


def _unscaled(number: Decimal, scale: int) -> str:
    """Return the digits as Java's `BigInteger.toByteArray` does, in base64."""
    if abs(number.adjusted()) > _EXPONENT_MAX:
        raise ValueError
    digits, rest = divmod(Fraction(number) * 10**scale, 1)
    if rest:
        raise ValueError
    size = max(digits, ~digits).bit_length() // 8 + 1
    return base64.b64encode(digits.to_bytes(size, signed=True)).decode()


def _time_form(kind: str, native: str, *, is_mysql: bool) -> Form:
    """The unit depends on the column's precision, whose default differs between the databases."""
    found = re.search(r"\((\d)\)", native)
    digits = int(found[1]) if found else 0 if is_mysql and native else 6
    if kind == "timestamptz":
        schema = schema_of("string", "io.debezium.time.ZonedTimestamp")
        return Form(schema, lambda text: _zoned(text, digits))
    is_micro = digits > 3 or (is_mysql and kind == "time")
    name = f"io.debezium.time.{'Micro' * is_micro}{kind.title()}"
    unit = timedelta(microseconds=1 if is_micro else 1000)
    if kind == "time":
        schema = schema_of("int64" if is_micro else "int32", name)
        return Form(schema, lambda text: _duration(text) // unit)
    return Form(
        schema_of("int64", name),
        lambda text: _INFINITIES.get(text) or (_moment(text) - _EPOCH) // unit,
    )


def _moment(text: str) -> datetime:
    moment = datetime.fromisoformat(text)
    return moment.replace(tzinfo=moment.tzinfo or UTC).astimezone(UTC)


def _zoned(text: str, digits: int) -> str:
    if text in _INFINITIES:
        return text
    full = _moment(text).isoformat(timespec="microseconds")
    return full[: len("2000-01-01T00:00:00.") + digits].removesuffix(".") + "Z"


def _duration(text: str) -> timedelta:
    """Parse a time, which in MySQL may be negative or exceed a day."""
    hours, minutes, seconds = map(float, text.removeprefix("-").split(":"))
    length = timedelta(hours=hours, minutes=minutes, seconds=seconds)
    return -length if text.startswith("-") else length


_PLAIN = {
    "text": Form(schema_of("string"), str),
    "boolean": Form(schema_of("boolean")),
    "binary": Form(schema_of("bytes")),
    "json": Form(schema_of("string", "io.debezium.data.Json"), str),
    "uuid": Form(schema_of("string", "io.debezium.data.Uuid")),
    "date": Form(
        schema_of("int32", "io.debezium.time.Date"),
        lambda text: (date.fromisoformat(text) - _EPOCH.date()).days,
    ),
}
_ARRAYS: dict[str, tuple[Schema, Callable[[str], object]]] = {
    "smallint[]": (schema_of("int16"), int),
    "integer[]": (schema_of("int32"), int),
    "bigint[]": (schema_of("int64"), int),
    "real[]": (schema_of("float"), _double),
    "double precision[]": (schema_of("double"), _double),
    "boolean[]": (schema_of("boolean"), lambda text: text == "t"),
    "uuid[]": (_PLAIN["uuid"].schema, str),
    **dict.fromkeys(("text[]", "character[]", "character varying[]"), (schema_of("string"), str)),
}

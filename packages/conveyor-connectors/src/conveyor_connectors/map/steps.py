"""The configuration of one step of the `map` connector."""

from __future__ import annotations

import hmac
from collections.abc import Sequence
from functools import cached_property
from importlib.util import find_spec
from typing import Annotated, Any, Literal, Self

import msgspec
from pydantic import AfterValidator, Field, field_validator, model_validator

from conveyor_connectors.connector import Settings
from conveyor_connectors.fields import Count, Secret
from conveyor_connectors.map.expressions import Expression
from conveyor_connectors.map.parsers import Parse
from conveyor_connectors.shared.casts import Cast, text_of
from conveyor_registry.model.cel import PREFIX


def _check_expression(text: str) -> str:
    if find_spec("cel_expr_python") is not None:  # Otherwise the host checks it.
        Expression(text)
    return text


Computed = Annotated[str, AfterValidator(_check_expression)]
Fields = Annotated[tuple[str, ...], Field(min_length=1)]


class Mask(Settings):
    """Hides values. Null stays null. Dead letters and taps upstream still show the original."""

    fields: Fields
    """The fields to hide."""
    replacement: str = "****"
    """The text that replaces a value."""
    keep_last: Annotated[Count, Field(ge=0)] = 0
    """The number of trailing characters to keep, if the value is longer than that."""
    hash_key: Secret | None = None
    """Replaces a value with its HMAC-SHA256 in hex instead, so that equal values stay equal."""

    @model_validator(mode="before")
    @classmethod
    def _expand(cls, data: Any) -> Any:
        return {"fields": data} if isinstance(data, list) else data

    @model_validator(mode="after")
    def _check_one(self) -> Self:
        if self.hash_key is not None and {"replacement", "keep_last"} & self.model_fields_set:
            raise ValueError("replacement and keepLast do not apply with hashKey")
        return self

    def convert(self, value: Any) -> str | None:
        """Return the masked value."""
        if value is None:
            return None
        text = text_of(value)
        if self.hash_key is not None:
            key = self.hash_key.get_secret_value().encode()
            return hmac.digest(key, text.encode(), "sha256").hex()
        return self.replacement + (
            text[-self.keep_last :] if 0 < self.keep_last < len(text) else ""
        )


class Step(Settings):
    """One operation. A field is a top-level name, or a path such as `customer.email`."""

    filter: Computed | None = None
    """Keeps the records for which a `cel:` expression is true."""
    select: Fields | None = None
    """Keeps only these fields, in this order."""
    drop: Fields | None = None
    """Removes these fields."""
    rename: dict[str, str] | None = None
    """Renames fields, as `{old: new}`."""
    assign: Annotated[dict[str, Computed] | None, Field(alias="set")] = None
    """Sets fields to text or to `cel:` expressions, which all see the step's input."""
    cast: dict[str, Cast] | None = None
    """Converts fields, as `{quantity: integer}`."""
    parse: Parse | None = None
    """Parses text."""
    mask: Mask | None = None
    """Hides values. A list alone stands for `{fields: LIST}`."""
    unnest: str | None = None
    """Emits one record for each element of this array, with the element in its place."""
    json_schema: Annotated[str | None, Field(alias="validate")] = None
    """Rejects records that do not satisfy this JSON Schema, given as JSON text."""
    key: str | None = None
    """Makes this field the record's key."""
    event_time: str | None = None
    """Makes this field the record's event time. It must be a time, or ISO 8601 with an offset."""
    headers: dict[str, Computed] | None = None
    """Sets headers to text or to `cel:` expressions, so that edges can route by content."""
    missing: Literal["reject", "ignore"] = "reject"
    """What to do if a field that the step names does not exist. Rejecting catches misspellings."""

    @field_validator("filter")
    @classmethod
    def _check_filter(cls, text: str | None) -> str | None:
        if text is not None and not text.startswith(PREFIX):
            raise ValueError(f'a filter must be an expression; write "cel: {text}"')
        return text

    @field_validator("rename")
    @classmethod
    def _check_rename(cls, names: dict[str, str] | None) -> dict[str, str] | None:
        if names and len(set(names.values())) < len(names):
            raise ValueError("two fields have the same new name")
        return names

    @model_validator(mode="after")
    def _check_one(self) -> Self:
        if len(self._operations) != 1:
            given = " and ".join(self._operations) or "none"
            raise ValueError(f"a step needs exactly one operation, but this one has {given}")
        if self.json_schema is not None and find_spec("jsonschema_rs") is not None:
            self.validator  # noqa: B018 - raises if the schema is invalid
        return self

    @cached_property
    def _operations(self) -> list[str]:
        fields = type(self).model_fields.items()
        return [
            field.alias or name
            for name, field in fields
            if name != "missing" and getattr(self, name) is not None
        ]

    @property
    def operation(self) -> str:
        """The key of the step's operation."""
        return self._operations[0]

    @cached_property
    def expressions(self) -> dict[str, Expression]:
        """The compiled values by field or header. That of a filter has an empty name."""
        texts = {"": self.filter} if self.filter else self.assign or self.headers or {}
        return {name: Expression(text) for name, text in texts.items()}

    @cached_property
    def conversions(self) -> dict[str, Cast | Mask | Parse]:
        """By field, what replaces its value."""
        if self.mask is not None:
            return dict.fromkeys(self.mask.fields, self.mask)
        if self.parse is not None and self.parse.field is not None:
            return {self.parse.field: self.parse}
        return dict(self.cast or {})

    @cached_property
    def inputs(self) -> tuple[str, ...]:
        """The fields that must exist."""
        single = self.unnest or self.key or self.event_time
        listed = self.select or self.drop or self.rename or self.conversions
        return (single,) if single else tuple(dict.fromkeys(listed))

    @cached_property
    def validator(self) -> Any:
        """The compiled JSON Schema."""
        import jsonschema_rs  # noqa: PLC0415 - optional dependency

        def deny(uri: str) -> Any:
            raise ValueError("references to other documents are not allowed")

        try:
            schema = msgspec.json.decode(self.json_schema or "")
            return jsonschema_rs.validator_for(schema, retriever=deny, validate_formats=True)
        except (ValueError, jsonschema_rs.ReferencingError) as error:
            reason = str(error).partition("\n")[0]
            raise ValueError(f"validate is not a usable JSON Schema: {reason}") from None

    @property
    def works_on_columns(self) -> bool:
        """Whether the step can run on a table, which needs flat names and no record metadata."""
        names = [*self.inputs, *(self.rename or {}).values(), *(self.assign or ())]
        return not (
            self.operation in ("parse", "unnest", "validate", "headers")
            or any("." in name for name in names)
            or any(expression.uses_metadata for expression in self.expressions.values())
        )

    def lacks(self, field: str, present: list[str]) -> ValueError:
        """Return the error for a field that does not exist."""
        return ValueError(
            f"there is no field {field!r}; the fields are {', '.join(present[:30]) or 'none'}. "
            "If it is optional, add `missing: ignore` to the step"
        )


def work_on_tables(steps: Sequence[Step]) -> bool:
    """Return whether the steps give the same result on a table as on its rows.

    A table keeps keys and event times in columns, so later steps must leave those columns intact.
    """
    kept: dict[str, str] = {}
    for step in steps:
        changed = {*(step.drop or ()), *(step.assign or ()), *step.conversions}
        if not step.works_on_columns or any(
            name in changed or (step.select and name not in step.select) for name in kept.values()
        ):
            return False
        kept = {role: (step.rename or {}).get(name, name) for role, name in kept.items()}
        if field := step.key or step.event_time:
            kept[step.operation] = field
    return True

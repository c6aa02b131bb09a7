"""Converts JSON values to the types that a hint names: the inverse of `json_forms.py`.

A hint is followed into dataclasses, typed dictionaries, named tuples, collections, mappings and
unions. Each value is converted (`typed_scalars.py`), validated by pydantic (`typed_models.py`), or
rejected with its path. Null is None everywhere; where the hint does not allow None, the SDK logs
one warning for the field.
"""

from __future__ import annotations

import collections
import dataclasses
import enum
import inspect
import logging
import operator
import types
import typing
from collections.abc import Callable, Iterable, Mapping, Sequence
from datetime import date
from decimal import Decimal
from functools import partial
from typing import Any, NamedTuple

from conveyor_sdk.values import json_text, typed_models, typed_scalars
from conveyor_sdk.values.json_forms import depicted, with_article
from conveyor_sdk.values.type_hints import (
    field_hints,
    is_typed_dict,
    members_of,
    name_of,
    unwrapped,
)

_log = logging.getLogger("conveyor_sdk.typed_values")

Maker = Callable[[Any], Any]
"""Converts a JSON value to a hinted type. Raises `Misfit`, or an error from the user's class."""

_JSON_SCALARS = (str, int, float, bool)


class Misfit(ValueError):  # noqa: N818 - named for the value
    """A JSON value does not fit its hint; the message starts with the path of the value."""

    def __init__(self, why: str, path: str = "") -> None:
        super().__init__(f"{path.lstrip('.')}: {why}" if path else why)
        self.why = why
        self.path = path

    def within(self, place: str) -> Misfit:
        """Return the same error with a path that starts one level higher."""
        return Misfit(self.why, place + self.path)


class Numbers(enum.Enum):
    """How JSON numbers with a fraction or an exponent arrive."""

    FLOATS = "as floats, and the JSON text is not available"
    ROUNDED = "as floats; the maker raises DigitsNeededError if it needs the digits"
    EXACT = "as Decimal"


_EXACT = Numbers.EXACT


class DigitsNeededError(Exception):
    """The caller must parse the text again and use the maker for `Numbers.EXACT`."""


class _Rules(NamedTuple):
    """What a maker depends on besides its hint.

    Attributes:
        numbers: How numbers arrive.
        where: The field, for warnings.
        strict: Reject a null or a missing key instead of warning, to choose a member of a union.
        pass_unknown: Pass values of unknown classes unchanged: their owner converts them.
    """

    numbers: Numbers
    where: str
    strict: bool = False
    pass_unknown: bool = False


def maker_for(hint: Any) -> Maker | None:
    """Return the converter for `hint`, or None if JSON values need no conversion."""
    make = maker_reading(hint, Numbers.FLOATS)
    return None if make is _same else make


def maker_reading(hint: Any, numbers: Numbers) -> Maker:
    """Return the converter for `hint`, given how the parser represents numbers."""
    return _maker(hint, _Rules(numbers, f"A value of type {name_of(hint)}"))


def strict_maker(hint: Any) -> Maker:
    """Return a converter for exact numbers that rejects unexpected nulls and missing keys."""
    return _maker(hint, _Rules(_EXACT, "", strict=True))


def is_supported(hint: Any) -> bool:
    """Return whether the SDK can convert to the outermost type of a hint."""
    rules = _Rules(Numbers.FLOATS, "")
    return any(_builder(member, rules) is not None for member in members_of(hint))


def _same(value: Any) -> Any:
    return value


def _untyped(rules: _Rules) -> Maker:
    return json_text.with_floats if rules.numbers is Numbers.EXACT else _same


def _is_any(hint: Any) -> bool:
    return hint in (Any, object) or isinstance(hint, typing.TypeVar | typing.ForwardRef | str)


def _maker(hint: Any, rules: _Rules) -> Maker:
    members = members_of(hint)
    if any(map(_is_any, members)):
        return _untyped(rules)
    named = [member for member in members if member is not types.NoneType]
    literals = [one for one in named if typing.get_origin(one) is typing.Literal]
    optional = len(named) < len(members) or any(None in typing.get_args(one) for one in literals)
    built: Maker

    def make(value: Any) -> Any:
        """Build the maker for the first value: a hint may be recursive, or name a later class."""
        nonlocal built
        built = _member(named[0], rules) if len(named) == 1 else _union(named, rules)
        return built(value)

    built = make

    def required(value: Any) -> Any:
        if value is not None:
            return built(value)
        _tolerate("null, but its type hint does not allow None", "Add `| None` to the hint", rules)
        return None

    def nullable(value: Any) -> Any:
        if value is None:
            return None
        try:
            return built(value)
        except Misfit:
            if type(value) is str and not value.strip():  # an empty cell of a CSV file
                return None
            raise

    return nullable if optional else required


_warned: set[tuple[str, str]] = set()


def _tolerate(what: str, remedy: str, rules: _Rules) -> None:
    if rules.strict:
        raise Misfit(f"it is {what}")
    if (rules.where, what) not in _warned:
        _warned.add((rules.where, what))
        _log.warning(
            "%s is %s. The handler gets the value as it is. %s, or fix the data upstream."
            " This warning is logged once.",
            *(rules.where, what, remedy),
        )


def _member(hint: Any, rules: _Rules) -> Maker:
    build = _builder(hint, rules)
    if build is not None:
        return build()
    kind, untyped = typing.get_origin(hint) or hint, _untyped(rules)
    if rules.pass_unknown or not isinstance(kind, type) or getattr(kind, "_is_protocol", False):
        return untyped

    def unknown(value: Any) -> Any:
        if isinstance(value := untyped(value), kind):
            return value
        raise Misfit(
            f"{_shown(value)} cannot be converted to {kind.__name__}; use a JSON type, a"
            " dataclass or a pydantic model in the type hint"
        )

    return unknown


def _builder(hint: Any, rules: _Rules) -> Callable[[], Maker] | None:
    """Return a factory for the converter of non-null values, or None for an unknown type."""
    kind, arguments = typing.get_origin(hint) or hint, typing.get_args(hint)
    if kind is typing.Literal:
        allowed = f"one of {', '.join(map(depicted, arguments))}"
        return partial(_scalar, typed_scalars.choice_of(arguments), allowed)
    if _is_any(kind):
        return partial(_untyped, rules)
    if not isinstance(kind, type):
        return None
    if dataclasses.is_dataclass(kind):
        return partial(_dataclass, hint, rules)
    if typed_models.is_pydantic(kind):
        return partial(_model, kind, rules)
    if convert := typed_scalars.conversion_for(kind):
        return partial(_scalar, convert, with_article(kind.__name__), _digits_from(kind, rules))
    if is_typed_dict(kind):
        return partial(_typed_dict, hint, rules)
    if issubclass(kind, tuple) and hasattr(kind, "_fields"):
        return partial(_named_tuple, hint, rules)
    if kind.__module__ not in ("builtins", "collections", "collections.abc"):
        return None
    if issubclass(kind, Mapping):
        return partial(_mapping, hint, rules)
    if kind is tuple and arguments and arguments[-1] is not ...:
        return partial(_fixed_tuple, hint, rules)
    for made in (list, tuple, set, frozenset, collections.deque):
        if issubclass(made, kind) and issubclass(kind, Iterable):
            return partial(_collection, made, hint, rules)
    return None


def _shown(value: Any) -> str:
    return depicted(json_text.with_floats(value))


def _digits_from(kind: type, rules: _Rules) -> float | None:
    """Return the magnitude from which a float is not exact enough for `kind`; None for never."""
    if rules.numbers is not Numbers.ROUNDED or issubclass(kind, enum.Enum):
        return None
    if issubclass(kind, Decimal | str):
        return 0.0
    return typed_scalars.EXACT_FLOATS_BELOW if kind is int else None


def _scalar(convert: Maker, wanted: str, digits_from: float | None = None) -> Maker:
    def scalar(value: Any) -> Any:
        if type(value) is float and digits_from is not None and abs(value) >= digits_from:
            raise DigitsNeededError
        try:
            return convert(value)
        except typed_scalars.ERRORS as error:
            raise Misfit(f"{_shown(value)} is not {wanted}") from error

    return scalar


def _model(kind: type, rules: _Rules) -> Maker:
    def number(value: float | Decimal) -> str:
        if rules.numbers is Numbers.ROUNDED:
            raise DigitsNeededError
        return str(value)

    validate = typed_models.validator_for(kind, number, exact=rules.numbers is Numbers.EXACT)

    def model(value: Any) -> Any:
        try:
            return validate(value)
        except ValueError as error:  # pydantic's message has several lines
            raise Misfit(" ".join(str(error).split())) from error

    return model


def _ready_types(hint: Any, rules: _Rules) -> frozenset[type]:
    """Return the types of JSON values that fit a hint without conversion."""
    members = members_of(hint)
    if any(map(_is_any, members)):
        members = [*_JSON_SCALARS, types.NoneType, dict, list]
    ready = {one for one in members if one in (*_JSON_SCALARS, types.NoneType, dict, list)}
    return frozenset(ready - {dict, list} if rules.numbers is Numbers.EXACT else ready)


def _made(make: Maker, value: Any, place: str | int) -> Any:
    try:
        return make(value)
    except Misfit as misfit:
        step = f"[{place}]" if isinstance(place, int) else f".{place}"
        raise misfit.within(step) from misfit.__cause__


def _expect(kind: type, value: Any) -> None:
    if not isinstance(value, kind):
        raise Misfit(f"{_shown(value)} is not {'an object' if kind is dict else 'an array'}")


def _inside(rules: _Rules) -> _Rules:
    return rules._replace(where=f"An item of {rules.where.replace('A value', 'a value', 1)}")


def _collection(kind: Any, hint: Any, rules: _Rules) -> Maker:
    item = (typing.get_args(hint) or (Any,))[0]
    make, ready = _maker(item, _inside(rules)), _ready_types(item, rules)

    def collection(value: Any) -> Any:
        if type(value) is not list:
            _expect(list, value)
        if not ready.issuperset(map(type, value)):
            value = [_made(make, one, place) for place, one in enumerate(value)]
        try:
            return value if kind is list else kind(value)
        except TypeError as error:  # an item of a set is not hashable
            raise Misfit(f"{_shown(value)} is not {with_article(kind.__name__)}") from error

    return collection


def _fixed_tuple(hint: Any, rules: _Rules) -> Maker:
    makers = [_maker(argument, _inside(rules)) for argument in typing.get_args(hint)]
    ready = [one if one in _JSON_SCALARS else None for one in typing.get_args(hint)]

    def fixed(value: Any) -> Any:
        if type(value) is list and list(map(type, value)) == ready:
            return tuple(value)
        _expect(list, value)
        if len(value) != len(makers):
            raise Misfit(f"{_shown(value)} has {len(value)} values, not {len(makers)}")
        return tuple(map(_made, makers, value, range(len(value))))

    return fixed


def _mapping(hint: Any, rules: _Rules) -> Maker:
    kind = typing.get_origin(hint) or hint
    key, item = (*typing.get_args(hint), Any, Any)[:2]
    if kind is collections.Counter:
        item = int | float  # a string becomes an int where it can; weights stay floats
    make, ready = _maker(item, _inside(rules)), _ready_types(item, rules)
    is_plain = issubclass(dict, kind)
    make_key = None if str in _ready_types(key, rules) else _key(key, rules)

    def mapping(value: Any) -> Any:
        if type(value) is not dict:
            _expect(dict, value)
        if not ready.issuperset(map(type, value.values())):
            value = {name: _made(make, one, name) for name, one in value.items()}
        if make_key is not None:
            converted = {_made(make_key, name, name): one for name, one in value.items()}
            if len(converted) < len(value):
                raise Misfit(f"two of the keys {_shown(list(value))} are the same {name_of(key)}")
            value = converted
        if is_plain:
            return value
        if kind is collections.defaultdict:
            factory = typing.get_origin(item) or item
            return kind(factory if factory in (*_JSON_SCALARS, list, dict, set) else None, value)
        return kind(value)

    return mapping


def _key(hint: Any, rules: _Rules) -> Maker:
    make, optional = _maker(hint, _inside(rules)), types.NoneType in members_of(hint)
    return lambda key: None if optional and key == "null" else make(key)


class _Field(NamedTuple):
    name: str
    ready: frozenset[type]
    make: Maker
    container: Any
    """`list` or `dict` if the field needs no conversion when all items are of `ready_items`."""
    ready_items: frozenset[type]


def _container(hint: Any, rules: _Rules) -> tuple[type | None, frozenset[type]]:
    kind, arguments = typing.get_origin(hint), typing.get_args(hint)
    if (kind is list and arguments) or (kind is dict and arguments[:1] == (str,)):
        return kind, _ready_types(arguments[-1], rules)
    return None, frozenset()


def _fields(kind: type, hints: Mapping[str, Any], rules: _Rules) -> list[_Field]:
    return [
        _Field(
            name,
            _ready_types(hint, rules),
            _maker(hint, rules._replace(where=f"{kind.__qualname__}.{name}")),
            *_container(hint, rules),
        )
        for name, hint in hints.items()
    ]


def _converted(fields: Sequence[_Field], value: Any, exact: bool) -> dict[str, Any]:
    """Return a copy of an object with its known fields converted."""
    if type(value) is not dict:
        _expect(dict, value)
    made: dict[str, Any] = dict(json_text.with_floats(value)) if exact else value.copy()
    for name, ready, make, _, _ in fields:
        if name in value and type(value[name]) not in ready:
            made[name] = _made(make, value[name], name)
    return made


def _constructed(kind: type, arguments: Mapping[str, Any]) -> Any:
    try:
        return kind(**arguments)
    except (TypeError, ValueError) as error:
        raise Misfit(" ".join(str(error).split())) from error


def _dataclass(hint: Any, rules: _Rules) -> Maker:
    kind = typing.get_origin(hint) or hint
    if hasattr(kind, "__pydantic_fields__"):
        return _pydantic_dataclass(kind, rules)
    parameters = inspect.signature(kind).parameters
    computed = {field.name for field in dataclasses.fields(kind) if not field.init}
    hints = field_hints(hint)
    converts = hasattr(kind, "__post_init__") or not kind.__dataclass_params__.init
    fields = _fields(
        kind,
        {name: hints.get(name, Any) for name in parameters},
        rules._replace(pass_unknown=converts),
    )

    def by_name(value: Any) -> Any:
        made = _converted(fields, value, rules.numbers is _EXACT)
        for name in computed:
            made.pop(name, None)
        return _constructed(kind, made)

    return _fast_path(kind, fields, by_name)


def _fast_path(kind: type, fields: Sequence[_Field], by_name: Maker) -> Maker:
    """Return a maker for objects without unknown keys, which `by_name` handles.

    It passes a complete object by position, which saves about what the type checks cost.
    """
    parameters = inspect.signature(kind).parameters.values()
    positional = len(fields) > 1 and all(p.kind is p.POSITIONAL_OR_KEYWORD for p in parameters)
    count = len(fields) if positional else -1
    pick = operator.itemgetter(*(field.name for field in fields)) if positional else _same
    places = [(place, field.ready) for place, field in enumerate(fields)]
    ready_by_name = {field.name: field.ready for field in fields}

    def make(value: Any) -> Any:
        if type(value) is not dict:
            return by_name(value)
        if len(value) != count:
            for name in value:
                if type(value[name]) not in ready_by_name.get(name, ()):
                    return by_name(value)
            items = None
        else:
            try:
                items = [*pick(value)]
            except KeyError:
                return by_name(value)
            for place, ready in places:
                if type(items[place]) not in ready:
                    item, field = items[place], fields[place]
                    if type(item) is not field.container or not field.ready_items.issuperset(
                        map(type, _items(item))
                    ):
                        items[place] = _made(field.make, item, field.name)
        try:
            return kind(**value) if items is None else kind(*items)
        except (TypeError, ValueError) as error:
            raise Misfit(" ".join(str(error).split())) from error

    return make


def _items(container: Any) -> Any:
    return container.values() if type(container) is dict else container


def _pydantic_dataclass(kind: type, rules: _Rules) -> Maker:
    """Convert the SDK's own JSON forms, and leave the rest to the class's validators."""
    hints = typed_models.field_hints(kind)
    own = {name: one for name, one in hints.items() if unwrapped(one) not in _JSON_SCALARS}
    fields = _fields(kind, own, rules._replace(strict=True, pass_unknown=True))

    def make(value: Any) -> Any:
        _expect(dict, value)
        value = typed_models.by_alias(kind, value)
        made = dict(_untyped(rules)(value))
        for field in fields:
            try:
                made[field.name] = field.make(value[field.name])
            except (KeyError, Misfit):
                continue
        return _constructed(kind, made)

    return make


def _typed_dict(hint: Any, rules: _Rules) -> Maker:
    kind, hints = typing.get_origin(hint) or hint, field_hints(hint)
    fields = _fields(kind, hints, rules)
    required = [
        name
        for name, one in hints.items()
        if name in kind.__required_keys__ and typing.get_origin(one) is not typing.NotRequired
    ]

    def typed_dict(value: Any) -> Any:
        made = _converted(fields, value, rules.numbers is _EXACT)
        for name in required:
            if name not in made:
                field = rules._replace(where=f"{kind.__qualname__}.{name}")
                _tolerate("missing", "Mark the key NotRequired", field)
        return made

    return typed_dict


def _named_tuple(hint: Any, rules: _Rules) -> Maker:
    kind = typing.get_origin(hint) or hint
    fields = _fields(kind, field_hints(hint), rules)

    def named_tuple(value: Any) -> Any:
        if isinstance(value, list):
            if len(value) > len(kind._fields):
                raise Misfit(f"{_shown(value)} has {len(value)} values, not {len(kind._fields)}")
            value = dict(zip(kind._fields, value, strict=False))
        return _constructed(kind, _converted(fields, value, rules.numbers is _EXACT))

    return named_tuple


def _union(members: Sequence[Any], rules: _Rules) -> Maker:
    """Prefer the value's own JSON type, then a member that encodes to the value, then any."""
    members = sorted(members, key=lambda member: member is not date)  # a datetime accepts a date
    exact = [_member(member, rules._replace(strict=True)) for member in members]
    lenient = [] if rules.strict else [_member(member, rules) for member in members]
    names = [name_of(member) for member in members]
    own = {member for member in members if member in (*_JSON_SCALARS, dict, list)}
    numeric = any(member in (int, float, Decimal) for member in members)

    def union(value: Any) -> Any:
        if (float if type(value) is Decimal else type(value)) in own:
            return _untyped(rules)(value)
        fits, reasons = [], []
        for member, name, make in zip(members, names, exact, strict=True):
            if member is str and numeric and type(value) is int:
                continue
            try:
                fits.append((name, make(value)))
            except Misfit as misfit:
                reasons.append(str(misfit))
        if fits:
            return _best(fits, value)
        for make in lenient:
            try:
                return make(value)
            except Misfit:
                continue
        raise Misfit(f"{_shown(value)} fits none of {', '.join(names)} ({'; '.join(reasons)})")

    return union


def _best(fits: list[tuple[str, Any]], value: Any) -> Any:
    if len(fits) > 1:
        plain = json_text.with_floats(value)
        fits = [fit for fit in fits if _encodes_to(fit[1], plain)] or fits
    (name, made), *others = fits
    for other_name, other in others:
        if isinstance(value, dict) and not isinstance(made, dict) and type(other) is not type(made):
            raise Misfit(
                f"{_shown(value)} fits both {name} and {other_name}; give each class a Literal"
                " field that tells them apart"
            )
    return made


def _encodes_to(made: Any, value: Any) -> bool:
    try:
        return bool(json_text.loads(json_text.dumps(made)) == value)
    except (TypeError, ValueError):
        return False

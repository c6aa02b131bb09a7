"""Write a module's public API as an untyped stub: names, parameters and base classes.

Each class includes its inherited members, and defaults are resolved to values. A stub is therefore
self-contained, and two releases can be compared even if code has moved between them.
"""

from __future__ import annotations

import contextlib
from collections.abc import Iterable, Iterator

import griffe

PROTOCOLS = frozenset(
    f"__{name}__"
    for name in (
        *("init", "call", "len", "getitem", "contains", "iter", "next", "enter", "exit"),
        *("await", "aiter", "anext", "aenter", "aexit"),
    )
)
"""Special methods that are part of a class's public API."""
MARKS = {
    griffe.ParameterKind.var_positional: "*",
    griffe.ParameterKind.var_keyword: "**",
}
NAMED_FROM_HERE = (griffe.ParameterKind.keyword_only, griffe.ParameterKind.var_positional)
INDENT = "    "


def stub(module: griffe.Object | griffe.Alias, names: Iterable[str]) -> str:
    """Return the stub of some names of a module."""
    found = {name: named(module, name) for name in names}
    lines = [line for name, one in found.items() if one for line in written(name, one)]
    return "\n".join(lines) + "\n"


def named(module: griffe.Object | griffe.Alias, name: str) -> griffe.Object | griffe.Alias | None:
    """Return the module's member called `name`, or None.

    If a function has the same name as its submodule, as `conveyor_sdk.sink` does, return the
    function.
    """
    found: griffe.Object | griffe.Alias | None = module.all_members.get(name)
    if found is not None and found.is_module:
        return found.members.get(name)
    return found


def written(name: str, one: griffe.Object | griffe.Alias) -> Iterator[str]:
    """Yield the stub lines of one object under the given name."""
    target = one.final_target if isinstance(one, griffe.Alias) else one
    if isinstance(target, griffe.Attribute):  # `Old = New` is an alias of `New`.
        target = meant(target.value) or target
    if isinstance(target, griffe.Class):
        bases = ", ".join(ancestors(target))
        yield f"class {name}({bases}):" if bases else f"class {name}:"
        yield f"{INDENT}..."
        if "__init__" not in target.all_members:
            yield from (f"{INDENT}{line}" for line in constructor(target))
        for inner, found in sorted(target.all_members.items()):
            if inner in PROTOCOLS or not inner.startswith("_"):
                yield from (f"{INDENT}{line}" for line in written(inner, found))
    elif isinstance(target, griffe.Function):
        yield from (f"@{word}" for word in ("classmethod", "staticmethod") if word in target.labels)
        word = "async def" if "async" in target.labels else "def"
        yield f"{word} {name}({', '.join(parameters(target))}): ..."
    else:
        yield f"{name}: object"


def constructor(one: griffe.Class) -> Iterator[str]:
    """Yield the constructor that pydantic or `NamedTuple` generates from a class's fields."""
    bases = ancestors(one)
    if "BaseModel" not in bases and "NamedTuple" not in bases:
        return
    fields = ["self"]
    for name, found in one.all_members.items():
        target = found.final_target if isinstance(found, griffe.Alias) else found
        if not isinstance(target, griffe.Attribute) or target.annotation is None:
            continue
        if "instance-attribute" in target.labels and not name.startswith("_"):
            default = field_default(target.value)
            fields.append(name if default is None else f"{name}={value(default)}")
    if "BaseModel" in bases and len(fields) > 1:
        fields.insert(1, "*")
    yield f"def __init__({', '.join(fields)}): ..."


def field_default(given: str | griffe.Expr | None) -> str | griffe.Expr | None:
    """Return a field's default, unwrapping `Field(...)`, or None if it has no default."""
    if not isinstance(given, griffe.ExprCall) or str(given.function) != "Field":
        return given
    for argument in given.arguments:
        if isinstance(argument, griffe.ExprKeyword) and argument.name.startswith("default"):
            return argument.value
    return None


def ancestors(one: griffe.Class) -> list[str]:
    """Return the names of all direct and indirect base classes."""
    found: dict[str, None] = {}
    for ancestor in [one, *one.mro()]:
        for base in ancestor.bases:
            text = str(base).partition("[")[0].rpartition(".")[2]
            found[text] = None
    return [name for name in found if name not in ("Generic", "Protocol")]


def parameters(one: griffe.Function) -> Iterator[str]:
    """Yield the parameters in source form."""
    named_only = False
    for index, parameter in enumerate(one.parameters):
        kind = parameter.kind
        if kind is griffe.ParameterKind.keyword_only and not named_only:
            yield "*"
        named_only |= kind in NAMED_FROM_HERE
        default = "" if parameter.required or kind in MARKS else f"={value(parameter.default)}"
        yield f"{MARKS.get(kind, '')}{parameter.name}{default}"
        following = one.parameters[index + 1].kind if index + 1 < len(one.parameters) else None
        if kind is griffe.ParameterKind.positional_only and following is not kind:
            yield "/"


def value(default: str | griffe.Expr | None) -> str:
    """Return a default as source text, with named constants replaced by their values."""
    constant = meant(default)
    if isinstance(constant, griffe.Attribute) and str(constant.value) not in ("None", "auto()"):
        return value(constant.value)
    return str(default)


def meant(expression: str | griffe.Expr | None) -> griffe.Object | None:
    """Resolve a plain or dotted name, or return None if Conveyor does not define it."""
    if not isinstance(expression, griffe.ExprName | griffe.ExprAttribute):
        return None
    first = expression.first if isinstance(expression, griffe.ExprAttribute) else expression
    if not isinstance(first, griffe.ExprName) or not isinstance(first.parent, griffe.Object):
        return None
    with contextlib.suppress(KeyError):
        found = first.parent.modules_collection[expression.canonical_path]
        return found.final_target if isinstance(found, griffe.Alias) else found
    return None

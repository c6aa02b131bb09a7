"""The connector reference, from the models: an index, and one page for each connector name."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Sequence
from functools import partial

from conveyor_cli.connectors.installed import installed
from conveyor_cli.connectors.views import example_stage
from conveyor_connectors import Connector, Policy
from conveyor_connectors.catalog import Catalog
from conveyor_connectors.config_schema import Setting, description_of, settings_of, summary_of
from reference.markdown import table

INTRODUCTION = """\
# Connector reference

For an introduction, see [Connectors](../connectors.md). `conveyor connectors describe NAME` prints
the same information for the installed connectors, including those of other packages.

A pipeline's guarantee is the weakest of its stages' guarantees; see
[Exactly once](../exactly-once.md). Each connector needs the
[extra](../install.md#extras) of conveyor-connectors that the table names."""

NOTATION = """\
## Keys and types

The pages write a nested key as a path. `auth.token` stands for `auth: {token: ...}`, `[]` for an
item of a list, and `*` for any key of a mapping. A required key is needed only if the mapping that
contains it is given.

| Type | Format |
|---|---|
| secret | A secret reference: `${env:NAME}` or `${file:NAME}`. Plain text is rejected. |
| duration | A number followed by `ms`, `s`, `m`, `h` or `d`, such as `250ms` or `1.5h`. |
| size | A number followed by `B`, `KiB`, `MiB` or `GiB`, such as `256KiB`. |
| boolean | `true` or `false`, in lower case. |"""

POLICY = """\
## Policy file

A [connector host](../connector-hosts.md) denies everything that its policy does not list."""

Models = Sequence[type[Connector]]


def pages() -> dict[str, Callable[[], Iterator[str]]]:
    """Return the generator of each page, by its path in docs/reference/."""
    catalog, by_name = Catalog(), dict[str, list[type[Connector]]]()
    for one in installed(catalog):
        owner = catalog.distribution(one.name, one.kind)
        if owner is None or owner.name != "conveyor-connectors":
            continue
        if one.model is None:
            raise SystemExit(one.problem)
        by_name.setdefault(one.name, []).append(one.model)
    return {
        "connectors.md": partial(_index, [one for models in by_name.values() for one in models]),
        **{f"connectors/{name}.md": partial(_page, models) for name, models in by_name.items()},
    }


def _index(models: Models) -> Iterator[str]:
    yield INTRODUCTION
    for kind in ("source", "transform", "sink"):
        yield f"## {kind.capitalize()}s"
        rows = (_index_row(model) for model in models if model.connector_type.kind == kind)
        yield table(("Connector", "Description", "Guarantee", "Extra"), rows)
    yield NOTATION
    yield POLICY
    yield _table(settings_of(Policy))


def _index_row(model: type[Connector]) -> tuple[str, ...]:
    declared = model.connector_type
    if not model.guarantee:
        raise SystemExit(f"set `guarantee` in {model.__module__}.{model.__name__}")
    link = f"[`{declared.name}`](connectors/{declared.name}.md#{declared.kind})"
    return link, summary_of(model), model.guarantee, declared.extra and f"`{declared.extra}`"


def _page(models: Models) -> Iterator[str]:
    yield f"# connector/{models[0].connector_type.name}"
    yield "The [index](../connectors.md#keys-and-types) explains the notation of keys and types."
    for model in models:
        extra, settings = model.connector_type.extra, settings_of(model)
        yield f"## {model.connector_type.kind.capitalize()}"
        summary, _, details = description_of(model).partition("\n\n")
        yield summary
        yield f"```yaml\n{example_stage(model)}\n```"
        needs = f" Needs the [extra](../../install.md#extras) `{extra}`." if extra else ""
        yield f"Guarantee: {model.guarantee}.{needs}"
        if details:
            yield re.sub(r"^#+ ", "### ", details, flags=re.MULTILINE)
        for heading, advanced in (("Settings", False), ("Advanced settings", True)):
            if chosen := [one for one in settings if one.advanced == advanced]:
                yield f"### {heading}"
                yield _table(chosen)


def _table(settings: Sequence[Setting]) -> str:
    if missing := [one.key for one in settings if not one.description]:
        raise SystemExit(f"add a docstring below the fields {', '.join(missing)}")
    rows = (
        (
            f"`{one.key}`",
            one.type,
            "required" if one.required else one.default and f"`{one.default}`",
            one.description,
        )
        for one in settings
    )
    return table(("Key", "Type", "Default", "Description"), rows)

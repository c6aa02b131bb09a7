"""The reference of router and sidecar settings, from the models that read them."""

from __future__ import annotations

import itertools
from collections.abc import Iterator

from conveyor_config import RouterSettings, SidecarSettings, json_schema
from conveyor_config.load import variables
from conveyor_config.settings import ProcessSettings
from reference.json_schema import default_of, type_of
from reference.markdown import table

INTRODUCTION = """\
# Settings reference

This page lists every setting of a router and a sidecar, with its key in the settings file and its
environment variable. A flag overrides a variable, and a variable overrides the file.
See [Configure routers and sidecars](../configuration.md) for examples and for changing settings at
run time."""

PROCESSES: dict[str, type[ProcessSettings]] = {"router": RouterSettings, "sidecar": SidecarSettings}


def page() -> Iterator[str]:
    """Yield the tables of both processes."""
    yield INTRODUCTION
    for process, model in PROCESSES.items():
        yield f"## {process.capitalize()}"
        yield from _sections(process, model)


def _sections(process: str, settings: type[ProcessSettings]) -> Iterator[str]:
    """Yield a table of the top-level settings, then one for each section."""
    root = json_schema(process)
    definitions = root["$defs"]
    by_section = sorted(variables(settings).items(), key=lambda item: item[1][:-1])
    for section, found in itertools.groupby(by_section, key=lambda item: item[1][:-1]):
        model = root
        if section:
            parent = root["properties"][section[0]]
            model = definitions[parent["$ref"].rpartition("/")[2]]
            yield f"### {process.capitalize()}: `{section[0]}`"
            yield parent["description"]
        rows = []
        for variable, path in found:
            key = str(path[-1])
            schema = model["properties"][key]
            rows.append(
                (
                    f"`{'.'.join(map(str, path))}`<br>`{variable}`",
                    type_of(schema, definitions, {}),
                    default_of(model, key),
                    schema["description"],
                )
            )
        yield table(("Key and variable", "Type", "Default", "Description"), rows)

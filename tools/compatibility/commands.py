"""List the flags, settings and manifest keys that the installed packages accept.

Each item is a line of text, so two releases can be compared line by line: `conveyor apply --file`,
`conveyor --output=json`, `router cluster.snapshot_interval`.
"""

from __future__ import annotations

import functools
import importlib
import importlib.util
import tomllib
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import click
from pydantic import BaseModel

from conveyor_config import SCHEMA_KINDS, RouterSettings, SidecarSettings, json_schema, variables


def programs(root: Path) -> dict[str, click.Command]:
    """Return the commands that the packages of a checkout install, by name."""
    found = {}
    for project in sorted(root.glob("packages/*/pyproject.toml")):
        scripts = tomllib.loads(project.read_text())["project"].get("scripts", {})
        for name, entry in scripts.items():
            module = importlib.import_module(entry.partition(":")[0])
            command = getattr(module, "main", None)
            if not isinstance(command, click.Command):
                group = "conveyor_raft.cli.group" if name == "conveyor-raft" else module.__name__
                command = importlib.import_module(group).cli
            found[name] = command
    return found


def flags(name: str, command: click.Command) -> Iterator[tuple[str, bool]]:
    """Yield the parameters of a command and its subcommands, and whether each is required."""
    yield name, False
    arguments = [one for one in command.params if isinstance(one, click.Argument)]
    for number, argument in enumerate(arguments, 1):
        yield f"{name} (argument {number})", argument.required
    for parameter in command.params:
        if not isinstance(parameter, click.Option):
            continue
        spellings = [*parameter.opts, *parameter.secondary_opts]
        yield f"{name} {max(spellings, key=len)}", parameter.required
        yield from ((f"{name} {spelling}", False) for spelling in spellings)
        if isinstance(parameter.type, click.Choice):
            longest = max(parameter.opts, key=len)
            yield from ((f"{name} {longest}={_word(one)}", False) for one in parameter.type.choices)
    if isinstance(command, click.Group):
        context = click.Context(command)
        for inner in command.list_commands(context):
            found = command.get_command(context, inner)
            if found is not None:
                yield from flags(f"{name} {inner}", found)


def _word(choice: object) -> str:
    return str(getattr(choice, "name", choice))


def keys(kind: str) -> Iterator[tuple[str, bool]]:
    """Yield a kind's keys and their enum values, and whether each is required."""
    schema = json_schema(kind)
    yield from _keys(schema, schema.get("$defs", {}), kind, ())


def _keys(
    schema: dict[str, Any], models: dict[str, Any], path: str, above: tuple[str, ...]
) -> Iterator[tuple[str, bool]]:
    reference = str(schema.get("$ref", "")).rpartition("/")[2]
    if reference in above:
        return
    if reference:
        yield from _keys(models[reference], models, path, (*above, reference))
    for words in (schema.get("enum", ()), [schema["const"]] if "const" in schema else ()):
        yield from ((f"{path}={word}", False) for word in words)
    for inner in schema.get("anyOf", ()):  # `oneOf` only constrains sibling keys, so it is skipped.
        yield from _keys(inner, models, path, above)
    if isinstance(schema.get("items"), dict):
        yield from _keys(schema["items"], models, f"{path}[]", above)
    for key, inner in schema.get("properties", {}).items():
        place = f"{path}.{key}" if "." in path or "[" in path or above else f"{path} {key}"
        yield place, key in schema.get("required", ())
        yield from _keys(inner, models, place, above)


def all_keys() -> Iterator[tuple[str, bool]]:
    """Yield the keys of every kind, of every connector and of the policy file."""
    for kind in SCHEMA_KINDS:
        if kind != "Manifest":
            yield from keys(kind)
    for name, schema in connector_schemas().items():
        yield from _keys(schema, schema.get("$defs", {}), name, ())


@functools.cache
def connector_schemas() -> dict[str, dict[str, Any]]:
    """Return the JSON Schema of each connector's settings and of the policy file, by name."""
    if not importlib.util.find_spec("conveyor_connectors"):  # Early releases have no connectors.
        return {}
    from conveyor_connectors.catalog import Catalog  # noqa: PLC0415
    from conveyor_connectors.config_schema import config_schema  # noqa: PLC0415
    from conveyor_connectors.policy import Policy  # noqa: PLC0415

    catalog = Catalog()
    models: dict[str, type[BaseModel]] = {
        f"{kind}:connector/{name}": catalog.load(name, kind) for name, kind in catalog.names()
    }
    models["policy"] = Policy
    return {name: config_schema(model) for name, model in models.items()}


def settings_variables() -> Iterator[str]:
    """Yield the environment variables that configure routers and sidecars."""
    for model, name in ((RouterSettings, "conveyor-router"), (SidecarSettings, "conveyor-sidecar")):
        yield from (f"{name} {variable}" for variable in variables(model))

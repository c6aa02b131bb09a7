"""Validates a connector's `config` with its model.

The host calls `parse_config` with the values of the secret references. The command line calls
`check_written`, which has only the references. Both report paths relative to `config`, and neither
puts a secret into a message.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterator, Mapping
from typing import Annotated, Any, TypeVar, get_args, get_origin

from pydantic import BaseModel, SecretStr, ValidationError

from conveyor_connectors.connector import Connector
from conveyor_registry.model.nested_config import path_of, unflatten
from conveyor_registry.model.problem import DocumentRefused, Path, Problem
from conveyor_registry.model.secret_references import Reference, check_reference, split
from conveyor_registry.model.validation_problems import problems_of

ConnectorT = TypeVar("ConnectorT", bound=Connector)

_SHAPE_ERRORS = ("missing", "extra_forbidden", "union_tag_not_found", "too_short", "too_long")
_WORD = re.compile(r"[^\W_]+")
_PREFIX_LENGTH = 6
"""A message that contains this many leading characters of a word of a secret is withheld."""


def parse_config(
    model: type[ConnectorT], flat_config: Mapping[str, str], *, written: Mapping[str, str]
) -> ConnectorT:
    """Return the validated configuration of a stage.

    Args:
        model: The connector.
        flat_config: The flattened config, with secret references replaced by their values.
        written: The same config as the manifest has it, with the references.

    Raises:
        DocumentRefused: The config is invalid, or has plain text in a `Secret` field.
    """
    data = _nested(flat_config)
    secret_paths = set(_secret_paths(model, data))
    problems = _plain_secrets(secret_paths, written)
    try:
        config = model.model_validate(data, by_alias=True, by_name=False)
    except ValidationError as error:
        for problem in _problems(error, model, data):
            problems.append(_redacted(problem, flat_config, written, secret_paths))
    else:
        if not problems:
            return config
    raise DocumentRefused(problems)


def check_written(model: type[Connector], written: Mapping[str, str]) -> list[Problem]:
    """Return the errors in a flattened config that do not depend on its secret references."""
    parts = {key: split(text) for key, text in written.items()}
    flat = {key: "".join(map(str, its_parts)) for key, its_parts in parts.items()}
    try:
        data = _nested(flat)
    except DocumentRefused as refused:
        return list(refused.problems)
    secret_paths = set(_secret_paths(model, data))
    problems = _plain_secrets(secret_paths, written)
    deferred = {path_of(key) for key, text in written.items() if _has_reference(text)}
    # A rule about several fields may depend on any of them, but does not read a `Secret`.
    deferred |= {path[:end] for path in deferred - secret_paths for end in range(len(path))}
    try:
        model.model_validate(data, by_alias=True, by_name=False)
    except ValidationError as error:
        found = _problems(error, model, data, deferred)
        problems += (_redacted(problem, flat, written, secret_paths) for problem in found)
    return problems


def _nested(flat: Mapping[str, str]) -> dict[str, Any]:
    try:
        return unflatten(flat)
    except ValueError as error:
        raise DocumentRefused([Problem.error((), str(error))]) from None


def _has_reference(text: str) -> bool:
    return any(isinstance(part, Reference) for part in split(text))


def _problems(
    error: ValidationError, model: type[BaseModel], data: Any, deferred: Collection[Path] = ()
) -> list[Problem]:
    """Convert an error, leaving out what concerns the values at the `deferred` paths."""
    locations = [details["loc"] for details in error.errors()]
    parents = {location[:end] for location in locations for end in range(len(location))}

    def keep(details: Any) -> bool:
        kind, location = details["type"], details["loc"]
        if kind == "too_short" and location in parents:
            return False  # Pydantic does not count the invalid items, which have their own errors.
        is_about_shape = kind in _SHAPE_ERRORS or kind.endswith("_type") or "[key]" in location
        return is_about_shape or _as_written(location, data) not in deferred

    problems = problems_of(error, model, data, keep)
    return list(dict.fromkeys(one._replace(path=_as_written(one.path, data)) for one in problems))


def _as_written(path: Path, data: Any) -> Path:
    """Remove the parts that only the model has, such as union tags and expanded short forms."""
    kept: list[str | int] = []
    for part in path:
        if part in (range(len(data)) if isinstance(data, list) else _keys(data)):
            kept.append(part)
            data = data[part]
    return tuple(kept)


def _keys(data: Any) -> Collection[Any]:
    return data if isinstance(data, dict) else ()


def _secret_paths(annotation: Any, data: Any, path: Path = ()) -> Iterator[Path]:
    """Yield the paths in `data` that a type would read as `Secret`, even if `data` is invalid."""
    origin, arguments = get_origin(annotation), get_args(annotation)
    if origin is Annotated:
        yield from _secret_paths(arguments[0], data, path)
    elif origin is None and isinstance(annotation, type):
        if issubclass(annotation, SecretStr):
            yield path
        elif issubclass(annotation, BaseModel):
            annotation.model_rebuild()  # Resolves forward references, unless already done.
            for name, field in annotation.model_fields.items():
                if (key := field.alias or name) in _keys(data):
                    yield from _secret_paths(field.annotation, data[key], (*path, key))
    elif isinstance(origin, type) and issubclass(origin, Mapping):
        for key in _keys(data) if arguments else ():
            yield from _secret_paths(arguments[-1], data[key], (*path, key))
    elif isinstance(origin, type) and issubclass(origin, Collection):
        for index, item in enumerate(data if arguments and isinstance(data, list) else ()):
            yield from _secret_paths(arguments[0], item, (*path, index))
    else:
        for member in arguments:
            yield from _secret_paths(member, data, path)


def _plain_secrets(secret_paths: Collection[Path], written: Mapping[str, str]) -> list[Problem]:
    problems = []
    for key, text in sorted(written.items()):
        if path_of(key) in secret_paths:
            try:
                check_reference(text)
            except ValueError as error:
                problems.append(Problem.error(path_of(key), str(error)))
    return problems


def _redacted(
    problem: Problem,
    flat: Mapping[str, str],
    written: Mapping[str, str],
    secret_paths: Collection[Path],
) -> Problem:
    """Remove secrets from a message. A validator may quote a value, or only a part of it."""
    if problem.message.startswith(("unknown key ", "the key ")):
        return problem
    for key, value in flat.items():
        path, text = path_of(key), written.get(key, "")
        if path in secret_paths:
            concerns = problem.path == path
            text = text if _has_reference(text) else "***"
        else:
            concerns = _has_reference(text) and path[: len(problem.path)] == problem.path
        if not concerns or value == text:
            continue
        message = problem.message.replace(repr(value), text)
        if _quotes(message.replace(text, ""), value, text):
            message = (
                f"the value of {text} is not valid here, and the reason would reveal a part of it; "
                "check the secret"
            )
        problem = Problem.error(problem.path, message)
    return problem


def _quotes(message: str, value: str, written: str) -> bool:
    """Return whether a message contains a word of `value` that the manifest does not."""
    message = message.lower()
    words = set(_WORD.findall(message))
    return any(
        word in words or (len(word) >= _PREFIX_LENGTH and word[:_PREFIX_LENGTH] in message)
        for word in set(_WORD.findall(value.lower())) - set(_WORD.findall(written.lower()))
    )

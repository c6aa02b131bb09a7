"""Reads a host's policy file."""

from __future__ import annotations

import os
from collections.abc import Collection, Iterator
from pathlib import Path

from pydantic import ValidationError

from conveyor_config.errors import FileUnreadable, Located, SettingsRefused
from conveyor_config.load import read_bounded
from conveyor_config.yaml import read_yaml
from conveyor_connectors.policy import Policy
from conveyor_registry.model import Problem, nearest
from conveyor_registry.model.validation_problems import problems_of


def load_policy(path: Path, installed: Collection[str]) -> Policy:
    """Read and validate a policy. `${NAME}` is replaced with the host's environment variable.

    Args:
        path: The YAML file.
        installed: The names of the installed connectors.

    Raises:
        ConfigError: The file is unreadable or invalid. Each mistake has its file and line.
    """
    documents = read_yaml(read_bounded(path), str(path), environment=os.environ)
    if len(documents) != 1:
        raise FileUnreadable(
            str(path), "a policy is one YAML document, such as `connectors: [generate, stdout]`"
        )
    (text,) = documents
    try:
        policy = Policy.model_validate(text.value)
        problems = list(_mistakes(policy, installed))
    except ValidationError as error:
        problems = problems_of(error, Policy, text.value)
    if problems:
        raise SettingsRefused(Located(text.place_of(one.path), one) for one in problems)
    return policy


def _mistakes(policy: Policy, installed: Collection[str]) -> Iterator[Problem]:
    if not policy.connectors:
        yield Problem.error(("connectors",), 'list the allowed connectors, or write ["*"] for all')
    for index, name in enumerate(policy.connectors):
        if name != "*" and name not in installed:
            message = f"no connector named {name!r} is installed"
            yield Problem.error(("connectors", index), message, nearest(name, installed))
    for key, entries in (("read", policy.read), ("write", policy.write)):
        for index, entry in enumerate(entries):
            if not entry or "*" in entry or entry.startswith("~"):
                message = "write a directory, a file or an s3:// prefix, without `*` or `~`"
                yield Problem.error((key, index), message)

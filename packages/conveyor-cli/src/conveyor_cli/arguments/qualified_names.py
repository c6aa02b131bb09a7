"""Parse names as Conveyor prints them: `clicks` or `shop/clicks`."""

from __future__ import annotations

import functools
from collections.abc import Callable
from typing import Any

import click
from click.core import ParameterSource

from conveyor_grpc.clients import RouterAdminClient

Command = Callable[..., None]

_KINDS_WITH_IDS = {"services": "Service", "sidecars": "Sidecar", "groups": "Group"}
"""An ID may contain slashes; the name of a document cannot."""


def explicit_namespace() -> str:
    """Return the value of --namespace; empty unless the user has given the option."""
    context = click.get_current_context()
    if context.get_parameter_source("namespace") in (None, ParameterSource.DEFAULT):
        return ""
    return str(context.params["namespace"])


def split_name(text: str, namespace: str) -> tuple[str, str]:
    """Return the namespace and name of ``[NAMESPACE/]NAME``; a bare name is in `namespace`.

    Raises:
        click.UsageError: A part is empty or superfluous, or --namespace names another namespace.
    """
    if "/" not in text:
        return namespace, text
    own, _, name = text.partition("/")
    if not own or not name or "/" in name:
        raise click.UsageError(f"{text!r} is not a valid name: use NAME or NAMESPACE/NAME")
    check_namespace(text, own)
    return own, name


def check_namespace(text: str, namespace: str) -> None:
    """Raise a usage error if --namespace contradicts the namespace that is part of `text`."""
    explicit = explicit_namespace()
    if explicit and explicit != namespace:
        raise click.UsageError(
            f"{text!r} is in namespace {namespace!r}, but --namespace is {explicit!r}."
            " Remove one of them."
        )


def qualified_pipeline(function: Command) -> Command:
    """Let a command's `pipeline` argument set its `namespace`."""

    @functools.wraps(function)
    def wrapped(*arguments: Any, pipeline: str, namespace: str, **options: Any) -> None:
        namespace, pipeline = split_name(pipeline, namespace)
        function(*arguments, pipeline=pipeline, namespace=namespace, **options)

    return wrapped


async def resolve_name(
    client: RouterAdminClient, kind: str, text: str, namespace: str
) -> tuple[str, str]:
    """Like `split_name` for a resource of any kind, in plural. An existing ID is never split."""
    if kind not in _KINDS_WITH_IDS or "/" not in text:
        return split_name(text, namespace)
    resources = (await client.list(_KINDS_WITH_IDS[kind])).resources
    own, _, name = text.partition("/")
    for resource in resources:
        if resource.name == text:
            check_namespace(text, resource.namespace)
            return resource.namespace, text
    if name and any(resource.namespace == own for resource in resources):
        check_namespace(text, own)
        return own, name
    return namespace, text

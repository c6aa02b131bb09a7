"""Resolve an argument of the form `[NAMESPACE/]PIPELINE[/STAGE]`."""

import click

from conveyor_cli.arguments.qualified_names import check_namespace, explicit_namespace
from conveyor_grpc.clients import RouterAdminClient
from conveyor_grpc.errors import ControlError, DeniedError, NotFoundError
from conveyor_operations.taps import stages_shown


async def resolve_stage(client: RouterAdminClient, place: str, namespace: str) -> tuple[str, str]:
    """Return the pipeline as `namespace/name`, and the stage or an empty string.

    `a/b` is stage b of pipeline a if that exists, and otherwise pipeline b of namespace a.
    """
    match place.removesuffix("/").split("/"):
        case [name]:
            readings = [(namespace, name, "")]
        case [first, second] if first:
            readings = [(namespace, first, second), (first, second, "")]
        case [own, name, stage] if own and name and stage:
            check_namespace(place, own)
            readings = [(own, name, stage)]
        case _:
            raise click.UsageError(f"{place!r} is not valid: use [NAMESPACE/]PIPELINE[/STAGE]")
    found: list[tuple[str, str]] = []
    errors: list[ControlError] = []
    for own, name, stage in readings:
        try:
            await stages_shown(client, own, name, stage)  # Raises unless both exist.
            found.append((f"{own}/{name}", stage))
        except (NotFoundError, DeniedError) as error:
            errors.append(error)
    if not found:
        raise type(errors[0])("; ".join(error.message for error in errors))
    pipeline = found[0][0]
    check_namespace(place, pipeline.partition("/")[0])
    if len(found) > 1 and not explicit_namespace():
        own, name, _ = readings[1]
        click.echo(
            f"showing stage {name} of {pipeline}; for pipeline {own}/{name}, use"
            f" `conveyor {click.get_current_context().info_name} {name} -n {own}`",
            err=True,
        )
    return found[0]

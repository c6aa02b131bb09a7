"""`conveyor set`: show and change the settings of running routers and sidecars."""

from __future__ import annotations

from collections.abc import AsyncIterator, Iterable, Mapping, Sequence
from contextlib import asynccontextmanager
from typing import Any

import click

from conveyor_cli.arguments.durations import DurationParam
from conveyor_cli.arguments.qualified_names import resolve_name
from conveyor_cli.context import CommandContext, connected_command
from conveyor_cli.display.lines import Text
from conveyor_cli.display.output import print_data, print_lines, table
from conveyor_cli.errors import CommandFailed, ExitCode, failure_of
from conveyor_grpc.channel import LeaderChannel
from conveyor_grpc.clients import RouterAdminClient, SettingsClient
from conveyor_grpc.errors import ControlError, NotFoundError
from conveyor_grpc.wire import settings_pb2 as wire
from conveyor_operations.identity import sidecar_channel
from conveyor_raft.cli.lazy_group import examples
from conveyor_registry.model import format_duration, nearest

KINDS = ("router", "sidecar")

Found = dict[str, Sequence[wire.Setting] | ControlError]
"""The settings of each process, or the error that it returned."""


@click.command(
    epilog=examples(
        "conveyor set router/2                               show the changeable settings",
        "conveyor set router/2 log.level=debug --for 10m     change one temporarily",
        "conveyor set --all-routers log.level=debug          change one until the next restart",
        "conveyor set sidecar/pod-a data_plane.retained_bytes_max=64MiB",
        "conveyor set router/2 log.level=                    remove the override",
    ),
)
@click.argument("words", metavar="[router/N|sidecar/NAME]... [KEY=VALUE]...", nargs=-1)
@click.option("--all-routers", is_flag=True, help="Select every router in the cluster.")
@click.option(
    "--for", "for_s", type=DurationParam(), help="Revert the changes after this duration."
)
@connected_command
def set(  # noqa: A001 - named after the command
    context: CommandContext, *, words: Sequence[str], all_routers: bool, for_s: float | None
) -> None:
    """Show or change the settings of running routers and sidecars.

    A value set here overrides the settings file and the environment until the process exits. For a
    permanent change, edit the settings file, which the process also reloads while it runs. Without
    KEY=VALUE, the command lists the changeable settings with their values and origins. It connects
    to sidecars directly, so their addresses must be reachable from this machine.
    """
    processes = [_process(word) for word in words if "=" not in word]
    values = _values(word for word in words if "=" in word)
    if not processes and not all_routers:
        raise click.UsageError("name a process: router/N, sidecar/NAME or --all-routers")
    if for_s is not None and not values:
        raise click.UsageError("--for needs something to set: KEY=VALUE")

    async def work(cluster: _Cluster) -> Found:
        routers = (
            await _routers(cluster.routers) if all_routers or _any(processes, "router") else {}
        )
        wanted = dict.fromkeys([("router", name) for name in routers] if all_routers else ())
        found: Found = {}
        for kind, name in wanted | dict.fromkeys(processes):
            try:
                async with _reached(cluster, routers, kind, name) as settings:
                    asked = settings.change(values, for_s) if values else settings.list()
                    found[f"{kind}/{name}"] = await asked
            except ControlError as error:
                found[f"{kind}/{name}"] = error
        return found

    _show(context, context.run_with(_Cluster, work), values)


class _Cluster:
    """The channel to the routers, and a client that uses it."""

    def __init__(self, channel: LeaderChannel, *, timeout_s: float) -> None:
        self.channel = channel
        self.timeout_s = timeout_s
        self.routers = RouterAdminClient(channel, timeout_s=timeout_s)


def _values(words: Iterable[str]) -> dict[str, str]:
    values: dict[str, str] = {}
    for word in words:
        key, _, value = word.partition("=")
        if not key or key in values:
            problem = "is given twice" if key else "has no KEY"
            raise click.UsageError(f"{key or word!r} {problem}")
        values[key] = value
    return values


def _process(word: str) -> tuple[str, str]:
    kind, _, name = word.partition("/")
    if kind not in KINDS or not name:
        close = nearest(kind, KINDS)
        meant = f"; did you mean {close}/{name or 'NAME'}?" if close else ""
        meant = f"; write {word}=VALUE to change it" if "." in word else meant
        raise click.UsageError(
            f"{word!r} is neither a process (router/N, sidecar/NAME) nor KEY=VALUE{meant}"
        )
    return kind, name


def _any(processes: Sequence[tuple[str, str]], kind: str) -> bool:
    return any(one == kind for one, _ in processes)


async def _routers(client: RouterAdminClient) -> Mapping[str, str]:
    """Return the address of each router by its node ID."""
    members = (await client.cluster_status(brief=True)).members
    return {str(one.node_id): one.client_address for one in members}


@asynccontextmanager
async def _reached(
    cluster: _Cluster, routers: Mapping[str, str], kind: str, name: str
) -> AsyncIterator[SettingsClient]:
    """Provide a settings client for one router or sidecar.

    Raises:
        NotFoundError: No such process exists.
    """
    if kind == "router":
        if name not in routers:
            raise NotFoundError(
                f"router {name!r} does not exist; the routers are {', '.join(sorted(routers))}"
            )
        yield SettingsClient(cluster.channel, routers[name], timeout_s=cluster.timeout_s)
        return
    namespace, name = await resolve_name(cluster.routers, "sidecars", name, "")
    endpoint = (await cluster.routers.get("Sidecar", name, namespace=namespace)).sidecar.endpoint
    async with sidecar_channel(endpoint) as channel:
        yield SettingsClient(channel, timeout_s=cluster.timeout_s)


def _show(context: CommandContext, found: Found, values: Mapping[str, str]) -> None:
    """Print the current settings, then fail if any process returned an error."""
    failures = {name: one for name, one in found.items() if isinstance(one, ControlError)}
    shown = {
        name: [one for one in settings if not values or one.key in values]
        for name, settings in found.items()
        if not isinstance(settings, ControlError)
    }
    if context.output != "table":
        data = [{"process": name, "settings": [*map(_data, one)]} for name, one in shown.items()]
        print_data({"kind": "Settings", "processes": data}, context.output)
    elif shown:
        rows = [_row(name, one) for name, settings in shown.items() for one in settings]
        print_lines(table(["PROCESS", "SETTING", "VALUE", "FROM", "ALLOWED"], rows))
    if not failures:
        return
    failure = failure_of(next(iter(failures.values())))
    if len(found) == 1:
        raise failure
    told = "\n".join(f"{name}: {one.message}" for name, one in failures.items())
    done = f"; the change succeeded on {', '.join(shown)}" if shown and values else ""
    raise CommandFailed(f"{told}{done}", ExitCode(failure.exit_code), failure.next_move)


def _row(process: str, setting: wire.Setting) -> tuple[str | Text, ...]:
    source = setting.source or "default"
    if setting.HasField("left"):
        left = format_duration(max(1, round(setting.left.ToMilliseconds() / 1000)) * 1000)
        source += f", for another {left}"
    return process, setting.key, setting.value, source, setting.allowed


def _data(setting: wire.Setting) -> dict[str, Any]:
    left_s = setting.left.ToMilliseconds() / 1000 if setting.HasField("left") else None
    return {
        "key": setting.key,
        "value": setting.value,
        "source": setting.source or None,
        "put_back_in_seconds": left_s,
        "allowed": setting.allowed,
        "description": setting.description,
    }

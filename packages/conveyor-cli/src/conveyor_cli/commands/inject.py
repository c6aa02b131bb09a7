"""`conveyor inject`: add sidecars to Kubernetes manifests."""

import sys
from collections.abc import Iterator, Sequence
from importlib.metadata import version
from pathlib import Path
from typing import Any

import click

from conveyor_cli.commands.apply import files_option
from conveyor_cli.errors import CommandFailed, shown
from conveyor_cli.inject import pods as injection
from conveyor_cli.inject.kubernetes_text import YamlTextError, rewritten
from conveyor_cli.inject.sidecar_container import SECRET_VOLUME, SidecarContainer
from conveyor_config import ConfigError
from conveyor_config.errors import FileUnreadable
from conveyor_config.manifest import STDIN, files_at
from conveyor_raft.cli.lazy_group import examples
from conveyor_registry.model import is_name
from conveyor_registry.model.names import NAME_LENGTH_MAX

ROUTERS = "conveyor-router.conveyor:50051"


def _variables(
    ctx: click.Context, parameter: click.Parameter, given: Sequence[str]
) -> dict[str, str]:
    for one in given:
        if not one.partition("=")[1] or not one.partition("=")[0].isidentifier():
            raise click.BadParameter(f"{one!r} is not NAME=VALUE")
    return {name: value for name, _, value in (one.partition("=") for one in given)}


def _secrets(ctx: click.Context, parameter: click.Parameter, given: Sequence[str]) -> Sequence[str]:
    for one in given:
        if not is_name(one) or len(SECRET_VOLUME + one) > NAME_LENGTH_MAX:
            raise click.BadParameter(
                f"cannot mount {one!r}: use at most {NAME_LENGTH_MAX - len(SECRET_VOLUME)} "
                "lower-case letters, digits and '-'"
            )
    return tuple(dict.fromkeys(given))


@click.command(
    epilog=examples(
        "conveyor inject -f deployment.yaml | kubectl apply -f -",
        "kubectl get deployment orders -o yaml | conveyor inject -f - | kubectl apply -f -",
        "helm template orders ./chart | conveyor inject -f - --routers conveyor-router.etl:50051",
        "conveyor inject -f deployment.yaml --env DISCOVERY_START_PORT=8080",
        "conveyor inject -f deployment.yaml --secret pg",
        "conveyor inject -f deployment.yaml --remove",
    ),
)
@files_option
@click.option("--remove", "removing", is_flag=True, help="Remove the sidecar instead of adding it.")
@click.option(
    "--routers",
    default=ROUTERS,
    show_default=True,
    metavar="HOST:PORT[,…]",
    help="The address at which pods reach the routers, as SERVICE.NAMESPACE:PORT.",
)
@click.option(
    "--image",
    default=f"conveyor-sidecar:{version('conveyor-cli')}",
    show_default=True,
    envvar="CONVEYOR_SIDECAR_IMAGE",
    show_envvar=True,
    help="The sidecar's image.",
)
@click.option(
    "--env",
    "variables",
    multiple=True,
    metavar="NAME=VALUE",
    callback=_variables,
    help="Set an environment variable of the sidecar; see `conveyor-sidecar --help`. Repeatable.",
)
@click.option(
    "--data-volume",
    default="",
    metavar="NAME",
    help=(
        "A volume of the pod, or a volume claim of its StatefulSet, for the sidecar's data. "
        "Without it, dead letters are lost when the pod is deleted."
    ),
)
@click.option(
    "--secret",
    "secrets",
    multiple=True,
    metavar="NAME",
    callback=_secrets,
    help="Mount a Secret, so that manifests can refer to it as ${file:NAME/KEY}. Repeatable.",
)
@click.option(
    "--insecure",
    is_flag=True,
    help=(
        "Connect to the routers in plaintext. Otherwise, the pod's namespace needs the ConfigMap "
        "conveyor-ca, with the routers' CA certificate as ca.crt."
    ),
)
@click.option(
    "--port",
    help="The sidecar's data port.",
    default=9091,
    show_default=True,
    type=click.IntRange(1, 65_535),
)
@click.option(
    "--metrics-port",
    help="The sidecar's metrics port.",
    default=9101,
    show_default=True,
    type=click.IntRange(1, 65_535),
)
@click.option(
    "--health-port",
    help="The port for the readiness probe.",
    default=9102,
    show_default=True,
    type=click.IntRange(1, 65_535),
)
def inject(
    *,
    paths: Sequence[str],
    removing: bool,
    routers: str,
    image: str,
    variables: dict[str, str],
    data_volume: str,
    secrets: Sequence[str],
    insecure: bool,
    port: int,
    metrics_port: int,
    health_port: int,
) -> None:
    """Add a sidecar to the pods in Kubernetes manifests, or remove it.

    Edits Deployments, StatefulSets, DaemonSets, Jobs, CronJobs, Pods and Lists of them, and writes
    all input to standard output. Other objects pass through unchanged, and no cluster is contacted.
    You can run the command again on its output, for example to update the sidecar's image.

    The sidecar discovers the pod's gRPC services on ports 50051 to 50060. It needs Kubernetes 1.29
    or later.
    """
    sidecar = SidecarContainer(
        image, routers, port, metrics_port, health_port, variables, data_volume, insecure, secrets
    )
    outcomes: list[injection.InjectionResult] = []

    def change(document: Any) -> bool:
        found = [
            injection.remove(one) if removing else injection.inject(one, sidecar)
            for one in injection.workloads(document)
        ]
        outcomes.extend(found)
        return any(one.word in ("injected", "removed") for one in found)

    texts = []
    try:
        for name, text in _read(paths):
            texts.append(rewritten(text, name, change))
    except (ConfigError, YamlTextError, injection.PodError) as error:
        raise CommandFailed(str(error)) from None
    if not outcomes:
        raise CommandFailed(
            f"no workload found in {', '.join(paths)}", next_move=f"give a {_kinds()}"
        )
    click.echo(_joined(texts), nl=False)
    for one in outcomes:
        click.echo(
            shown(f"{one.name} {one.word}" + (f" ({one.hint})" if one.hint else "")), err=True
        )
    if "/" not in image and not removing:
        click.echo(
            f"note: the image {shown(image)} names no registry, so nodes that lack it pull an "
            "unrelated image of that name from Docker Hub; set --image or CONVEYOR_SIDECAR_IMAGE",
            err=True,
        )


def _kinds() -> str:
    *kinds, last = injection.POD_AT
    return f"{', '.join(kinds)} or {last}"


def _read(paths: Sequence[str]) -> Iterator[tuple[str, str]]:
    for path in paths:
        if path == STDIN:
            yield "<stdin>", sys.stdin.buffer.read().decode()
            continue
        for file in files_at(Path(path)):
            try:
                yield str(file), file.read_text("utf-8")
            except OSError as error:
                raise FileUnreadable(str(file), error.strerror or str(error)) from None


def _joined(texts: Sequence[str]) -> str:
    """Concatenate several files into one multi-document YAML stream."""
    whole = texts[0]
    for text in texts[1:]:
        whole += "" if whole.endswith("\n") else "\n"
        whole += text if text.startswith("---") else f"---\n{text}"
    return whole

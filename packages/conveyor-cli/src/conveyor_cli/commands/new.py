"""`conveyor new`: create an example project."""

from importlib.resources import files
from importlib.resources.abc import Traversable
from pathlib import Path
from string import Template

import click

from conveyor_cli.errors import CommandFailed
from conveyor_raft.cli.lazy_group import examples
from conveyor_registry.model import is_name

TEMPLATES = files("conveyor_cli") / "templates"
TEMPLATE_NAMES = ("python", "csv-to-sqlite", "api-to-duckdb", "kafka-to-postgres")
"""The first is the default, on which the tutorial and users' scripts rely."""


@click.command(
    epilog=examples(
        "conveyor new shop",
        "conveyor new shop --template csv-to-sqlite && conveyor dev shop",
    )
)
@click.argument("name")
@click.option(
    "-t",
    "--template",
    type=click.Choice(TEMPLATE_NAMES),
    metavar="TEMPLATE",
    default=TEMPLATE_NAMES[0],
    show_default=True,
    help="The kind of project; see the list above.",
)
def new(*, name: str, template: str) -> None:
    """Create an example project, with Python services or with connectors.

    NAME is both the new directory and the pipeline's name. Existing files are never changed.

    \b
    Templates:
      python             Python services and their test, from a CSV file to SQLite
      csv-to-sqlite      no code: load a directory of CSV files into SQLite
      api-to-duckdb      no code: poll a paged JSON API into DuckDB
      kafka-to-postgres  no code: copy a Kafka topic into PostgreSQL
    """  # noqa: D301 - click's marker for a paragraph that is not rewrapped
    if not is_name(name):
        raise CommandFailed(
            f"{name!r} is not a valid pipeline name",
            next_move=(
                "use up to 63 lower-case letters, digits and hyphens, as in `conveyor new my-shop`"
            ),
        )
    directory = Path(name)
    try:
        directory.mkdir()
    except FileExistsError:
        raise CommandFailed(
            f"{name} already exists; nothing was changed", next_move="choose another name"
        ) from None
    except OSError as error:
        raise CommandFailed(f"cannot create directory {name}: {error.strerror}") from None
    _copy(TEMPLATES / template, directory, name)
    if template in ("api-to-duckdb", "kafka-to-postgres"):
        click.echo(f"\nIt needs a server; see {directory / 'README.md'}.", nl=False)
    click.echo(f"\nRun it: conveyor dev {name}")


def _copy(templates: Traversable, directory: Path, name: str) -> None:
    for template in sorted(templates.iterdir(), key=lambda one: one.name):
        written = directory / template.name.removesuffix(".txt")
        if template.is_dir():
            written.mkdir()
            _copy(template, written, name)
            continue
        # `safe_substitute` leaves the secret references of a manifest unchanged.
        text = Template(template.read_text("utf-8")).safe_substitute(name=name)
        written.write_text(text, "utf-8")
        click.echo(f"{written}")

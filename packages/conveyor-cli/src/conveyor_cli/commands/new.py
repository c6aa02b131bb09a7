"""`conveyor new`: create an example project."""

from importlib.resources import files
from pathlib import Path
from string import Template

import click

from conveyor_cli.errors import CommandFailed
from conveyor_raft.cli.lazy_group import examples
from conveyor_registry.model import is_name

TEMPLATES = files("conveyor_cli") / "new_project"


@click.command(epilog=examples("conveyor new shop", "conveyor new shop && conveyor dev shop"))
@click.argument("name")
def new(*, name: str) -> None:
    """Create an example project with services, a manifest and a test.

    The example reads a CSV file, transforms each row and writes to SQLite. NAME is both the new
    directory and the pipeline's name. Existing files are never changed.
    """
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
    for template in sorted(TEMPLATES.iterdir(), key=lambda one: one.name):
        written = directory / template.name.removesuffix(".txt")
        written.write_text(Template(template.read_text("utf-8")).substitute(name=name), "utf-8")
        click.echo(f"{written}")
    click.echo(f"\nRun it: conveyor dev {name}")

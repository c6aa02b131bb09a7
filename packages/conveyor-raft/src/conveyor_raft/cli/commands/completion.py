"""`conveyor-raft completion`: shell completion for commands and options."""

from __future__ import annotations

import click
from click.shell_completion import get_completion_class

from conveyor_raft.cli.lazy_group import examples


@click.command(
    epilog=examples(
        "conveyor-raft completion bash > ~/.local/share/bash-completion/completions/conveyor-raft",
        'conveyor-raft completion zsh > "${fpath[1]}/_conveyor-raft"',
        "conveyor-raft completion fish > ~/.config/fish/completions/conveyor-raft.fish",
    ),
)
@click.argument("shell", type=click.Choice(["bash", "zsh", "fish"]))
@click.pass_context
def completion(ctx: click.Context, shell: str) -> None:
    """Print the completion script for a shell."""
    made = get_completion_class(shell)
    if made is None:
        raise click.UsageError(f"completion is not available for {shell}")
    root = ctx.find_root().command
    click.echo(made(root, {}, "conveyor-raft", "_CONVEYOR_RAFT_COMPLETE").source())

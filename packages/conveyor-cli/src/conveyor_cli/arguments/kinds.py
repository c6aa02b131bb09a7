"""Resource kinds as command arguments: singular or plural, and case-insensitive."""

from collections.abc import Iterable
from typing import TYPE_CHECKING, Any

import click
from click.shell_completion import CompletionItem

from conveyor_registry.model import nearest

if TYPE_CHECKING:
    Parameter = click.ParamType[str]
else:
    Parameter = click.ParamType


class KindParam(Parameter):
    """A choice among resource kinds, which are given and completed in the plural."""

    name = "kind"

    def __init__(self, kinds: Iterable[str]) -> None:
        self.kinds = tuple(kinds)

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> str:
        """Return the plural, or raise a usage error that suggests the closest kind."""
        word = str(value).lower()
        for kind in self.kinds:
            if word in (kind, kind.removesuffix("s")):
                return kind
        close = nearest(word, self.kinds)
        meant = f"; did you mean {close}?" if close else ""
        message = f"{value!r} is not one of: {', '.join(self.kinds)}{meant}"
        raise click.BadParameter(message, ctx=ctx, param=param)

    def shell_complete(
        self, ctx: click.Context, param: click.Parameter, incomplete: str
    ) -> list[CompletionItem]:
        """Return the kinds that start with the typed prefix."""
        return [CompletionItem(kind) for kind in self.kinds if kind.startswith(incomplete)]

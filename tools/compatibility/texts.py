"""Read exit codes, events, variables and metrics from the source.

Scripts and alerts match these names. Nothing is imported, so any checkout can be read.
"""

from __future__ import annotations

import ast
import re
from collections.abc import Iterator
from pathlib import Path

EVENT = re.compile(r"E\d{4}")
METRIC = re.compile(r"raft(\.[a-z_]+)+")
VARIABLE = re.compile(r"[A-Z][A-Z0-9]*(_[A-Z0-9]+)*")
CONSTANT = re.compile(r'^(\w+) = "(\w+)"$', re.MULTILINE)
OF_INTEREST = re.compile(
    r'environ\b|counters\[|add_argument|exit_code =|EXIT_|\bExitCode\b|"E\d{4}"|"raft\.'
)
"""Matches the modules that are worth parsing."""
OF_OTHERS = ("OTEL_", "GRPC_VERBOSITY", "GRPC_ENABLE_FORK_SUPPORT")


class Package:
    """The source of one package."""

    def __init__(self, source: Path) -> None:
        self.name = source.name
        self._packages = source.parents[2]
        texts = {
            ".".join(path.relative_to(source.parent).with_suffix("").parts): path.read_text()
            for path in sorted(source.rglob("*.py"))
            if not path.name.endswith(("_pb2.py", "_pb2_grpc.py"))
        }
        trees = {
            module: ast.parse(text) for module, text in texts.items() if OF_INTEREST.search(text)
        }
        self._nodes = [(module, node) for module, tree in trees.items() for node in ast.walk(tree)]
        self._constants = dict(found for text in texts.values() for found in CONSTANT.findall(text))

    def exit_codes(self) -> Iterator[str]:
        """Yield the exit codes with their names in the source."""
        nodes = [node for _, node in self._nodes]
        for node in [*nodes, *self._foreign(nodes, "ExitCode")]:
            if not isinstance(node, ast.Module | ast.ClassDef):
                continue
            for name, value in _numbers(node.body):
                if name.startswith("EXIT_") or getattr(node, "name", "") == "ExitCode":
                    yield f"{self.name} {name} {value}"
                elif name == "exit_code":
                    yield f"{self.name} {getattr(node, 'name', '')} {value}"

    def _foreign(self, nodes: list[ast.AST], name: str) -> Iterator[ast.AST]:
        """Yield a class that is imported from another of our packages."""
        modules = {
            str(node.module)
            for node in nodes
            if isinstance(node, ast.ImportFrom) and name in {alias.name for alias in node.names}
        }
        for module in sorted(modules):
            package = module.partition(".")[0]
            if package != self.name:
                path = self._packages / package.replace("_", "-") / "src" / module.replace(".", "/")
                tree = ast.parse(path.with_suffix(".py").read_text())
                yield from (one for one in tree.body if getattr(one, "name", "") == name)

    def events(self) -> Iterator[str]:
        """Yield the codes of events with their names."""
        for _, node in self._nodes:
            match node:
                case ast.Assign(
                    targets=[ast.Name(id=name)],
                    value=ast.Tuple(elts=[ast.Constant(value=str(code)), *_]),
                ) if EVENT.fullmatch(code):
                    yield f"{code} {name.lower()}"

    def metrics(self) -> Iterator[str]:
        """Yield the names of OpenTelemetry metrics."""
        for _, node in self._nodes:
            if isinstance(node, ast.Dict):
                yield from (name for key in node.keys if METRIC.fullmatch(name := _text(key)))

    def statistics(self) -> Iterator[str]:
        """Yield the names of the counters."""
        for _, node in self._nodes:
            match node:
                case ast.Subscript(value=owner, slice=ast.Constant(value=str(name))) if _name(
                    owner
                ).endswith("counters"):
                    yield name

    def variables(self) -> Iterator[str]:
        """Yield the environment variables that are read by name."""
        for _, node in self._nodes:
            match node:
                case ast.Subscript(value=owner, slice=key):
                    pass
                case ast.Call(func=ast.Attribute(value=owner), args=[key, *_]):
                    pass
                case _:
                    continue
            name = _text(key) or self._constants.get(_name(key), "")
            if name.startswith(OF_OTHERS):
                continue
            if _name(owner) == "environ" and VARIABLE.fullmatch(name):
                yield f"{self.name} {name}"

    def flags(self) -> Iterator[str]:
        """Yield the flags of modules that are run with `python -m`."""
        for module, node in self._nodes:
            if isinstance(node, ast.Call) and _name(node.func) == "add_argument":
                program = module.removesuffix(".__main__")
                yield from (f"{program} {_text(name)}" for name in node.args)


def _numbers(body: list[ast.stmt]) -> Iterator[tuple[str, int]]:
    for node in body:
        match node:
            case ast.Assign(targets=[ast.Name(id=name)], value=ast.Constant(value=int(value))):
                yield name, value


def _name(node: ast.expr) -> str:
    """Return the last part of `name` or `owner.name`."""
    return node.attr if isinstance(node, ast.Attribute) else getattr(node, "id", "")


def _text(node: ast.expr | None) -> str:
    return node.value if isinstance(node, ast.Constant) and isinstance(node.value, str) else ""

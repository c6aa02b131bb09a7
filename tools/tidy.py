"""Check the project's rules that no other tool checks (see "Rules" in ARCHITECTURE.md).

- A function has at most 60 lines, and every module has a docstring.
- `__init__.py` contains only a docstring, imports and assignments.
- No module has a catch-all name such as `utils`.
- Every queue is bounded, and every task has an owner.
- An `except*` block raises nothing new, because Python before 3.11.4 wraps that in a group.
- Prose uses the terms of the glossary in CONTRIBUTING.md (see `phrases.py`).

`tools/tidy.toml` lists exemptions with their reasons; an unused exemption is an error. A module of
more than 400 lines gets a hint to check that it still has one job.

    python tools/tidy.py        print each violation, and exit with 1 if there is any
"""

from __future__ import annotations

import ast
import sys
import tomllib
from collections.abc import Iterator
from pathlib import Path

import phrases

ROOT = Path(__file__).resolve().parent.parent
LONG_MODULE_LINES = 400
FUNCTION_LINES_MAX = 60
DRAWERS = {"utils", "util", "common", "helpers", "helper", "misc", "manager", "handler", "handlers"}
# In the SDK, a handler is a defined term: the user's decorated function.
SDK_HANDLERS = ROOT / "packages/conveyor-sdk/src/conveyor_sdk/handlers"
GENERATED = ("_pb2.py", "_pb2_grpc.py")
INIT_NODES = (ast.Import, ast.ImportFrom, ast.Assign, ast.AnnAssign, ast.Expr)


def sources() -> list[Path]:
    """Return the modules of the packages and their test harnesses, except generated ones."""
    paths = [*ROOT.glob("packages/*/src/**/*.py"), *ROOT.glob("packages/*/harness/**/*.py")]
    return sorted(path for path in paths if not path.name.endswith(GENERATED))


def function_lines(node: ast.FunctionDef | ast.AsyncFunctionDef) -> int:
    """Return the length of a function without its docstring."""
    body = node.body
    docstring = 0
    if isinstance(body[0], ast.Expr) and isinstance(body[0].value, ast.Constant):
        docstring = (body[0].end_lineno or 0) - body[0].lineno + 1
    return (node.end_lineno or node.lineno) - node.lineno + 1 - docstring


def is_call(node: ast.AST, owner: str, name: str) -> bool:
    """Tell whether `node` is the call `owner.name(...)`."""
    return (
        isinstance(node, ast.Call)
        and isinstance(node.func, ast.Attribute)
        and node.func.attr == name
        and isinstance(node.func.value, ast.Name)
        and node.func.value.id == owner
    )


def check_module(path: Path) -> Iterator[tuple[str, str]]:
    """Yield (rule, message) for each thing in one module that is against a rule."""
    text = path.read_text()
    tree = ast.parse(text)
    if not ast.get_docstring(tree):
        yield "docstring", "the module has no docstring"
    if path.stem in DRAWERS or (path.parent.name in DRAWERS and path.parent != SDK_HANDLERS):
        yield "drawer", f"{path.stem!r} is a catch-all name; name the module for its job"
    if path.name == "__init__.py":
        for node in tree.body:
            if not isinstance(node, INIT_NODES):
                yield (
                    "init",
                    f"line {node.lineno}: only a docstring, imports and __all__ belong here",
                )
    for node in ast.walk(tree):
        if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef):
            length = function_lines(node)
            if length > FUNCTION_LINES_MAX:
                yield "function-lines", f"{node.name}: {length} lines, at most {FUNCTION_LINES_MAX}"
        if is_call(node, "asyncio", "Queue") and not (node.args or node.keywords):
            yield "unbounded", f"line {node.lineno}: asyncio.Queue() without a size"
        if isinstance(node, ast.Expr) and is_call(node.value, "asyncio", "create_task"):
            yield "orphan-task", f"line {node.lineno}: this task has no owner; use a TaskGroup"
        if isinstance(node, ast.TryStar):
            for raised in (inner for each in node.handlers for inner in ast.walk(each)):
                if isinstance(raised, ast.Raise) and raised.exc is not None:
                    yield "raise-in-except-star", f"line {raised.lineno}: raise it after the try"


def main() -> int:
    """Check the tree against the exemptions; return the exit code."""
    exemptions = tomllib.loads((ROOT / "tools" / "tidy.toml").read_text())["exempt"]
    allowed = {(entry["path"], entry["rule"]) for entry in exemptions}
    used: set[tuple[str, str]] = set()
    failures = 0
    for path in sources():
        relative = str(path.relative_to(ROOT / "packages"))
        lines = path.read_text().count("\n")
        if lines > LONG_MODULE_LINES:
            print(f"hint: packages/{relative} has {lines} lines; does it have one job?")
        for rule, message in check_module(path):
            if (relative, rule) in allowed:
                used.add((relative, rule))
                continue
            failures += 1
            print(f"packages/{relative}: [{rule}] {message}", file=sys.stderr)
    for relative, rule in sorted(allowed - used):
        failures += 1
        print(
            f"tools/tidy.toml: {relative} no longer needs {rule!r}: remove the line",
            file=sys.stderr,
        )
    for message in phrases.check_tree(ROOT):
        failures += 1
        print(message, file=sys.stderr)
    return 1 if failures else 0


if __name__ == "__main__":
    sys.exit(main())

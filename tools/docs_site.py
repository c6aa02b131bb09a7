"""Collect the documentation into build/docs/, where Zensical builds the site from it.

Pages link to each other and to source files by relative paths, so that they can be read in the
repository. This script copies docs/ and the Markdown files outside it into one tree and adjusts
those links. A link to a source file points to `SOURCE_URL` if that variable is set, and otherwise
becomes plain text. A link to a file that does not exist is an error.
"""

from __future__ import annotations

import os
import posixpath
import re
import shutil
import sys
from collections.abc import Mapping
from pathlib import Path

ROOT = Path(__file__).resolve().parents[1]
OUTPUT = ROOT / "build" / "docs"
FENCE = re.compile(r"(^```.*?^```$)", re.DOTALL | re.MULTILINE)
LINK = re.compile(r"\[((?:[^\[\]]|\[[^\[\]]*\])*)\]\((?!\w+:|#)([^)\s]+)\)")
DEFINITION = re.compile(r"^\[([^\]]+)\]: (?!\w+:)(\S+)\n", re.MULTILINE)


def site_paths() -> dict[str, str]:
    """Map the repository path of each published file to its path in the site."""
    paths = {
        f"docs/{relative}": relative
        for file in sorted((ROOT / "docs").rglob("*"))
        if file.is_file() and (relative := file.relative_to(ROOT / "docs").as_posix())
    }
    paths["docs/README.md"] = "index.md"
    paths["ARCHITECTURE.md"] = "internals/architecture.md"
    paths["CONTRIBUTING.md"] = "internals/contributing.md"
    for pattern, directory in (
        ("packages/*/README.md", "packages"),
        ("packages/*/CHANGELOG.md", "changelogs"),
        ("examples/*/README.md", "examples"),
    ):
        for file in sorted(ROOT.glob(pattern)):
            paths[file.relative_to(ROOT).as_posix()] = f"{directory}/{file.parent.name}.md"
    return paths


def relink(text: str, page: str, paths: Mapping[str, str], source_url: str) -> str:
    """Return the text of `page` with links that work in the site.

    Raises:
        FileNotFoundError: A link names a file that does not exist.
    """

    def link(found: re.Match[str]) -> str:
        label, (path, mark, fragment) = found[1], found[2].partition("#")
        target = posixpath.normpath(posixpath.join(posixpath.dirname(page), path))
        if target in paths:
            relative = posixpath.relpath(paths[target], posixpath.dirname(paths[page]) or ".")
            return f"[{label}]({relative}{mark}{fragment})"
        if not (ROOT / target).exists():
            raise FileNotFoundError(f"{page} links to {target}, which does not exist")
        return f"[{label}]({source_url}/{target}{mark}{fragment})" if source_url else label

    definitions = DEFINITION.findall(text)
    # `split` alternates between prose and code blocks.
    parts = FENCE.split(DEFINITION.sub("", text))
    for index in range(0, len(parts), 2):
        for label, target in definitions:
            reference = re.compile(rf"{re.escape(f'[{label}]')}(?!\()")
            parts[index] = reference.sub(f"[{label}]({target})", parts[index])
        parts[index] = LINK.sub(link, parts[index])
    return "".join(parts)


def main() -> int:
    """Write the tree, and return the exit code."""
    shutil.rmtree(OUTPUT, ignore_errors=True)
    paths, source_url = site_paths(), os.environ.get("SOURCE_URL", "").rstrip("/")
    status = 0
    for source, destination in paths.items():
        content = (ROOT / source).read_bytes()
        if source.endswith(".md"):
            try:
                content = relink(content.decode(), source, paths, source_url).encode()
            except FileNotFoundError as error:
                print(error, file=sys.stderr)
                status = 1
        (OUTPUT / destination).parent.mkdir(parents=True, exist_ok=True)
        (OUTPUT / destination).write_bytes(content)
    return status


if __name__ == "__main__":
    sys.exit(main())

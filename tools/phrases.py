"""Find phrases that the glossary in CONTRIBUTING.md replaces with a standard term.

Only phrases that are wrong in every context are listed. Words such as "note" and "behind" also have
correct uses, so they are left to review.
"""

from __future__ import annotations

import re
import subprocess
from collections.abc import Iterator
from pathlib import Path

REPLACEMENTS = {
    "custody": "retained until acknowledged",
    "under way": "in flight, in progress",
    "un-ended": "unacknowledged",
    "(?:records?|they) (?:comes?|came) (?:again|twice)": "is redelivered, is duplicated",
    "(?:tried|tries) again": "retried, retries",
    "(?:given|gives|giving) out": "emitted, assigned",
    "(?:is|are|was|were) away": "is unavailable",
    "processor time": "CPU time",
    "quicker|quickest": "faster, fastest",
    "patience": "timeout",
    "in the clear": "in plaintext",
    "he|him|his|himself": "the caller, the client",
    "somebody|anybody|everybody|whoever": "the name of the component",
    "mend|mends|mended": "fix",
    "anew": "again, from scratch",
    "(?:stands?|stood) still": "is stalled, is frozen",
    "folders?": "directory",
    "planted (?:bug|fault)s?": "mutant",
    "rules kept": "invariants",
    "good to know": "a heading that names the subject",
}
"""Regular expressions, and what to write instead."""

SUFFIXES = {".css", ".html", ".js", ".md", ".proto", ".py", ".pyi", ".pyx", ".sh", ".yaml", ".yml"}
SKIPPED = re.compile(r"^released/[0-9a-f]+/|/vendor/|_pb2|^tools/(tests/test_)?phrases\.py$")
GLOSSARY = re.compile(r"^### Glossary$.*?(?=^#)", re.DOTALL | re.MULTILINE)
PYTHON_PROSE = re.compile(
    r'''(""".*?"""|\#[^\n]*|"(?:\\.|[^"\\\n])*"|'(?:\\.|[^'\\\n])*')''', re.DOTALL
)
CODE_SPAN = re.compile(r"`[\w.=()-]+`")
# The label of an entry under `Args:` is an identifier, and released ones cannot be renamed.
ARGUMENT_LABEL = re.compile(r"^ {8,}\w+:", re.MULTILINE)
# A phrase must stand between spaces or punctuation, so that identifiers such as `folder.name`,
# `patience=` and `in_custody` do not match.
PATTERN = re.compile(
    r"(?<![^\s\"'(*])(?:"
    + "|".join("(" + phrase.replace(" ", r"[\s#/]+") + ")" for phrase in REPLACEMENTS)
    + r")(?=[.,;:!?*)]*(?:\s|$|[\"']))",
    re.IGNORECASE,
)


def find(text: str) -> Iterator[tuple[int, str]]:
    """Yield the line number and a message for each listed phrase in prose."""
    text = GLOSSARY.sub(lambda found: "\n" * found[0].count("\n"), text)
    text = ARGUMENT_LABEL.sub("", CODE_SPAN.sub("", text))
    advice = list(REPLACEMENTS.values())
    for found in PATTERN.finditer(text):
        phrase, line = " ".join(found[0].split()), text.count("\n", 0, found.start()) + 1
        yield line, f"instead of {phrase!r}, write: {advice[(found.lastindex or 1) - 1]}"


def check_tree(root: Path) -> Iterator[str]:
    """Yield a message for each listed phrase in the files that Git tracks or would track."""
    command = ["git", "ls-files", "-z", "--cached", "--others", "--exclude-standard"]
    for name in subprocess.check_output(command, cwd=root, text=True).split("\0"):
        path = root / name
        if path.suffix in SUFFIXES and not SKIPPED.search(name) and path.is_file():
            text = path.read_text()
            for line, message in find(prose_of_python(text) if ".py" in path.suffix else text):
                yield f"{name}:{line}: [phrase] {message}"


def prose_of_python(source: str) -> str:
    """Return the comments and multi-word strings of a module, each on its original line."""
    parts = PYTHON_PROSE.split(source)
    return "".join(
        re.sub(r"\{[^{}\n]*\}", "", part) + " "
        # A bytes literal is data, such as the seed of a key.
        if index % 2 and " " in part and not parts[index - 1].endswith("b")
        else "\n" * part.count("\n")
        for index, part in enumerate(parts)
    )

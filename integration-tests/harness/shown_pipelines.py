"""The pipelines in the manual and the examples, as Kubernetes objects."""

from __future__ import annotations

import re
from pathlib import Path

from conveyor_kubernetes.resource_definition import API_VERSION

ROOT = Path(__file__).resolve().parents[2]
SHORTENED = """apiVersion: conveyor/v1
kind: Pipeline
metadata: {name: shortened}
spec:
  stages: [{id: first, source: first}, %s, {id: last, sink: last}]
"""
"""A manifest that wraps a transform stage shown inline in a sentence."""


def shown_pipelines() -> list[str]:
    """Return the text of each, with another `apiVersion` and nothing else changed."""
    texts = [path.read_text() for path in sorted(ROOT.glob("examples/*/*.yaml"))]
    for pattern in ("README.md", "docs/*.md", "packages/*/README.md"):
        for page in map(Path.read_text, sorted(ROOT.glob(pattern))):
            texts += re.findall(r"```yaml\n(.*?)```", page, re.DOTALL)
            texts += [SHORTENED % one for one in re.findall(r"`(\{id: \S+ transform: .*?)`", page)]
    return [
        document.replace("apiVersion: conveyor/v1", f"apiVersion: {API_VERSION}")
        for text in texts
        for document in text.split("\n---\n")
        if re.search(r"^kind: Pipeline\b", document, re.MULTILINE)
    ]

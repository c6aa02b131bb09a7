"""Load manifests from YAML files and report each error with its location.

All files are read and all documents are validated before anything is reported, so the author sees
every error at once. Checks that need cluster state, such as which services exist, are left to the
router. `Manifest.place_of` maps the paths in the router's findings back to `file:line`.
"""

import os
import sys
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path

from conveyor_config.errors import FileUnreadable, Located, ManifestsRefused, YamlRefused
from conveyor_config.load import read_bounded
from conveyor_config.yaml import BYTES_MAX, DOCUMENTS_MAX, YamlDocument, read_yaml
from conveyor_registry.model import (
    AnyDocument,
    DocumentKey,
    DocumentRefused,
    Pipeline,
    Problem,
    ServiceDocument,
    check,
    check_configs,
    document_of,
)
from conveyor_registry.model.pipeline import as_written
from conveyor_registry.model.problem import Path as DataPath
from conveyor_registry.model.validate import check_stage_config

FILES_MAX = 1_000
SUFFIXES = (".yaml", ".yml", ".json")
STDIN = "-"


@dataclass(frozen=True, slots=True)
class Manifest:
    """A validated document together with the YAML that it was parsed from."""

    document: AnyDocument
    text: YamlDocument

    def place_of(self, path: DataPath = ()) -> str:
        """Return the `file:line` of a path in the document."""
        return self.text.place_of(_written(path, self.text))


@dataclass(frozen=True, slots=True)
class Manifests:
    """The loaded manifests, in input order. Their document keys are unique."""

    items: tuple[Manifest, ...]
    warnings: tuple[Located, ...] = ()

    def __iter__(self) -> Iterator[Manifest]:
        return iter(self.items)

    def __len__(self) -> int:
        return len(self.items)

    @property
    def documents(self) -> tuple[AnyDocument, ...]:
        """All documents, in input order."""
        return tuple(item.document for item in self.items)

    @property
    def pipelines(self) -> tuple[Pipeline, ...]:
        """The documents of kind Pipeline."""
        return tuple(d for d in self.documents if isinstance(d, Pipeline))

    @property
    def services(self) -> tuple[ServiceDocument, ...]:
        """The documents of kind Source, Transform, Sink or Lookup."""
        return tuple(d for d in self.documents if isinstance(d, ServiceDocument))


def load_manifests(paths: Iterable[Path | str]) -> Manifests:
    """Load and validate the manifests in files, directories and `-` (standard input).

    Directories are not searched recursively. `${NAME}` in a value is replaced with the environment
    variable of the calling process.

    Raises:
        FileUnreadable: A path is missing or unreadable, a directory contains no manifest, or there
            are too many files or documents.
        ManifestsRefused: A manifest is invalid. The error lists the problems of all files, each
            with `file:line` and its path in the document.
    """
    items: list[Manifest] = []
    problems: list[Located] = []
    for name, data in _texts(paths):
        try:
            texts = read_yaml(data, name, environment=os.environ)
        except YamlRefused as error:
            problems.append(Located(f"{name}:{error.line}:{error.column}", _as_problem(error)))
            continue
        for text in texts:
            try:
                items.append(Manifest(document_of(text.value), text))
            except DocumentRefused as error:
                problems += _located(error.problems, text)
    problems += _duplicates(items)
    services = {
        o.document.key: o.document for o in items if isinstance(o.document, ServiceDocument)
    }
    for item in items:
        found = check_configs(item.document)
        if isinstance(item.document, Pipeline):
            found += [*check(item.document), *_check_stages(item.document, services)]
        problems += _located(found, item.text)
    if any(problem.is_error for problem in problems):
        raise ManifestsRefused(problems)
    if len(items) > DOCUMENTS_MAX:
        raise FileUnreadable(
            items[-1].text.file,
            f"{len(items):,} documents in total; the limit is {DOCUMENTS_MAX:,} at a time",
        )
    return Manifests(tuple(items), tuple(problems))


def _check_stages(
    pipeline: Pipeline, services: Mapping[DocumentKey, ServiceDocument]
) -> Iterator[Problem]:
    """Check the keys that only connectors may use. A document in the cluster may name one."""
    for index, stage in enumerate(pipeline.stages):
        document = services.get(DocumentKey(stage.kind, pipeline.namespace, stage.service))
        for problem in check_stage_config(stage, index, document):
            if document is None and stage.lookup is None:
                unless = f"(ignore this if the {stage.kind} {stage.service!r} names a connector)"
                yield Problem.warning(problem.path, f"{problem.message} {unless}")
            else:
                yield problem


def _located(problems: Iterable[Problem], text: YamlDocument) -> list[Located]:
    """Attach a `file:line` to each problem of a document."""
    found: dict[tuple[str, str], Located] = {}
    for problem in problems:
        path = _written(problem.path, text)
        here = Located(text.place_of(path), problem._replace(path=path))
        found.setdefault((here.place, problem.message), here)
    return list(found.values())


def _written(path: DataPath, text: YamlDocument) -> DataPath:
    return as_written(path, text.value.get("spec")) if isinstance(text.value, dict) else path


def _as_problem(error: YamlRefused) -> Problem:
    return Problem.error((), error.reason)


def _duplicates(items: list[Manifest]) -> list[Located]:
    first: dict[DocumentKey, Manifest] = {}
    problems: list[Located] = []
    for item in items:
        key = item.document.key
        if key in first:
            message = f"{key} is already defined at {first[key].place_of()}"
            problems.append(
                Located(item.place_of(("metadata", "name")), Problem.error(("metadata",), message))
            )
        first.setdefault(key, item)
    return problems


def _texts(paths: Iterable[Path | str]) -> Iterator[tuple[str, bytes]]:
    count = 0
    for path in paths:
        if str(path) == STDIN:
            yield "<stdin>", sys.stdin.buffer.read(BYTES_MAX + 1)
            continue
        for file in files_at(Path(path)):
            count += 1
            if count > FILES_MAX:
                raise FileUnreadable(str(file), f"more than {FILES_MAX} files")
            yield str(file), read_bounded(file)


def files_at(path: Path) -> list[Path]:
    """Return the path itself if it is a file, or the manifests directly in a directory.

    Raises:
        FileUnreadable: The directory cannot be read or contains no manifest.
    """
    if not path.is_dir():
        return [path]
    try:
        found = sorted(entry for entry in path.iterdir() if entry.suffix in SUFFIXES)
    except OSError as error:
        raise FileUnreadable(str(path), error.strerror or str(error)) from None
    if not found:
        raise FileUnreadable(str(path), f"the directory contains no {', '.join(SUFFIXES)} file")
    return found

"""Read a project, and collect what a deployment of it needs on any platform."""

from __future__ import annotations

import os
import re
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path

import yaml
from packaging.utils import canonicalize_name

from conveyor_cli.connectors.dev_policy import DEFAULT, policy_file, policy_in
from conveyor_cli.deploy.project_tree import is_code, matches, paths_in
from conveyor_cli.deploy.release import CODE, POLICY
from conveyor_cli.dev.env_file import load_env, read_env
from conveyor_cli.dev.project import Project, near
from conveyor_cli.errors import CommandFailed
from conveyor_cli.generate import dependencies
from conveyor_cli.manifests import connectors_in, load_checked
from conveyor_config import Manifests
from conveyor_connectors.catalog import Catalog
from conveyor_registry.model import is_name
from conveyor_registry.model.secret_references import Reference, split

NAME_LENGTH_MAX = 20
"""Longer names do not fit in a Linux user name with its prefix."""
_TESTS = ("tests", "test", "*/tests", "test_*.py", "*/test_*.py", "*conftest.py", "build", ".*")
_PLACEHOLDER = re.compile(r"(?<!\$)\$\{(\w+)(:-[^}]*)?\}")
_OWN_VARIABLE = re.compile(
    r"CONVEYOR_(?!STATE$|PROCESSES$).*|SIDECAR_(ID|ENDPOINT)|CLUSTER_ENDPOINT|NAMESPACE|GRPC_PORT"
)


@dataclass(frozen=True, slots=True)
class Choices:
    """The options that all platforms share; see `conveyor generate systemd --help`."""

    name: str | None
    include: Sequence[str]
    conveyor: Path | None
    wheels: Sequence[Path]
    checkpoints: str | None


@dataclass(frozen=True, slots=True)
class Blueprint:
    """A project, as a deployment sees it. It contains no value from `.env`.

    Attributes:
        name: The name of the deployment.
        namespace: The Conveyor namespace of the pipelines.
        programs: The path of each program, by the name of its process.
        manifests: The paths of the manifests.
        variables: The names of the variables that the operator must set.
        secret_files: The names in `${file:NAME}` references.
        checkpoints: The locations in which the routers may store checkpoints.
        files: The release and its dependencies, by their paths in the output.
        notes: What the operator should review.
    """

    name: str
    namespace: str
    programs: dict[str, str]
    manifests: list[str]
    variables: list[str]
    secret_files: list[str]
    checkpoints: list[str]
    files: dict[str, bytes]
    notes: list[str]

    @property
    def has_connectors(self) -> bool:
        """Whether the deployment needs a connector host."""
        return f"release/{POLICY}" in self.files

    def require_s3_checkpoints(self) -> None:
        """Reject a directory for checkpoints, because routers on several machines share none."""
        for location in self.checkpoints:
            if "://" not in location:
                raise CommandFailed(
                    f"routers on several machines cannot share the checkpoint directory {location}",
                    next_move="set `checkpoints.to` in the manifest to an s3:// URL, or omit it "
                    "and give --checkpoints s3://BUCKET/PREFIX",
                )


def blueprint_of(project: Project, choices: Choices) -> Blueprint:
    """Read a project without running its code.

    Raises:
        CommandFailed: The project cannot be deployed as it is.
        ConfigError: A manifest or the policy is invalid.
    """
    top = project.directory
    load_env(top)
    manifests = load_checked(map(near, project.manifests))
    namespaces = sorted({one.namespace for one in manifests.pipelines})
    if len(namespaces) != 1:
        found = f"pipelines in {' and '.join(namespaces)}" if namespaces else "no pipeline"
        raise CommandFailed(
            f"{top} has {found}", next_move="give a project with pipelines in one namespace"
        )
    code, notes = _code(project, choices.include)
    files = {f"release/{CODE}/{name}": content for name, content in code.items()}
    if named := {name for name, _ in connectors_in(manifests)}:
        files[f"release/{POLICY}"] = _policy(top, sorted(named), notes)
    references = {
        part
        for document in manifests.documents
        for part in split(document.canonical().decode())
        if isinstance(part, Reference)
    }
    variables = {*_variables(project), *(name for kind, name in references if kind == "env")}
    return Blueprint(
        name=_name(choices.name or _slug(top.name)),
        namespace=namespaces[0],
        programs=_programs(project),
        manifests=[str(one.relative_to(top)) for one in project.manifests],
        variables=sorted(one for one in variables if not _OWN_VARIABLE.fullmatch(one)),
        secret_files=sorted(name for kind, name in references if kind == "file"),
        checkpoints=_checkpoints(project, manifests, choices.checkpoints),
        files=files | _packages(top, code, manifests, choices),
        notes=notes,
    )


def _slug(text: str) -> str:
    return re.sub("[^a-z0-9]+", "-", text.lower()).strip("-")


def _name(name: str) -> str:
    if not (is_name(name) and name[0].isalpha() and len(name) <= NAME_LENGTH_MAX):
        raise CommandFailed(
            f"cannot name a deployment {name!r}",
            next_move=f"give --name with at most {NAME_LENGTH_MAX} lower-case letters, digits and "
            "'-', starting with a letter",
        )
    return name


def _programs(project: Project) -> dict[str, str]:
    found: dict[str, str] = {}
    for number, program in enumerate(project.programs, 1):
        name = _slug(f"app-{program.stem[:30]}")
        path = str(program.relative_to(project.directory))
        found[f"{name}--{number}" if name in found else name] = path
    return found


def _code(project: Project, include: Sequence[str]) -> tuple[dict[str, bytes], list[str]]:
    """Return the release's files, and a note about the others."""
    code, data = {}, []
    for path in paths_in(project.directory):
        name = str(path.relative_to(project.directory))
        is_wanted = matches(name, include) or path in (*project.programs, *project.manifests)
        if not is_wanted and matches(name, (*_TESTS, "*.md", POLICY, "requirements.txt")):
            continue
        if is_code(path, project) or (is_wanted and path.is_file()):
            code[name] = path.read_bytes()
        elif path.is_file() or path.is_symlink():
            data.append(name)
    for pattern in include:
        if not any(matches(name, [pattern]) for name in code):
            raise CommandFailed(f"--include {pattern} matches no file that may be in a release")
    return code, list(_data_notes(project, data))


def _data_notes(project: Project, data: list[str]) -> Iterator[str]:
    """List the files that no release has. Those in a package are probably meant to be in one."""
    programs = set(project.programs)
    packaged = {name for name in data if programs & set((project.directory / name).parents)}
    for note, names in {
        "data files move with `conveyor migrate`, not with a release (see --include)": [
            name for name in data if name not in packaged
        ],
        "an upgrade will not update these files of your package; give --include for those that "
        "the code only reads": sorted(packaged),
    }.items():
        if names:
            more = f" and {len(names) - 6} more" if names[6:] else ""
            yield f"{note}: {', '.join(names[:6])}{more}"


def _variables(project: Project) -> Iterator[str]:
    yield from read_env(project.directory)
    yield from {"CONVEYOR_STATE"} & os.environ.keys()
    for file in project.manifests:
        found = _PLACEHOLDER.findall(file.read_text("utf-8"))
        yield from (name for name, _ in found if name in os.environ)


def _policy(top: Path, connectors: list[str], notes: list[str]) -> bytes:
    if file := policy_file(top, None):
        if policy_in(file, Catalog()).listen:
            notes.append("the ports of webhooks are not published; see docs/deploy.md")
        return file.read_bytes()
    notes.append(
        f"connectors may connect to any address; add {POLICY} to the project to limit that"
    )
    policy = DEFAULT.model_dump(mode="json", by_alias=True) | {"connectors": connectors}
    return yaml.safe_dump(policy, sort_keys=False).encode()


def _checkpoints(project: Project, manifests: Manifests, default: str | None) -> list[str]:
    """Return the allowed locations, starting with the one for pipelines that name none."""
    named = [one.spec.checkpoints.to for one in manifests.pipelines if one.spec.checkpoints]
    written = "".join(file.read_text("utf-8") for file in project.manifests)
    if default is None and any(one and one not in written for one in named):
        raise CommandFailed(
            "`checkpoints.to` depends on a variable, whose value is not copied to a deployment",
            next_move="give the production location with --checkpoints",
        )
    first = default or (None if all(named) else "checkpoints")
    return list(dict.fromkeys(filter(None, [first, *(o for o in named if o and o in written)])))


def _packages(
    top: Path, code: dict[str, bytes], manifests: Manifests, choices: Choices
) -> dict[str, bytes]:
    """Return the files from which the routers' and the project's environments are installed."""
    catalog, extras = Catalog(), list(dependencies.installed_extras())
    shipped = [canonicalize_name(wheel.name.partition("-")[0]) for wheel in choices.wheels]
    routers = [*dependencies.PROGRAMS, *(one for one in extras if "registry" in one)]
    needed = [
        *routers,
        *extras,
        *shipped,
        *dependencies.declared(top),
        *dependencies.imported(code),
    ]
    for name, kind in connectors_in(manifests):
        if (name, kind) not in catalog.names() or not (owner := catalog.distribution(name, kind)):
            raise CommandFailed(f"the {kind} connector {name} is not installed here")
        needed.append(f"{owner.name}[{catalog.load(name, kind).connector_type.extra}]")
    own = dependencies.conveyor_packages(choices.conveyor)
    return {
        **{f"packages/conveyor/{name}": content for name, content in own.items()},
        **{f"packages/project/{wheel.name}": wheel.read_bytes() for wheel in choices.wheels},
        "packages/router/requirements.txt": dependencies.pinned(routers).encode(),
        "packages/project/requirements.txt": dependencies.pinned(needed, shipped).encode(),
    }

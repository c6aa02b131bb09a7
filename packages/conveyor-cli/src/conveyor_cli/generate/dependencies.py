"""Decide what a deployment installs: the versions in this Python environment.

Conveyor is not on a package index, where a stranger could take its names. Its packages, and any
other that was installed from a path or URL, therefore travel as files and never as requirements.
"""

from __future__ import annotations

import ast
import io
import json
import re
import tomllib
import zipfile  # noqa: TID251 - the archive is only written, never unpacked
from collections.abc import Collection, Iterable, Iterator, Mapping
from importlib import metadata
from pathlib import Path
from urllib.parse import unquote, urlsplit

from packaging.requirements import InvalidRequirement, Requirement
from packaging.utils import canonicalize_name

from conveyor_cli.dev.project import PYPROJECT
from conveyor_cli.errors import CommandFailed

PROGRAMS = ("conveyor-cli", "conveyor-router", "conveyor-sidecar")
_LIBRARIES = (
    *("config", "connectors", "control", "grpc", "operations"),
    *("raft", "registry", "sdk", "sql"),
)
PACKAGES = (*PROGRAMS, *(f"conveyor-{name}" for name in _LIBRARIES))
_LINUX = {"sys_platform": "linux", "platform_system": "Linux"}


def conveyor_packages(given: Path | None) -> dict[str, bytes]:
    """Return an installable file for each package, from a checkout or a directory of wheels."""
    source, version = given or _installed_from(), metadata.version("conveyor-cli")
    found = {}
    for name in PACKAGES:
        stem = f"{name.replace('-', '_')}-{version}"
        wheels = list(source.glob(f"{stem}-*.whl"))
        if (source / "packages" / name / PYPROJECT).is_file():
            found[f"{stem}.zip"] = _source_archive(source / "packages" / name, stem)
        elif len(wheels) == 1:
            found[wheels[0].name] = wheels[0].read_bytes()
        else:
            raise CommandFailed(
                f"{source} has neither the source nor exactly one wheel of {name} {version}",
                next_move="give --conveyor with a checkout of Conveyor or a directory of wheels",
            )
    return found


def _installed_from() -> Path:
    recorded = metadata.distribution("conveyor-cli").read_text("direct_url.json")
    url = urlsplit(json.loads(recorded)["url"] if recorded else "")
    if url.scheme != "file":
        raise CommandFailed(
            "cannot find the files that Conveyor was installed from",
            next_move="give --conveyor with a checkout of Conveyor or a directory of wheels",
        )
    path = Path(unquote(url.path))
    return path.parent if path.suffix == ".whl" else path.parent.parent


def _source_archive(package: Path, stem: str) -> bytes:
    """Pack a package reproducibly. It is compiled where it is installed, for that platform."""
    packed, checkout = io.BytesIO(), package.parents[1]
    paths = dict.fromkeys((*package.glob("[!.]*"), *package.glob("src/**/*")), package)
    if package.name == "conveyor-sdk":  # Its wheel includes the wire contract.
        paths |= dict.fromkeys(checkout.glob("proto/**/*.proto"), checkout)
    with zipfile.ZipFile(packed, "w") as archive:
        for path, top in sorted(paths.items()):
            if path.is_file() and path.suffix not in (".pyc", ".so"):
                member = zipfile.ZipInfo(f"{stem}/{path.relative_to(top)}")
                archive.writestr(member, path.read_bytes(), zipfile.ZIP_DEFLATED)
    return packed.getvalue()


def declared(directory: Path) -> Iterator[str]:
    """Yield the requirements in a project's `pyproject.toml` and `requirements.txt`."""
    if (file := directory / PYPROJECT).is_file():
        try:
            settings = tomllib.loads(file.read_text("utf-8-sig"))
        except tomllib.TOMLDecodeError as error:
            raise CommandFailed(f"cannot read {file}: {error}") from None
        yield from settings.get("project", {}).get("dependencies", ())
    if (file := directory / "requirements.txt").is_file():
        for line in file.read_text("utf-8-sig").replace("\\\n", " ").splitlines():
            text = re.split(r"(?:^|\s)[#-]", line)[0].strip()
            if text and not text.startswith((".", "/")):
                yield text


def imported(code: Mapping[str, bytes]) -> Iterator[str]:
    """Yield the installed distributions that the project's Python files import."""
    modules: set[str] = set()
    for name, content in code.items():
        try:
            nodes = ast.walk(ast.parse(content if name.endswith(".py") else b""))
        except SyntaxError as error:
            raise CommandFailed(f"{name}:{error.lineno}: {error.msg}") from None
        for node in nodes:
            if isinstance(node, ast.Import):
                modules.update(one.name for one in node.names)
            elif isinstance(node, ast.ImportFrom) and node.module and not node.level:
                modules.add(node.module)
    own = {Path(Path(name.removeprefix("src/")).parts[0]).stem for name in code}
    owners = metadata.packages_distributions()
    for module in {one.partition(".")[0] for one in modules} - own:
        yield from owners.get(module, ())


def installed_extras() -> Iterator[str]:
    """Yield the installed extras that code or manifests can use without importing their drivers."""
    for name in ("conveyor-sdk", "conveyor-registry"):
        for extra in metadata.metadata(name).get_all("Provides-Extra") or ():
            if all(_installed(one.name) for one in _closure([f"{name}[{extra}]"])):
                yield f"{name}[{extra}]"


def pinned(requirements: Iterable[str], shipped: Collection[str] = ()) -> str:
    """Return a requirements file with everything that these need from a package index.

    Args:
        requirements: The direct requirements.
        shipped: The canonical names of the packages that travel as wheels.
    """
    lines = set()
    for one in _closure(requirements):
        name, found = canonicalize_name(one.name), _installed(one.name)
        if name in PACKAGES or name in shipped:
            continue
        if found is None:
            raise CommandFailed(
                f"the project needs {name}, which is not installed in this Python environment",
                next_move="generate in the environment in which `conveyor dev` runs the project",
            )
        # Packages from conda record the path of their build.
        is_conda = "conda" in (found.read_text("INSTALLER") or "")
        is_direct = one.url or (found.read_text("direct_url.json") and not is_conda)
        if is_direct or name.startswith("conveyor-"):
            raise CommandFailed(
                f"the project needs {name}, which may not be the package of that name on an index",
                next_move="build it with `pip wheel --no-deps`, and give the file with --wheel",
            )
        lines.add(f"{name}=={found.version}\n")
    return "".join(sorted(lines))


def _closure(requirements: Iterable[str]) -> Iterator[Requirement]:
    """Yield the requirements that apply on Linux, with those of their installed packages."""
    waiting, seen = [(text, "") for text in requirements], set()
    while waiting:
        text, extra = waiting.pop()
        try:
            one = Requirement(text)
        except InvalidRequirement:  # The text may be a URL with a password.
            raise CommandFailed(
                f"cannot parse the requirement that starts with {text[:12]!r}",
                next_move="write it as NAME, NAME==VERSION or NAME @ URL",
            ) from None
        if one.marker and not all(
            one.marker.evaluate({**on, "extra": extra}) for on in ({}, _LINUX)
        ):
            continue  # pip adds those that apply only on the target.
        yield one
        for wanted in ("", *one.extras):
            if (one.name, wanted) not in seen and (found := _installed(one.name)):
                seen.add((one.name, wanted))
                waiting += [(inner, wanted) for inner in found.requires or ()]


def _installed(name: str) -> metadata.Distribution | None:
    try:
        return metadata.distribution(name)
    except metadata.PackageNotFoundError:
        return None

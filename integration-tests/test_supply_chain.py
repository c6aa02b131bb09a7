"""Supply-chain checks: banned calls, side effects of imports, and reproducible builds."""

from __future__ import annotations

import ast
import hashlib
import importlib.util
import json
import os
import re
import shutil
import subprocess
import sys
import tarfile  # noqa: TID251 - archives are read, never extracted
import time
import tomllib
from pathlib import Path
from types import ModuleType, SimpleNamespace
from typing import Any

import pytest

ROOT = Path(__file__).parents[1]
PACKAGES = sorted(path.parent.name for path in ROOT.glob("packages/*/pyproject.toml"))
FORBIDDEN = {
    "pickle.loads(data)": "S301",
    "eval(data)": "S307",
    "exec(data)": "S102",
    "yaml.load(data)": "S506",
    'subprocess.run("ls", shell=True)': "S602",
    'os.system("ls")': "S605",
    "import tarfile": "TID251",
    "import zipfile": "TID251",
    'shutil.unpack_archive("a.zip")': "TID251",
    "assert data": "S101",
}
SECRET = re.compile(r"(^|_)(ticket|proof|secret|password|hmac)$")
"""Matches the names of values that must be compared in constant time."""
EACH_PACKAGE = [
    pytest.param(name, marks=() if name == "conveyor-config" else pytest.mark.long)
    for name in PACKAGES
]
IMPORTS = """
import importlib, os, pkgutil, sys

REACHES_OUT = (
    "socket.", "subprocess.Popen", "os.exec", "os.fork", "os.posix_spawn", "os.spawn", "os.system"
)

def watch(event, arguments):
    if event.startswith(REACHES_OUT):
        print(event, arguments, file=sys.stderr)
        os._exit(1)

sys.addaudithook(watch)
count = 0
for name in sys.argv[1:]:
    package = importlib.import_module(name)
    for module in pkgutil.walk_packages(package.__path__, f"{name}."):
        if not module.name.endswith("__main__"):
            importlib.import_module(module.name)
            count += 1
print(count)
os._exit(0 if sys.stdout.flush() is None else 1)
"""


def test_dangerous_calls_are_refused_where_callers_are_judged() -> None:
    """The repository's lint rules reject dangerous calls in the identity code."""
    modules = ("os", "pickle", "shutil", "subprocess", "yaml")
    header = [f"import {name}" for name in modules] + ["data = input()"]
    code = "\n".join([*header, *FORBIDDEN, ""])
    place = "packages/conveyor-grpc/src/conveyor_grpc/identity/sample.py"
    checked = subprocess.run(
        ["ruff", "check", "--output-format", "json", "--stdin-filename", place, "-"],
        cwd=ROOT,
        input=code,
        capture_output=True,
        text=True,
        check=False,
    )
    found = {(one["location"]["row"], one["code"]) for one in json.loads(checked.stdout)}
    for row, (line, rule) in enumerate(FORBIDDEN.items(), len(header) + 1):
        assert (row, rule) in found, f"{line!r} is not refused"


@pytest.mark.long
def test_importing_reaches_nobody_and_starts_nothing() -> None:
    """No module of any package opens a socket or begins a process when it is imported."""
    names = [package.replace("-", "_") for package in PACKAGES]
    done = subprocess.run(
        [sys.executable, "-c", IMPORTS, *names], capture_output=True, text=True, check=False
    )
    assert done.returncode == 0, done.stderr[-2_000:]
    assert int(done.stdout.split()[-1]) > 500


def compared_secrets(code: str) -> list[int]:
    """Return the lines that compare a secret-like name with `==` or `!=`."""

    def is_secret(node: ast.expr) -> bool:
        while isinstance(node, ast.Call) and isinstance(node.func, ast.Attribute):
            if node.func.attr not in {"encode", "decode", "hex"}:
                return is_secret(node.func) or node.func.attr == "get_secret_value"
            node = node.func.value
        return bool(SECRET.search(getattr(node, "id", None) or getattr(node, "attr", "")))

    return [
        node.lineno
        for node in ast.walk(ast.parse(code))
        if isinstance(node, ast.Compare)
        and any(isinstance(one, ast.Eq | ast.NotEq) for one in node.ops)
        and any(map(is_secret, (node.left, *node.comparators)))
    ]


def test_secrets_are_compared_in_constant_time() -> None:
    """Tickets, proofs and the local token use `compare_digest`; other tokens use signatures."""
    assert compared_secrets("a.encode() == self.ticket.encode()\nself._proof(b) != c") == [1, 2]
    shipped = {path: path.read_text() for path in ROOT.glob("packages/*/src/**/*.py")}
    found = {
        path: lines
        for path, code in shipped.items()
        if any(word in code for word in ("ticket", "proof", "secret", "password", "hmac"))
        and (lines := compared_secrets(code))
    }
    assert not found
    careful = {path.name for path, code in shipped.items() if "compare_digest(" in code}
    assert careful >= {"handshake.py", "local_token.py", "packets.py", "row_offer.py"}


def tracked(*folders: str) -> list[str]:
    """Return the tracked files in some directories, or skip the test outside a checkout."""
    listed = subprocess.run(
        ["git", "ls-files", "-z", *folders], cwd=ROOT, capture_output=True, text=True, check=False
    )
    if listed.returncode:
        pytest.skip(f"needs a checkout: {listed.stderr.strip()}")
    return [name for name in listed.stdout.split("\0") if (ROOT / name).is_file()]


def built(source: Path, kind: str, folder: Path) -> Path:
    """Return the `wheel` or `sdist` of a package, built as for a release."""
    subprocess.run(
        ["uv", "build", "-q", f"--{kind}", "--no-sources", "--out-dir", str(folder), "."],
        cwd=source,
        env={**os.environ, "SOURCE_DATE_EPOCH": "1700000000", "CONVEYOR_NATIVE": "false"},
        check=True,
    )
    (file,) = folder.glob("conveyor_*")
    return file


@pytest.mark.timeout(120)
@pytest.mark.parametrize("package", EACH_PACKAGE)
def test_a_wheel_is_the_same_whoever_builds_it(tmp_path: Path, package: str) -> None:
    """The pure-Python wheel is identical across build paths, file times and permissions."""
    sums = set()
    for place, mode in (("one", 0o644), ("another", 0o600)):
        source = tmp_path / place / "packages" / package
        left_out = shutil.ignore_patterns("__pycache__", "tests", ".*", "*.so")
        shutil.copytree(ROOT / "packages" / package, source, ignore=left_out)
        shutil.copytree(ROOT / "proto", tmp_path / place / "proto")
        for path in source.rglob("*.py"):
            path.chmod(mode)
            os.utime(path, (time.time(), time.time() - len(sums) * 86_400))
        wheel = built(source, "wheel", tmp_path / place / "dist")
        sums.add(hashlib.sha256(wheel.read_bytes()).hexdigest())
    assert len(sums) == 1


@pytest.mark.long
@pytest.mark.timeout(120)
@pytest.mark.parametrize("package", PACKAGES)
def test_a_source_archive_has_what_git_has(tmp_path: Path, package: str) -> None:
    """The sdist contains exactly the tracked files, byte for byte, plus its metadata."""
    folder = f"packages/{package}/"
    own = {name.removeprefix(folder): ROOT / name for name in tracked(folder)}
    shared = {name: ROOT / name for name in tracked("proto", ".gitignore")}
    found = {}
    with tarfile.open(built(ROOT / folder, "sdist", tmp_path)) as archive:
        for member in archive:
            assert member.isfile(), member.name
            content = archive.extractfile(member)
            assert content is not None
            found[member.name.partition("/")[2]] = content.read()
    del found["PKG-INFO"]
    known = shared | own
    assert own.keys() - found.keys() == set()
    assert found.keys() - known.keys() == set()
    assert [name for name, content in found.items() if known[name].read_bytes() != content] == []


@pytest.fixture(scope="module")
def noxfile() -> ModuleType:
    spec = importlib.util.spec_from_file_location("noxfile", ROOT / "noxfile.py")
    assert spec is not None
    assert spec.loader is not None
    module = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(module)
    return module


def locked() -> dict[str, dict[str, Any]]:
    """Return the packages of the lock by their names."""
    return {one["name"]: one for one in tomllib.loads((ROOT / "uv.lock").read_text())["package"]}


@pytest.mark.parametrize("package", EACH_PACKAGE)
def test_the_bill_of_materials_names_what_a_package_brings(
    noxfile: ModuleType, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, package: str
) -> None:
    """The SBOM lists all locked dependencies with their versions, and no development tools."""
    monkeypatch.setattr(noxfile, "ROOT", tmp_path)
    session = SimpleNamespace(
        run=lambda *words, **_: subprocess.run(words, cwd=ROOT, check=True, capture_output=True)
    )
    noxfile.write_bill_of_materials(session, package, "1.2")
    bill = json.loads((tmp_path / "sbom" / f"{package}-1.2.cdx.json").read_text())
    assert (bill["bomFormat"], bill["metadata"]["component"]["name"]) == ("CycloneDX", package)
    lock = locked()
    extras = lock[package].get("optional-dependencies", {}).values()
    wanted, open_ones = set(), [{"name": package}, *(one for extra in extras for one in extra)]
    while open_ones:
        if (name := open_ones.pop()["name"]) not in wanted:
            wanted.add(name)
            open_ones += lock[name].get("dependencies", ())
    named = {one["name"]: one["version"] for one in bill["components"]}
    assert named.keys() >= wanted - {package}
    assert named.keys().isdisjoint({"ruff", "mypy", "nox"})
    text = (ROOT / "uv.lock").read_text()
    assert all(f'name = "{name}"\nversion = "{named[name]}"' in text for name in named)


def test_what_is_locked_is_installed_from_wheels_with_their_hashes(noxfile: ModuleType) -> None:
    """All sessions use one install command, so every locked package must have wheels."""
    assert "--require-hashes --only-binary :all:" in " ".join(noxfile.INSTALL_LOCKED)
    assert (ROOT / "noxfile.py").read_text().count("--require-hashes") == 1
    foreign = [one for one in locked().values() if "registry" in one["source"]]
    assert [one["name"] for one in foreign if not one.get("wheels")] == []


def test_everything_that_is_locked_has_a_hash() -> None:
    """Installing with `--require-hashes` needs a hash for every locked file."""
    lock = tomllib.loads((ROOT / "uv.lock").read_text())
    foreign = [one for one in lock["package"] if "registry" in one["source"]]
    assert len(foreign) > 50
    for one in foreign:
        files = [*one.get("wheels", ()), *([one["sdist"]] if "sdist" in one else [])]
        assert files, one["name"]
        assert all(file["hash"].startswith("sha256:") for file in files), one["name"]

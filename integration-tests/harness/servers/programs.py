"""Finds the programs of servers, and fetches missing ones into a cache directory."""

from __future__ import annotations

import fcntl
import os
import re
import shutil
import subprocess
from collections.abc import Callable, Sequence
from pathlib import Path

CACHE_VARIABLE = "TEST_SERVERS_CACHE"
FETCH_TIMEOUT_S = 600
CONDA_CLIENTS = ("micromamba", "mamba", "conda")


class ServerUnavailableError(Exception):
    """This machine lacks a server and cannot fetch it. The message says what to install."""


def servers_are_required() -> bool:
    """Tell whether an unavailable server is a failure, rather than a reason to skip."""
    return os.environ.get("CI", "").lower() in {"true", "1"}


def cache_directory() -> Path:
    """Return the directory for fetched servers.

    Root's home directory is private, and some servers must run as another user.
    """
    if chosen := os.environ.get(CACHE_VARIABLE):
        return Path(chosen).resolve()
    parent = Path("/var/cache") if os.geteuid() == 0 else Path.home() / ".cache"
    return parent / "conveyor-test-servers"


def cached(name: str, build: Callable[[Path], object]) -> Path:
    """Return a directory of the cache, after `build` has filled it once.

    `build` gets the final path, which does not exist yet, because conda environments cannot be
    moved. Concurrent callers wait for it, and an interrupted build starts from scratch.
    """
    directory = cache_directory() / name
    complete = directory / ".complete"
    directory.parent.mkdir(parents=True, exist_ok=True)
    with directory.with_name(f"{name}.lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not complete.exists():
            shutil.rmtree(directory, ignore_errors=True)
            build(directory)
            complete.touch()
    return directory


def fetch(command: Sequence[str | Path], directory: Path | None = None) -> str:
    """Run a package manager and return its output."""
    words = " ".join(map(str, command))
    try:
        done = subprocess.run(
            command,
            cwd=directory,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=FETCH_TIMEOUT_S,
            check=False,
        )
    except subprocess.TimeoutExpired:
        raise ServerUnavailableError(f"`{words}` timed out after {FETCH_TIMEOUT_S} s.") from None
    if done.returncode:
        raise ServerUnavailableError(f"`{words}` failed:\n{(done.stdout + done.stderr)[-1500:]}")
    return done.stdout


def program(name: str, remedy: str = "Install it.") -> Path:
    """Return a program that must be on PATH."""
    if found := shutil.which(name):
        return Path(found)
    raise ServerUnavailableError(f"{name} is not on PATH. {remedy}")


def conda_program(package: str, version: str, name: str) -> Path:
    """Return a program of a conda-forge package. Without a conda client, use the one on PATH."""
    client = next(filter(None, map(shutil.which, CONDA_CLIENTS)), None)
    if client is None:
        return program(name, "Install it, or install micromamba so that the tests can fetch it.")

    def create(prefix: Path) -> None:
        channel = ("--override-channels", "--channel", "conda-forge")
        fetch([client, "create", "--yes", "--prefix", prefix, *channel, f"{package}={version}"])

    return cached(f"{package}-{version}", create) / "bin" / name


def debian_command(package: str, name: str) -> list[str]:
    """Return the command that runs a program of a Debian package: the one on PATH, else a copy.

    The package is unpacked, not installed, because installing a server also starts it.
    """
    if shutil.which(name) or not shutil.which("apt-get"):
        return [str(program(name))]
    root = cached(package, lambda directory: _unpack(package, directory))
    libraries = os.pathsep.join(map(str, [*root.glob("usr/lib/*-gnu"), *root.glob("lib/*-gnu")]))
    path = next(root.glob(f"usr/*bin/{name}"))
    return ["env", f"LD_LIBRARY_PATH={libraries}", str(path)]


def _unpack(package: str, directory: Path) -> None:
    """Unpack a package and those of its dependencies that the machine lacks."""
    if os.geteuid() == 0:
        fetch(["apt-get", "-qq", "update"])
    plan = fetch(["apt-get", "--simulate", "--no-install-recommends", "install", package])
    directory.mkdir()
    packages = {package, *re.findall(r"^Inst (\S+)", plan, re.MULTILINE)}
    fetch(["apt-get", "download", *sorted(packages)], directory)
    for archive in sorted(directory.glob("*.deb")):
        fetch(["dpkg-deb", "--extract", archive, directory])
        archive.unlink()

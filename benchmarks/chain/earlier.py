"""Install an earlier commit of this repository, to benchmark against it."""

from __future__ import annotations

import subprocess
import sys
from dataclasses import dataclass
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]


@dataclass(frozen=True)
class Earlier:
    """A commit with its own environment, cached under `build/commits/`.

    Attributes:
        commit: The name given on the command line, which also labels the results.
        folder: Its source tree.
    """

    commit: str
    folder: Path

    def program(self, name: str) -> str:
        """Return the path of one of its programs; `python` is its interpreter."""
        return str(self.folder / ".venv" / "bin" / name)


def earlier(commit: str) -> Earlier:
    """Install a commit, unless it is already cached.

    Raises:
        LookupError: The commit does not exist.
        subprocess.CalledProcessError: The installation failed; uv has printed the reason.
    """
    found = subprocess.run(
        ["git", "rev-parse", "--verify", "--quiet", f"{commit}^{{commit}}"],
        cwd=ROOT,
        capture_output=True,
        text=True,
        check=False,
    )
    if found.returncode:
        raise LookupError(f"there is no commit {commit} in {ROOT}")
    folder = ROOT / "build" / "commits" / found.stdout.strip()
    whole = folder / ".installed"
    if not whole.exists():
        packed = subprocess.run(
            ["git", "archive", found.stdout.strip()], cwd=ROOT, capture_output=True, check=True
        )
        folder.mkdir(parents=True, exist_ok=True)
        subprocess.run(["tar", "--extract"], cwd=folder, input=packed.stdout, check=True)
        sync = ("uv", "sync", "--quiet", "--all-packages", "--no-dev", "--compile-bytecode")
        subprocess.run([*sync, "--python", sys.executable, "--project", str(folder)], check=True)
        whole.touch()
    return Earlier(commit, folder)

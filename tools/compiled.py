"""Build a compiled copy of conveyor-raft's simulator, for runs of many thousands of seeds.

    python tools/compiled.py DIRECTORY
    PYTHONPATH=DIRECTORY python -m conveyor_raft.testing.simulator --seeds 20000

mypyc compiles the core and the simulator's per-event code from the unmodified sources. A seed then
takes a third of the time. To verify the copy, the first seeds must produce the same digests with
and without compilation. The published package stays pure Python.

mypyc needs a C compiler and takes about two minutes.
"""

from __future__ import annotations

import argparse
import os
import shutil
import subprocess
import sys
import tempfile
from importlib.util import find_spec
from pathlib import Path

PACKAGE = "conveyor_raft"
# These core modules are not compiled, because mypyc drops the `__slots__` that they need.
PLAIN = {"__init__", "options"}
HOT = [
    *("agreed", "clients", "configurations", "disk", "elections", "faults", "histories", "hosted"),
    *("invariants", "network", "promises", "readers", "running", "simulated_node", "trace"),
    *("workload", "world"),
]
SEEDS = 3


def compile_copy(folder: Path) -> None:
    """Copy the installed package into `folder` and compile it there."""
    spec = find_spec(PACKAGE)
    assert spec is not None
    assert spec.origin is not None
    shutil.rmtree(folder, ignore_errors=True)
    shutil.copytree(Path(spec.origin).parent, folder / PACKAGE)
    core = sorted(path.stem for path in (folder / PACKAGE / "core").glob("*.py"))
    modules = [f"core/{name}.py" for name in core if name not in PLAIN]
    modules += [f"testing/{name}.py" for name in HOT]
    command = [sys.executable, "-m", "mypyc", *(f"{PACKAGE}/{module}" for module in modules)]
    run = subprocess.run(command, cwd=folder, capture_output=True, text=True, check=False)
    if run.returncode:
        sys.exit(f"mypyc cannot compile {PACKAGE}:\n{run.stdout[-2000:]}{run.stderr[-2000:]}")


def digest(seed: int, folder: Path | None = None) -> str:
    """Run a seed and return its last line of output: the event count and the digest."""
    environment = {**os.environ, "PYTHONPATH": str(folder or "")}
    command = [sys.executable, "-m", f"{PACKAGE}.testing.simulator", "--seed", str(seed)]
    with tempfile.TemporaryDirectory() as elsewhere:  # Do not import from the working directory.
        run = subprocess.run(
            command, cwd=elsewhere, env=environment, capture_output=True, text=True, check=True
        )
    return run.stdout.splitlines()[-1]


def main() -> None:
    """Compile the copy and check that it behaves like the sources."""
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument(
        "folder", type=Path, help="The output directory. Its contents are replaced."
    )
    folder = parser.parse_args().folder.resolve()
    compile_copy(folder)
    for seed in range(SEEDS):
        if digest(seed) != digest(seed, folder):
            sys.exit(f"seed {seed} behaves differently when compiled; do not use this copy")
    print(f"compiled; {SEEDS} seeds behave as they do in pure Python")


if __name__ == "__main__":
    main()

"""The shards of `nox -s everything`. Together they run every test and check once.

Each shard is meant to take at most 20 minutes on two cores. `tools/tests/test_shards.py` fails if a
test file is in no shard or in two.
"""

from __future__ import annotations

from pathlib import Path
from typing import NamedTuple

ROOT = Path(__file__).resolve().parents[1]
SIMULATED = ("conveyor_raft", "conveyor_sidecar", "conveyor_control", "conveyor_sdk")
"""The packages that have a simulator and mutants."""
CRASH_PARTS = 5


class Shard(NamedTuple):
    """Work that can run alone.

    Attributes:
        patterns: Glob patterns of test files. All their tests run, including the `long` ones.
        commands: Arguments of `python`, separated by spaces.
    """

    patterns: tuple[str, ...] = ()
    commands: tuple[str, ...] = ()

    def files(self) -> list[str]:
        """Return the shard's test files, relative to the repository."""
        paths = {path for pattern in self.patterns for path in ROOT.glob(pattern)}
        return sorted(str(path.relative_to(ROOT)) for path in paths)


def _packages(*names: str) -> Shard:
    return Shard(tuple(f"packages/conveyor-{name}/tests/**/test_*.py" for name in names))


def _connectors(*directories: str) -> tuple[str, ...]:
    return tuple(f"packages/conveyor-connectors/tests/{one}/**/test_*.py" for one in directories)


def _mutants(package: str, options: str = "") -> Shard:
    return Shard(commands=(f"tools/mutants.py --package {package} {options}",))


SHARDS = {
    "raft": _packages("raft"),
    "data-plane": _packages("sidecar", "grpc"),
    "control-plane": _packages("router", "registry", "control", "config", "kubernetes"),
    "sdk": _packages("sdk", "sql"),
    "tools": Shard(
        (
            *_packages("cli", "operations").patterns,
            "tools/tests/test_*.py",
            "deploy/tests/test_*.py",
            "examples/*/test_*.py",
        )
    ),
    "connectors-a-m": Shard((*_connectors("[a-m]*"), "packages/conveyor-connectors/tests/test_*")),
    "connectors-n-z": Shard(_connectors("[n-z]*")),
    **{
        f"integration-{letters}": Shard((f"integration-tests/test_[{letters}]*.py",))
        for letters in ("a-c", "d-e", "f-l", "m-q", "r-r", "s-s", "t-z")
    },
    "simulators": Shard(
        commands=(
            *(f"-m {package}.testing.simulator --seeds 100 --jobs 2" for package in SIMULATED),
            "-m conveyor_raft.testing.crash",
        )
    ),
    **{
        f"crash-{part}": Shard(commands=(f"-m harness.crash --part {part} {CRASH_PARTS}",))
        for part in range(1, CRASH_PARTS + 1)
    },
    "mutants-raft": _mutants("conveyor_raft", "--events 5000"),
    "mutants-sidecar": _mutants("conveyor_sidecar"),
    "mutants-control": _mutants("conveyor_control"),
    "mutants-sdk": _mutants("conveyor_sdk"),
}

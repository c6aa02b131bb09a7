"""Check or rewrite Raft scenario scripts: `python -m conveyor_raft.testing.scripts`.

This module only starts `raft_harness.scripts` and passes all arguments to it. The harness
ships with the source (a checkout or the source distribution), not in the wheel.
"""

from __future__ import annotations

import sys
from importlib import import_module
from importlib.util import find_spec
from pathlib import Path

_HARNESS = "raft_harness"
_MISSING = """\
cannot find the Raft script engine: this test harness ships with the source, not in the wheel.
Run this command from the root of a Conveyor checkout or of the unpacked source distribution of
conveyor-raft, or add packages/conveyor-raft/harness of a checkout to PYTHONPATH."""


def main() -> int:
    """Run the harness and return its exit code, or 2 if it cannot be found."""
    if find_spec(_HARNESS) is None:
        here = Path.cwd()
        for project in (*Path(__file__).parents[3:4], here, here / "packages/conveyor-raft"):
            if (project / "harness" / _HARNESS).is_dir():
                sys.path.append(str(project / "harness"))
                break
        else:
            print(_MISSING, file=sys.stderr)
            return 2
    return int(import_module(f"{_HARNESS}.scripts").main())


if __name__ == "__main__":
    sys.exit(main())

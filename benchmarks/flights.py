"""Measure the throughput of the flights demo, including its process kills.

    nox -s bench -- flights [--json FILE] [--runs N] [--beside COMMIT]

Runs `examples/flights/demo.py`: three routers and five services with a sidecar each. A router, a
service and a sidecar are killed during the run. With `--beside`, runs alternate with an earlier
commit's demo, which is the baseline.
"""

from __future__ import annotations

import argparse
import json
import subprocess
import sys
from pathlib import Path

from chain.earlier import ROOT, earlier
from consensus.rows import rates_beside, save, tell

DEMO = Path("examples", "flights", "demo.py")


def records_per_second(python: str, root: Path, archive: Path | None) -> float:
    """Run one tree's demo.

    Raises:
        subprocess.CalledProcessError: A record was lost or wrong, or the demo did not finish.
    """
    given = ["--archive", str(archive)] if archive else []
    command = [python, str(root / DEMO), "--json", *given]
    done = subprocess.run(command, cwd=root, stdout=subprocess.PIPE, text=True, check=True)
    return float(json.loads(done.stdout.splitlines()[-1])["records_per_second"])


def main() -> int:
    """Run the demo of each source tree in turn, and return the exit code."""
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--json", type=Path, metavar="FILE", help="Write the results to this file.")
    parser.add_argument("--runs", type=int, default=3, help="Runs per commit.")
    parser.add_argument("--beside", metavar="COMMIT", help="run that commit's demo, too")
    parser.add_argument("--archive", type=Path, help="A local copy of the flights archive.")
    options = parser.parse_args()
    trees = {"today": (sys.executable, ROOT)}
    if options.beside:
        before = earlier(options.beside)
        trees[options.beside] = (before.program("python"), before.folder)
    rates: dict[str, list[float]] = {name: [] for name in trees}
    for run in range(options.runs):
        for name, (python, root) in trees.items():
            rates[name].append(records_per_second(python, root, options.archive))
            print(f"run {run + 1}, {name}: {rates[name][-1]:,.0f} records/s", file=sys.stderr)
    rows = rates_beside(rates, options.beside, bench="flights")
    tell(rows)
    save(rows, options.json)
    return 0


if __name__ == "__main__":
    sys.exit(main())

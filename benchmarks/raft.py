"""Benchmark conveyor-raft with real processes, sockets and disks.

    python benchmarks/raft.py [PART ...] [--json FILE] [--seconds 3] [--runs 5] [--kills 20]
    python benchmarks/raft.py commits --beside COMMIT [--proposers 1 64 1024 0]

The parts are `commits` (compared with PySyncObj), `isolated` (`IsolatedRaftNode` compared with
`RaftNode`), `puts` (compared with etcd, if installed), `failover` and `transfer`. All run by
default; the modules in `consensus/` describe them. All processes share one machine, so compare
ratios rather than absolute figures. `commits` also reports the machine's calibration and the CPU
time per commit.

With `--beside`, `commits` is compared only with an earlier commit of this repository, in
alternating runs.
"""

from __future__ import annotations

import argparse
import asyncio
import json
import sys
from functools import partial
from pathlib import Path
from typing import Any

from chain.earlier import earlier
from consensus import failover, puts, throughput, transfer
from consensus.rows import save, tell

from conveyor_raft import IsolatedRaftNode

PYSYNCOBJ = {
    "pysyncobj": partial(throughput.serve_pysyncobj, durable=False),
    "pysyncobj-durable": partial(throughput.serve_pysyncobj, durable=True),
}
PARTS = ("commits", "isolated", "puts", "failover", "transfer")
SERVED = {
    "commits": throughput.serve,
    "isolated": partial(throughput.serve, node_type=IsolatedRaftNode),
    "puts": puts.serve,
    "failover": failover.serve,
    "transfer": transfer.serve,
}


def arguments() -> argparse.Namespace:
    """Parse the command line."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("parts", nargs="*", metavar="PART", help=f"Any of {', '.join(PARTS)}.")
    parser.add_argument("--json", type=Path, metavar="FILE", help="Write the results to this file.")
    parser.add_argument("--seconds", type=float, default=3.0, help="Duration of a run.")
    parser.add_argument("--runs", type=int, default=5, help="Runs per case.")
    parser.add_argument("--beside", metavar="COMMIT", help="Compare `commits` with that commit.")
    parser.add_argument(
        "--proposers",
        nargs="+",
        type=int,
        choices=throughput.CASES,
        default=throughput.CASES,
        help="Proposers for `isolated` and `--beside`; 0 means `propose_many`.",
    )
    parser.add_argument("--kills", type=int, default=20, help="Kills in `failover`.")
    parser.add_argument("--megabytes", type=int, default=1024, help="Size for `transfer`, in MiB.")
    parser.add_argument("--call", help=argparse.SUPPRESS)
    parser.add_argument("--clients", type=int, help=argparse.SUPPRESS)
    parser.add_argument("--serve", choices=(*SERVED, *PYSYNCOBJ), help=argparse.SUPPRESS)
    parser.add_argument("--number", type=int, help=argparse.SUPPRESS)
    parser.add_argument("--addresses", help=argparse.SUPPRESS)
    parser.add_argument("--folder", type=Path, help=argparse.SUPPRESS)
    found = parser.parse_args()
    if unknown := [part for part in found.parts if part not in PARTS]:
        parser.error(f"unknown part {', '.join(unknown)}; choose from {', '.join(PARTS)}")
    return found


def main() -> int:
    """Run what was asked for; return the exit code."""
    options = arguments()
    if options.serve:
        node = options.number, options.addresses.split(","), options.folder
        if options.serve in PYSYNCOBJ:
            PYSYNCOBJ[options.serve](*node)
        else:
            asyncio.run(SERVED[options.serve](*node))
        return 0
    if options.call:
        called = puts.client(options.call, options.clients, options.seconds)
        print(json.dumps(asyncio.run(called)))
        return 0
    rows: list[dict[str, Any]] = []
    for part in options.parts or PARTS:
        if part == "commits" and options.beside:
            before = earlier(options.beside)
            rows += throughput.run_beside(before, options.runs, options.seconds, options.proposers)
        elif part == "commits":
            rows += throughput.run(options.runs, options.seconds)
        elif part == "isolated":
            rows += throughput.run_isolated(options.runs, options.seconds, options.proposers)
        elif part == "puts":
            rows += puts.run(options.runs, options.seconds)
        elif part == "failover":
            rows += failover.run(options.kills)
        else:
            rows += transfer.run(options.megabytes)
    save(rows, options.json)
    tell(rows)
    return 0


if __name__ == "__main__":
    sys.exit(main())

"""Check that a log storage keeps acknowledged writes through crashes and disk faults.

    python -m conveyor_raft.testing.crash                 quick run, about a minute
    python -m conveyor_raft.testing.crash --full          all parts, at least 20,000 crash images
    python -m conveyor_raft.testing.crash --replay DIR    recheck a disk saved by a failed run
    python -m conveyor_raft.testing.crash --storage package.module:Class     test your own storage

The parts are `images` (crash images), `damage` (flipped bits, truncated or missing files), `faults`
(I/O errors and full disks), `kills` (SIGKILL) and `power` (real power cuts). `self-test` records a
storage that does not flush its commits; the run fails unless it detects those losses.

The storage class is called with a directory. It must be a `LogStorage` built on files and this
interpreter's `sqlite3`. Exit code 1 means that the storage lost data, failed to open, or reported
damage that did not exist.
"""

from __future__ import annotations

import argparse
import asyncio
import json
import multiprocessing
import os
import shutil
import sys
import tempfile
import time
from concurrent.futures import ProcessPoolExecutor, as_completed
from pathlib import Path

from conveyor_raft.testing.crash.lives import DATA, find_storage, states_of
from conveyor_raft.testing.crash.plan import make_plan
from conveyor_raft.testing.crash.report import Report, read_case
from conveyor_raft.testing.crash.tasks import FULL, QUICK, Task, perform
from conveyor_raft.testing.crash.verdict import judge_crash, judge_damage, states

_OURS = "conveyor_raft.storage.sqlite:SQLiteLogStorage"
_NOTICED = ("lost", "false alarm", "refused", "suspect")


def run(options: argparse.Namespace) -> Report:
    """Run all tasks and print the progress."""
    amounts = FULL if options.full else QUICK
    tasks = [
        Task(part, options.seed + life, amount, str(options.keep), options.storage)
        for part, (lives, amount) in amounts.items()
        if options.part in {None, part, *(["images"] if part == "self-test" else [])}
        for life in range(lives)
    ]
    report, began, told = Report(), time.monotonic(), 0.0
    context = multiprocessing.get_context("spawn")
    with ProcessPoolExecutor(options.jobs, mp_context=context) as pool:
        futures = [pool.submit(perform, task) for task in tasks]
        for done, future in enumerate(as_completed(futures), 1):
            report.add(future.result())
            elapsed = time.monotonic() - began
            if elapsed - told > 5 or done == len(tasks):
                told = elapsed
                print(
                    f"{done} of {len(tasks)} lives, {sum(report.counts.values()):,} disks,"
                    f" {len(report.failures)} failures, {elapsed:.0f} s",
                    flush=True,
                )
    return report


def replay(folder: Path, storage: str) -> int:
    """Recheck one saved disk."""
    case, disk = read_case(folder)
    known = states_of(make_plan(case.seed, case.length))
    scratch = Path(tempfile.mkdtemp(prefix="crash-replay-"))
    try:
        shutil.copytree(disk, scratch / "disk")
        directory, make = scratch / "disk" / DATA, find_storage(storage)
        if case.kind == "crash":
            between = states(known, case.acknowledged)
            work = judge_crash(make, directory, *between, deeper=True)
        else:
            work = judge_damage(make, directory, known[: case.acknowledged + 1])
        judgement = asyncio.run(work)
    finally:
        shutil.rmtree(scratch)
    print(f"{case}\n{judgement.verdict.value}: {judgement.reason}")
    good = {"crash": ["whole"], "damage": ["whole", "suspect"]}[case.kind]
    return 0 if judgement.verdict.value in good else 1


def conclude(report: Report, options: argparse.Namespace) -> int:
    """Print the results and return the exit code."""
    for name, number in sorted(report.counts.items()):
        print(f"  {name}: {number:,}")
    for part, reason in report.skipped.items():
        print(f"SKIPPED {part}: {reason}")
    for failure in report.failures[:10]:
        print(f"FAILED {json.dumps(failure)}")
    void = [
        part
        for part in ("self-test", "power cuts of the self-test")
        if report.total(part) and not report.total(part, *_NOTICED)
    ]
    for part in void:
        print(f"VOID the {part} lost nothing although its commits were not flushed")
    if options.json is not None:
        content = {
            "full": options.full,
            "seed": options.seed,
            "counts": dict(sorted(report.counts.items())),
            "failures": report.failures,
            "skipped": report.skipped,
            "void": void,
        }
        options.json.write_text(json.dumps(content, indent=1) + "\n")
    print("failed" if report.failures or void else "passed")
    return 1 if report.failures or void else 0


def main(arguments: list[str] | None = None) -> int:
    """Run the command."""
    parser = argparse.ArgumentParser(
        prog="python -m conveyor_raft.testing.crash",
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument(
        "--full", action="store_true", help="Run all parts in full (tens of minutes)."
    )
    parser.add_argument("--part", choices=sorted(FULL), help="Run only this part.")
    parser.add_argument("--seed", type=int, default=1, help="The seed of the first run.")
    parser.add_argument("--jobs", type=int, default=os.cpu_count() or 1, help="processes")
    parser.add_argument("--storage", default=_OURS, metavar="MODULE:CLASS")
    parser.add_argument("--keep", type=Path, default=Path("crash-failures"), metavar="DIR")
    parser.add_argument("--json", type=Path, metavar="FILE")
    parser.add_argument("--replay", type=Path, metavar="DIR")
    options = parser.parse_args(arguments)
    if options.replay is not None:
        return replay(options.replay, options.storage)
    return conclude(run(options), options)


if __name__ == "__main__":
    sys.exit(main())

"""Run whole jobs in Conveyor and in other tools, and check every result against DuckDB's.

    nox -s bench -- jobs [JOB ...] [--variants NAME,...] [--scale N] [--runs N] [--plot FILE]

hourly   Count, sum and maximum of the departure delays for each airport and hour.
copy     JSON lines, filtered and projected, into Parquet.
load     CSV into PostgreSQL.
join     Flights with the weather of their airport and hour, into Parquet.
stream   300,000 JSON messages from Kafka into PostgreSQL.
files    copy, from 100,000 files of ten lines. It includes files-tenth, with 10,000 files.
idle     The latency of one row through an idle pipeline.
nexmark  13 Nexmark queries in SQL, on 2,000,000 events. Each is also a job, such as q5.

The input and the other tools are cached in `build/jobs/`; delete that directory to upgrade them.
The exit code is 1 if a variant fails or its result is wrong. `docs/performance.md` has the method.
"""

from __future__ import annotations

import argparse
import importlib
import importlib.metadata
import importlib.util
import os
import signal
import sys
from pathlib import Path

from consensus.rows import save
from whole_jobs import environments, report
from whole_jobs.inputs import Events, Inputs
from whole_jobs.nexmark.queries import QUERIES
from whole_jobs.runs import Outcomes, run_job
from whole_jobs.variants import FILES, VARIANTS, Variant


def parse_arguments() -> tuple[argparse.Namespace, list[Variant]]:
    """Return the options and the variants that they select."""
    names = list(dict.fromkeys(variant.name for variant in VARIANTS))
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    add = parser.add_argument
    add("jobs", nargs="*", metavar="JOB", help="The jobs to run (default: all).")
    add("--variants", metavar="NAME,...", help=f"Any of {', '.join(names)} (default: all).")
    add("--scale", type=float, default=1, help="The input's size; 1 is 2,020,656 flights.")
    add("--runs", type=int, default=3, help="Runs per variant (default: 3).")
    add("--tenfold", action="store_true", help="Also measure memory at ten times the input.")
    add("--timeout", type=float, default=1800, metavar="SECONDS", help="The limit for one run.")
    add("--prepare", action="store_true", help="Only generate the input and install the tools.")
    add("--json", type=Path, metavar="FILE", help="Write the results to this file.")
    add("--plot", type=Path, metavar="FILE", help="Draw a bar chart of hourly, such as jobs.svg.")
    options = parser.parse_args()
    jobs = options.jobs or list(FILES)
    wanted = options.variants.split(",") if options.variants else names
    for kind, given, known in (("job", jobs, [*FILES, "nexmark"]), ("variant", wanted, names)):
        if unknown := [name for name in given if name not in known]:
            parser.error(f"unknown {kind} {unknown[0]}; choose from {', '.join(known)}")
    jobs = [*jobs, "files-tenth"] if "files" in jobs else jobs
    jobs = [*jobs, *QUERIES] if "nexmark" in jobs else jobs
    selected = [one for one in VARIANTS if one.job in jobs and one.name in wanted]
    if not selected:
        parser.error("none of these jobs has any of these variants")
    if not options.scale > 0 or options.runs < 1:
        parser.error("--scale and --runs must be positive")
    if options.plot and not any(variant.job == "hourly" for variant in selected):
        parser.error("--plot needs the job hourly")
    if options.plot and not importlib.util.find_spec("matplotlib"):
        parser.error("--plot needs matplotlib")
    return options, selected


def prepare(selected: list[Variant], inputs: Inputs) -> None:
    """Fill the cache without measuring."""
    for variant in selected:
        try:
            variant.prepare(inputs.of(variant.job))
        except environments.UnavailableError as error:
            print(f"skipped {variant.job}, {variant.name}: {error}")


def print_report(outcomes: Outcomes, selected: list[Variant], inputs: Inputs) -> None:
    """Print the setup, the figures, the targets, and every variant that has no figures."""
    peers = {one.peer for one in selected if one.peer and (one.job, one.name) in outcomes.measured}
    versions = [f"{peer} {environments.version(peer)}" for peer in sorted(peers)]
    versions += [f"{name} {importlib.metadata.version(name)}" for name in ("duckdb", "pyarrow")]
    size = f"{inputs.rows:,} flights, {Events(inputs.scale).rows:,} Nexmark events"
    print(f"\n{size}, {os.cpu_count()} cores, {', '.join(versions)}\n")
    print(*report.table(outcomes.measured, inputs), "", sep="\n")
    print(*report.verdicts(outcomes.measured), sep="\n")
    for word, reasons in (("skipped", outcomes.skipped), ("FAILED", outcomes.failed)):
        for (job, variant), reason in reasons.items():
            print(f"{word} {job}, {variant}: {reason}")


def run_tenfold(
    selected: list[Variant], first: Outcomes, inputs: Inputs, timeout_s: float
) -> Outcomes:
    """Run Conveyor's variants once on the larger `inputs`, and print how their memory grew."""
    outcomes = Outcomes()
    for variant in selected:
        if (runs := first.measured.get((variant.job, variant.name))) and runs[0].peak_mib:
            run_job([variant], inputs.of(variant.job), 1, timeout_s, outcomes)
    print(*report.memory_verdicts(first.measured, outcomes.measured), sep="\n")
    for (job, name), reason in outcomes.failed.items():
        print(f"FAILED {job}, {name}, at ten times the input: {reason}")
    return outcomes


def main() -> int:
    """Run the selected variants, and return the exit code."""
    options, selected = parse_arguments()
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # Stop the child processes too.
    inputs, outcomes = Inputs(options.scale), Outcomes()
    if options.prepare:
        prepare(selected, inputs)
        return 0
    for job in FILES:
        if variants := [variant for variant in selected if variant.job == job]:
            run_job(variants, inputs.of(job), options.runs, options.timeout, outcomes)
    print_report(outcomes, selected, inputs)
    rows = report.result_rows(outcomes.measured, inputs)
    if options.tenfold:
        larger = Inputs(10 * options.scale)
        tenfold = run_tenfold(selected, outcomes, larger, options.timeout)
        named = {(job, f"{name} tenfold"): runs for (job, name), runs in tenfold.measured.items()}
        rows += report.result_rows(named, larger)
        outcomes.failed |= tenfold.failed
    save(rows, options.json)
    hourly = {
        variant: report.median_seconds(runs)
        for (job, variant), runs in outcomes.measured.items()
        if job == "hourly"
    }
    if options.plot and hourly:
        importlib.import_module("whole_jobs.chart").draw(hourly, inputs.rows, options.plot)
    return 1 if outcomes.failed else 0


if __name__ == "__main__":
    sys.exit(main())

"""Run whole jobs in Conveyor and in other tools, and check every result against DuckDB's.

    nox -s bench -- jobs [JOB ...] [--variants NAME,...] [--scale N] [--runs N] [--plot FILE]

hourly   Count, sum and maximum of the departure delays for each airport and hour.
copy     JSON lines, filtered and projected, into Parquet.
load     CSV into PostgreSQL.
join     Flights with the weather of their airport and hour, into Parquet.
stream   300,000 JSON messages from Kafka into PostgreSQL.
files    copy, from 100,000 files of ten lines. It includes files-tenth, with 10,000 files.
idle     The latency of one row through an idle pipeline.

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
from whole_jobs.inputs import Inputs
from whole_jobs.runs import Outcomes, run_job
from whole_jobs.variants import FILES, VARIANTS, Script, Variant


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
    add("--timeout", type=float, default=1800, metavar="SECONDS", help="The limit for one run.")
    add("--prepare", action="store_true", help="Only generate the input and install the tools.")
    add("--json", type=Path, metavar="FILE", help="Write the results to this file.")
    add("--plot", type=Path, metavar="FILE", help="Draw a bar chart of hourly, such as jobs.svg.")
    options = parser.parse_args()
    jobs = options.jobs or list(FILES)
    wanted = options.variants.split(",") if options.variants else names
    for kind, given, known in (("job", jobs, FILES), ("variant", wanted, names)):
        if unknown := [name for name in given if name not in known]:
            parser.error(f"unknown {kind} {unknown[0]}; choose from {', '.join(known)}")
    jobs = [*jobs, "files-tenth"] if "files" in jobs else jobs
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
    measured = [one.runs for one in selected if (one.job, one.name) in outcomes.measured]
    peers = {one.environment for one in measured if isinstance(one, Script) and one.environment}
    versions = [f"{peer} {environments.version(peer)}" for peer in sorted(peers)]
    versions += [f"{name} {importlib.metadata.version(name)}" for name in ("duckdb", "pyarrow")]
    print(f"\n{inputs.rows:,} flights, {os.cpu_count()} cores, {', '.join(versions)}\n")
    print(*report.table(outcomes.measured, inputs), "", sep="\n")
    print(*report.verdicts(outcomes.measured), sep="\n")
    for word, reasons in (("skipped", outcomes.skipped), ("FAILED", outcomes.failed)):
        for (job, variant), reason in reasons.items():
            print(f"{word} {job}, {variant}: {reason}")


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
    save(report.result_rows(outcomes.measured, inputs), options.json)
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

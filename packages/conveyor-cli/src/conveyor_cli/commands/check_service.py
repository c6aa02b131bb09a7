"""`conveyor check-service`: test a running service against the wire contract.

The checks run in a child process, `conveyor_sidecar.service_check`, which uses the sidecar's own
validation. This module parses the options and shows the results.
"""

import importlib.util
import json
import os
import subprocess
import sys
from collections.abc import Iterator, Sequence
from itertools import islice
from typing import IO, Any

import click

from conveyor_cli.display.lines import Text
from conveyor_cli.display.output import print_data, print_lines
from conveyor_cli.errors import CommandFailed, ExitCode, shown
from conveyor_cli.options import Shared
from conveyor_cli.push.pushed_lines import NoRecordError, record_of
from conveyor_grpc.channel import split_endpoints
from conveyor_operations.overview.figures import counted
from conveyor_raft.cli.lazy_group import examples
from conveyor_sdk import SdkError
from conveyor_sdk.record import to_wire

SAMPLES_MAX = 100
_STYLES = {"passed": "green", "warning": "yellow", "failed": "red", "skipped": "dim"}


def _address(ctx: click.Context, param: click.Parameter, text: str) -> str:
    try:
        (address,) = [text] if text.startswith("unix:") else split_endpoints(text)
    except ValueError:
        raise click.BadParameter(f"expected HOST:PORT or unix:PATH, but got {text!r}") from None
    return address


def _config(ctx: click.Context, param: click.Parameter, pairs: Sequence[str]) -> dict[str, str]:
    if not all("=" in pair for pair in pairs):
        raise click.BadParameter("expected KEY=VALUE")
    return dict(pair.split("=", 1) for pair in pairs)


@click.command(
    "check-service",
    epilog=examples(
        "conveyor check-service localhost:50058",
        """conveyor check-service localhost:50058 --record '{"price": 300}' --config rate=20""",
        "conveyor check-service localhost:50058 --records orders.jsonl --write --strict -o json",
    ),
)
@click.argument("endpoint", metavar="HOST:PORT", callback=_address)
@click.option("--service", default="", metavar="NAME", help="Check only this service.")
@click.option(
    "--record",
    multiple=True,
    metavar="PAYLOAD",
    help='A valid record, or a key for a lookup. Repeatable. [default: {"id": 1} to {"id": 3}]',
)
@click.option(
    "--records",
    type=click.File(encoding="utf-8-sig"),
    help=f"A file with a valid record on each line. The first {SAMPLES_MAX} are used.",
)
@click.option("--key", default="", metavar="FIELD", help="The JSON field with the records' key.")
@click.option(
    "--bad-record",
    metavar="PAYLOAD",
    help="A record that the service cannot process. [default: invalid JSON]",
)
@click.option(
    "--config",
    multiple=True,
    metavar="KEY=VALUE",
    callback=_config,
    help="An entry of the stage's config. Repeatable.",
)
@click.option(
    "--write",
    is_flag=True,
    help="Also call sinks and transactional transforms. They write the valid records many times, "
    "and possibly the bad one; nothing is removed afterwards.",
)
@click.option(
    "--acknowledge",
    is_flag=True,
    help="Also acknowledge the first batch of each source, which may then delete it.",
)
@click.option(
    "--stop",
    type=click.IntRange(2, 2**31 - 1),
    metavar="PID",
    help="Also check the shutdown, by sending SIGTERM to this local process.",
)
@click.option(
    "--kind",
    type=click.Choice(["source", "transform", "sink", "lookup"]),
    help="Skip discovery, for a service that a document declares with a static endpoint.",
)
@click.option("--strict", is_flag=True, help="Exit with 1 on a warning too.")
@click.option(
    "--timeout",
    type=click.FloatRange(0.1, 600),
    metavar="SECONDS",
    help="How long to wait for each response. [default: 30]",
)
@click.option(
    "-o",
    "--output",
    type=click.Choice(["table", "json", "yaml"]),
    help="Output format. [default: table]",
)
@click.pass_context
def check_service(ctx: click.Context, /, *, strict: bool, **options: Any) -> None:
    """Test a running service against the wire contract, and explain each violation.

    Acts as the service's sidecar, and needs no cluster. It reads from sources, and calls stateless
    transforms and lookups with sample records, so use a test instance if those have side effects.
    It calls sinks only with --write, acknowledges records only with --acknowledge, and stops the
    process only with --stop.

    A check fails if a pipeline would stall, or lose or dead-letter valid records. A warning marks
    behavior that a sidecar tolerates. Exits with 1 if a check fails.
    """
    given = Shared(output=options.pop("output"), timeout=options.pop("timeout"))
    shared = given.over(ctx.obj or Shared())
    output = shared.output or "table"
    options["samples"] = _samples(options.pop("record"), options.pop("records"), options.pop("key"))
    options["timeout_s"] = shared.timeout
    results: list[dict[str, str]] = []
    for result in _results({name: one for name, one in options.items() if one is not None}):
        if output == "table":
            print_lines(*_lines(result, results[-1] if results else {}, options["endpoint"]))
        results.append(result)
    counts = {verdict: sum(one["verdict"] == verdict for one in results) for verdict in _STYLES}
    is_ok = not (counts["failed"] or (strict and counts["warning"]))
    if output == "table":
        click.echo(
            f"\n{counts['passed']} passed, {counts['failed']} failed, "
            f"{counted(counts['warning'], 'warning')}, {counts['skipped']} skipped"
        )
    else:
        report = {"endpoint": options["endpoint"], "ok": is_ok, "counts": counts, "checks": results}
        print_data({"kind": "ServiceCheck", **report}, output)
    if not is_ok:
        ctx.exit(int(ExitCode.REFUSED))


def _samples(payloads: Sequence[str], file: IO[str] | None, key: str) -> list[str]:
    lines = (line.rstrip("\r\n") for line in file or () if line.strip())
    try:
        records = [record_of(text, key=key) for text in (*payloads, *islice(lines, SAMPLES_MAX))]
        samples = [to_wire(record).SerializeToString().hex() for record in records]
    except (NoRecordError, SdkError, UnicodeError) as error:
        raise click.UsageError(f"invalid sample record: {error}") from None
    if file and not samples:
        raise click.BadParameter("the file has no records", param_hint="--records")
    return samples


def _results(options: dict[str, Any]) -> Iterator[dict[str, str]]:
    """Run the checks, and yield each result as soon as it is known."""
    if importlib.util.find_spec("conveyor_sidecar") is None:
        raise CommandFailed(
            "conveyor check-service needs conveyor-sidecar, which is not installed",
            ExitCode.USAGE,
            "install it in the same environment as conveyor-cli",
        )
    with subprocess.Popen(
        [sys.executable, "-P", "-m", "conveyor_sidecar.service_check"],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        env={"GRPC_VERBOSITY": "NONE", **os.environ},
    ) as child:
        assert child.stdin is not None
        assert child.stdout is not None
        try:
            with child.stdin:
                child.stdin.write(json.dumps(options).encode())
            for line in map(json.loads, child.stdout):
                if "error" in line:
                    raise CommandFailed(line["error"], ExitCode(line["exit_code"]))
                yield line
            if code := child.wait():
                raise CommandFailed(f"the checks aborted with exit code {code}", ExitCode.INTERNAL)
        except KeyboardInterrupt:
            raise click.exceptions.Exit(int(ExitCode.INTERRUPTED)) from None
        finally:
            child.kill()


def _lines(result: dict[str, str], previous: dict[str, str], endpoint: str) -> Iterator[Text]:
    def is_unchanged(*keys: str) -> bool:
        return all(result[key] == previous.get(key) for key in keys)

    if not is_unchanged("kind", "service"):
        yield Text(shown(f"{result['kind'] or 'process'} {result['service'] or endpoint}"), "bold")
    line = Text("  ")
    line.append(f"{result['verdict']:9}", _STYLES[result["verdict"]])
    is_repeated = is_unchanged("kind", "service", "detail")
    detail = "for the same reason" if is_repeated else shown(result["detail"]).replace("\n", " ")
    line.append(f"{result['check']:14}{detail}")
    yield line
    if result["remedy"] and not is_repeated:
        yield Text(f"{'':25}next: {result['remedy']}")

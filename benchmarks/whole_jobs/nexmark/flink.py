"""Keep one Flink process for all queries, and warm it up before each measurement."""

from __future__ import annotations

import atexit
import contextlib
import json
import os
import select
import signal
import subprocess
from collections.abc import Mapping
from pathlib import Path

from consensus.processor_time import processor_seconds

from whole_jobs import environments
from whole_jobs.inputs import CACHE, Events
from whole_jobs.nexmark.queries import streams
from whole_jobs.usage import Measurement

PROGRAM = Path(__file__).parents[1] / "peers" / "flink_nexmark.py"
LOG = CACHE / "flink.log"
WARM_UP_SHARE = 0.1


class FlinkSession:
    """A process that starts with the first query, and again after a failure."""

    environment = "flink"

    def __init__(self) -> None:
        self._process: subprocess.Popen[str] | None = None
        atexit.register(self._stop)

    def measure(
        self, job: str, directory: Path, settings: Mapping[str, str], timeout_s: float
    ) -> Measurement:
        """Measure a query after a run on a part of the input, or in a new JVM on all of it."""
        inputs = Events(int(settings["JOB_ROWS"]) / Events(1).rows)
        sample = Events(inputs.scale * WARM_UP_SHARE) if self._process else inputs
        for stream in streams(job):
            sample.prepare(stream)
        self._process = process = self._process or _start()
        try:
            _execute(process, job, sample, directory / "warm-up", timeout_s)
            before = processor_seconds(process.pid)
            seconds = _execute(process, job, inputs, Path(settings["JOB_OUTPUT"]), timeout_s)
        except BaseException:
            self._stop()
            raise
        return Measurement(seconds, {"flink": processor_seconds(process.pid) - before})

    def _stop(self) -> None:
        process, self._process = self._process, None
        if process:
            with contextlib.suppress(ProcessLookupError, BrokenPipeError), process:
                os.killpg(process.pid, signal.SIGTERM)  # Includes the JVM.


def _start() -> subprocess.Popen[str]:
    with LOG.open("w") as errors:
        return subprocess.Popen(
            [environments.python("flink"), PROGRAM],
            cwd=CACHE,
            env={**os.environ, "JOB_JARS": str(environments.JARS)},
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=errors,
            text=True,
            start_new_session=True,
        )


def _execute(
    process: subprocess.Popen[str], job: str, inputs: Events, output: Path, timeout_s: float
) -> float:
    assert process.stdout is not None
    request = {"job": job, "streams": streams(job), "inputs": inputs.directory, "output": output}
    print(json.dumps(request, default=str), file=process.stdin, flush=True)
    if not select.select([process.stdout], [], [], timeout_s)[0]:
        raise TimeoutError(f"not completed in {timeout_s:g} s")
    if not (response := process.stdout.readline()):
        causes = [line for line in LOG.read_text().splitlines() if not line.startswith("\t")]
        raise RuntimeError("\n".join([f"{PROGRAM.name} failed:", *causes[-10:]]))
    return float(response)

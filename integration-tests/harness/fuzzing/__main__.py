"""Fuzz the parsers.

    python -m harness.fuzzing [TARGET...] [--minutes 30]
    python -m harness.fuzzing TARGET --replay FILE

Each target runs for that much CPU time, in a process of its own. It fails on an exception, a
sanitizer report, an input that takes more than two CPU seconds, or more than 1 GiB of memory.
Failing inputs and the corpus, from which the next run continues, are kept in `build/fuzzing/`.
"""

from __future__ import annotations

import argparse
import importlib
import logging
import os
import subprocess
import sys
import time
from pathlib import Path

ROOT = Path(__file__).resolve().parents[3]
OUTPUT = ROOT / "build" / "fuzzing"
TARGETS = ("http2_frames", "protobuf_loops", "record_metadata", "csv_files", "json_lines")
SANITIZED = {"protobuf_loops", "record_metadata", "json_lines"}
"""The targets that run compiled code."""
INSTRUMENTED = ["conveyor_sdk", "conveyor_sidecar"]
INPUT_SECONDS_MAX = 2.0
LIMITS = ("-max_len=16384", "-len_control=20", "-rss_limit_mb=1024", "-timeout=120")


def sanitized_environment() -> dict[str, str]:
    """Compile the SDK's loops with AddressSanitizer and UBSan; return the variables to use them."""
    import atheris

    # Only the compiler gets the flags: atheris brings the sanitizers' runtime.
    compiler = "gcc -fsanitize=address,undefined -fno-sanitize-recover=all"
    building = {"CC": compiler, "LDSHARED": "gcc -shared", "CONVEYOR_NATIVE": "true"}
    target = OUTPUT / "sanitized"
    install = ("uv", "pip", "install", "--quiet", "--no-deps", "--no-cache", "--reinstall")
    subprocess.run(
        [*install, "--no-sources", "--target", target, ROOT / "packages" / "conveyor-sdk"],
        env=os.environ | building,
        check=True,
    )
    return {
        "PYTHONPATH": os.pathsep.join([str(target), str(ROOT / "integration-tests")]),
        "LD_PRELOAD": str(Path(atheris.path(), "asan_with_fuzzer.so")),
        "ASAN_OPTIONS": "detect_leaks=0:quarantine_size_mb=32",
        # Python's own allocator would hide the end of each buffer from the sanitizer.
        "PYTHONMALLOC": "malloc",
    }


def fuzz(name: str, minutes: float, replay: Path | None) -> None:
    """Fuzz one target in this process, which ends with it."""
    import atheris

    with atheris.instrument_imports(include=INSTRUMENTED, enable_loader_override=False):
        target = importlib.import_module(f"harness.fuzzing.{name}")
    if name in SANITIZED:
        for module in target.COMPILED.values():
            assert Path(module.__file__).match("sanitized/*/*/*.so")
    logging.disable()
    corpus = OUTPUT / name
    corpus.mkdir(parents=True, exist_ok=True)
    for number, seed in enumerate(target.SEEDS):
        (corpus / f"seed-{number}").write_bytes(seed)
    deadline, count = time.process_time() + 60 * minutes, 0

    def one_input(data: bytes) -> None:
        nonlocal count
        count, started = count + 1, time.process_time()
        target.check(data)
        assert time.process_time() - started < INPUT_SECONDS_MAX, "the input takes too long"
        # libFuzzer's own time limit is wall time, of which a busy machine gives only a part.
        if started > deadline:
            print(f"{name}: {count:,} inputs in {minutes:g} CPU minutes, no failure", flush=True)
            os._exit(0)

    artifacts = f"-artifact_prefix={corpus}-"
    atheris.Setup([name, *LIMITS, artifacts, str(replay or corpus)], one_input)
    atheris.Fuzz()


def main() -> int:
    """Return the exit code: 1 if any target failed."""
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("targets", nargs="*", metavar="TARGET", help=", ".join(TARGETS))
    parser.add_argument("--minutes", type=float, default=30, help="CPU time for each target")
    parser.add_argument("--replay", type=Path, help="run this one input")
    parser.add_argument("--in-process", action="store_true", help=argparse.SUPPRESS)
    given = parser.parse_args()
    if unknown := set(given.targets) - set(TARGETS):
        parser.error(f"unknown target {min(unknown)}; choose from {', '.join(TARGETS)}")
    if given.in_process:
        fuzz(given.targets[0], given.minutes, given.replay)
    options = [f"--minutes={given.minutes}", *([f"--replay={given.replay}"] * bool(given.replay))]
    names = given.targets or TARGETS
    sanitized = sanitized_environment() if SANITIZED.intersection(names) else {}
    processes = {
        name: subprocess.Popen(
            [sys.executable, "-m", "harness.fuzzing", "--in-process", name, *options],
            env=os.environ | (sanitized if name in SANITIZED else {}),
        )
        for name in names
    }
    failed = [name for name, process in processes.items() if process.wait()]
    for name in failed:
        print(f"{name} failed. Replay its input with --replay {OUTPUT / name}-KIND-HASH.")
    return int(bool(failed))


if __name__ == "__main__":
    sys.exit(main())

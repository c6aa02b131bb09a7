"""The memory of one batch is reused for the next."""

import platform
import subprocess
import sys

import pytest

BATCHES, COPIES, BATCH_BYTES = 50, 6, 400_000
PAGES_OF_A_BATCH = COPIES * BATCH_BYTES // 4096

PROGRAM = f"""
import resource, sys
from conveyor_sdk.process.allocator import keep_freed_memory

if sys.argv[1] == "kept":
    keep_freed_memory()
before = resource.getrusage(resource.RUSAGE_SELF).ru_minflt
for _ in range({BATCHES}):
    copies = [b"x" * ({BATCH_BYTES} + copy) for copy in range({COPIES})]
    del copies
print(resource.getrusage(resource.RUSAGE_SELF).ru_minflt - before)
"""


def page_faults(how: str, environment: dict[str, str]) -> int:
    command = [sys.executable, "-c", PROGRAM, how]
    return int(subprocess.run(command, env=environment, capture_output=True, check=True).stdout)


@pytest.mark.processes
@pytest.mark.skipif(platform.libc_ver()[0] != "glibc", reason="only glibc learns so")
def test_the_kernel_is_asked_for_the_pages_of_one_batch_only() -> None:
    assert page_faults("kept", {}) < 2 * PAGES_OF_A_BATCH < page_faults("as it is", {})


@pytest.mark.processes
@pytest.mark.skipif(platform.libc_ver()[0] != "glibc", reason="only glibc has the variable")
def test_what_an_operator_has_told_glibc_holds() -> None:
    assert page_faults("kept", {"MALLOC_TRIM_THRESHOLD_": "0"}) > 2 * PAGES_OF_A_BATCH

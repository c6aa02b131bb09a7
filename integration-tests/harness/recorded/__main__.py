"""Record stored data with the installed packages; `tools/compat.py record` runs this."""

import argparse
import asyncio
from pathlib import Path

from harness.recorded import control, interrupted, secured

RECORDERS = {
    "interrupted": interrupted.record,
    "secured": secured.record,
    "control": control.record,
}

parser = argparse.ArgumentParser(description=__doc__)
parser.add_argument("stored", type=Path, help="gets one directory for each recording")
parser.add_argument("--only", choices=RECORDERS, help="make this recording alone")
given = parser.parse_args()
for name in [given.only] if given.only else RECORDERS:
    asyncio.run(RECORDERS[name](given.stored / name))

"""Entry point for `python -m conveyor_sidecar`."""

from conveyor_sidecar.main import main

main()

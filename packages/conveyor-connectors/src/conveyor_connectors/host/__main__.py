"""Runs the connector host, as `python -m conveyor_connectors.host`."""

from conveyor_connectors.host.main import main

main()

"""Real servers for tests and benchmarks: fetched into a cache directory, run on loopback.

    python -m harness.servers        fetch every server and print its version

`programs` fetches, `process` runs, and `plugin` has the pytest fixtures and the skip rule. Each
other module is one server. To add a server, write such a module and list it in `__main__`.
"""

"""The messages and services of `conveyor.control.v1`.

The modules are generated from `proto/conveyor_grpc/wire/`, which documents the protocol. Regenerate
them with `nox -s proto`.
"""

"""The reference of manifest keys, from the JSON Schema of the models."""

from __future__ import annotations

from collections.abc import Iterator

from conveyor_config import json_schema
from reference.json_schema import default_of, type_of
from reference.markdown import table

INTRODUCTION = """\
# Manifest reference

This page lists every key of a manifest. For examples, see [Declare a pipeline](../manifests.md).
`conveyor schema` prints the same information as a JSON Schema for your editor.

| Type | Format |
|---|---|
| name | Up to 63 lower-case letters, digits and `-`; starts and ends with a letter or digit. |
| duration | A number followed by `ms`, `s`, `m`, `h` or `d`, such as `250ms` or `1.5h`. |
| size | A number followed by `B`, `KiB`, `MiB` or `GiB`, such as `256KiB`. |
| boolean | `true` or `false`, in lower case. |"""

HEADINGS = {
    "Pipeline": "Pipeline",
    "Metadata": "Metadata",
    "PipelineSpec": "Pipeline spec",
    "Stage": "Stage",
    "HostMatch": "Host match",
    "BatchPolicy": "Batch",
    "RetryPolicy": "Retry",
    "WatermarkPolicy": "Watermark",
    "LoadBalancing": "Load balancing",
    "CircuitBreakerPolicy": "Circuit breaker",
    "RetryBudgetPolicy": "Retry budget",
    "SlowStartPolicy": "Slow start",
    "CanaryPolicy": "Canary",
    "ShadowPolicy": "Shadow",
    "AutoscalePolicy": "Autoscale",
    "RebalancePolicy": "Rebalance",
    "Edge": "Edge",
    "SpillPolicy": "Spill",
    "DeadLetterPolicy": "Dead letters",
    "CheckpointPolicy": "Checkpoints",
    "ServiceDocument": "Service",
    "ServiceSpec": "Service spec",
    "Match": "Match",
    "ServiceTls": "TLS",
    "Declares": "Declares",
    "NamespaceDocument": "Namespace",
    "NamespaceSpec": "Namespace spec",
    "Quota": "Quota",
}
"""The heading of each model, in page order. A new model needs an entry."""
DOCUMENTS = ("Pipeline", "ServiceDocument", "NamespaceDocument")


def page() -> Iterator[str]:
    """Yield one table for each model."""
    definitions = json_schema()["$defs"]
    models = {name for name, model in definitions.items() if "properties" in model}
    if missing := models - HEADINGS.keys():
        raise SystemExit(f"add a heading for {', '.join(sorted(missing))} to {__file__}")
    yield INTRODUCTION
    for name, heading in HEADINGS.items():
        model = definitions[name]
        yield f"{'##' if name in DOCUMENTS else '###'} {heading}"
        rows = (
            (
                f"`{key}`",
                type_of(schema, definitions, HEADINGS),
                default_of(model, key),
                schema["description"],
            )
            for key, schema in model["properties"].items()
        )
        yield table(("Key", "Type", "Default", "Description"), rows)

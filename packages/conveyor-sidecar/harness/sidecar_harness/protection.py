"""Chooses the circuit breaker, retry budget and slow start of a simulated stage."""

from __future__ import annotations

from dataclasses import replace
from random import Random

from conveyor_registry.model.protection import CircuitBreakerPolicy, RetryBudgetPolicy
from conveyor_sidecar.core.table import Stage


def protected(stage: Stage, seed: int, version: int) -> Stage:
    """Add policies that act within a small world, and that change with each version."""
    chance = Random(f"protection/{seed}/{stage.name}/{version}")
    breaker = CircuitBreakerPolicy(failures=chance.choice((1, 3, 10)), hold_ms=1_000)
    return replace(
        stage,
        breaker=breaker if chance.random() < 0.7 else None,
        retry_budget=RetryBudgetPolicy(min_per_second=100) if chance.random() < 0.15 else None,
        slow_start_ms=1_000 if chance.random() < 0.15 else 0,
    )

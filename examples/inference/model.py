"""A logistic regression that predicts late flights, and the synthetic flights it learns from."""

from dataclasses import dataclass

import numpy as np
import pyarrow as pa

FEATURES = ["dep_delay", "distance", "wind_speed"]


def flights(first: int, count: int) -> pa.Table:
    """Generate flights with consecutive IDs. The same arguments give the same flights."""
    random = np.random.default_rng(first)
    dep_delay = random.exponential(20, count) - 8
    distance = random.uniform(200, 2500, count)
    wind_speed = random.gamma(4, 3, count)
    arr_delay = dep_delay - distance / 250 + 0.6 * wind_speed + random.normal(0, 8, count)
    return pa.table(
        {
            "id": np.arange(first, first + count),
            "dep_delay": dep_delay,
            "distance": distance,
            "wind_speed": wind_speed,
            "is_late": arr_delay > 15,
        }
    )


def features(table: pa.Table) -> np.ndarray:
    """Return a matrix with one row per flight. A null becomes NaN."""
    return np.column_stack([table[name].to_numpy() for name in FEATURES])


@dataclass(frozen=True)
class Model:
    weights: np.ndarray
    bias: float

    def probability(self, x: np.ndarray) -> np.ndarray:
        """Return the probability that each flight arrives late."""
        return 0.5 + 0.5 * np.tanh(((x * self.weights).sum(axis=1) + self.bias) / 2)


def trained(table: pa.Table, steps: int = 10) -> Model:
    """Fit the model with Newton's method."""
    x, y = features(table), table["is_late"].to_numpy()
    design = np.column_stack([x, np.ones(len(x))])
    theta = np.zeros(design.shape[1])
    for _ in range(steps):
        p = Model(theta[:-1], theta[-1]).probability(x)
        theta += np.linalg.solve((design.T * (p * (1 - p))) @ design, design.T @ (y - p))
    return Model(theta[:-1], theta[-1])

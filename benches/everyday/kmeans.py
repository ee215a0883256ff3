"""The functions of k-means that all tools call. They take batches of points as arrays of NumPy."""

from __future__ import annotations

from typing import Any, Callable, Iterable

import numpy as np

K = 8
ROUNDS = 20


def parsed(lines: Iterable[str]) -> list[Any]:
    return [np.array([line.split() for line in lines], float)]


def totals(points: Any, centres: Any) -> Any:
    """For each centre, the sums of the coordinates of its points, and their number."""
    # The squared distances, without the term that is the same for all centres.
    distances = (centres**2).sum(axis=1) - 2 * points @ centres.T
    nearest = distances.argmin(axis=1)

    x_sums = np.bincount(nearest, weights=points[:, 0], minlength=K)
    y_sums = np.bincount(nearest, weights=points[:, 1], minlength=K)
    counts = np.bincount(nearest, minlength=K)
    return np.stack([x_sums, y_sums, counts], axis=1)


def kmeans(summed: Callable[[Any], Any]) -> list[tuple[float, float]]:
    """`summed` gives the totals of all points for some centres."""
    centres = np.loadtxt("points.txt", max_rows=K)
    for _ in range(ROUNDS):
        sums = summed(centres)
        centres = sums[:, :2] / sums[:, 2:]
    return [(x, y) for x, y in centres.round(4).tolist()]

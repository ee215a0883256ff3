"""Finds the centres of K clusters: python kmeans.py POINTS K

POINTS is CSV with the columns x and y.
"""

from __future__ import annotations

import sys

import gristmill as gm

ROUNDS = 20


def nearest(point: complex, centres: list[complex]) -> int:
    return min(range(len(centres)), key=lambda n: abs(point - centres[n]))


def improved(points: gm.Dataset[complex], centres: list[complex]) -> list[complex]:
    by_cluster = points.map(lambda point: (nearest(point, centres), (point, 1)))
    sums = dict(by_cluster.reduce_by_key(lambda a, b: (a[0] + b[0], a[1] + b[1])))

    # A centre without points stays where it is.
    moved = list(centres)
    for cluster, (total, count) in sums.items():
        moved[cluster] = total / count
    return moved


rows = gm.read_csv(sys.argv[1])
points = rows.map(lambda row: complex(float(row["x"]), float(row["y"]))).cache()

centres = points.take(int(sys.argv[2]))
for _ in range(ROUNDS):
    centres = improved(points, centres)

print(sorted((round(centre.real, 3), round(centre.imag, 3)) for centre in centres))

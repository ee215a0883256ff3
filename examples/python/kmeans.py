"""Finds the centres of K clusters: python kmeans.py POINTS K

POINTS is CSV with the columns x and y.
"""

from __future__ import annotations

import sys

import gristmill as gm

ROUNDS = 20


def improved(points: gm.Dataset[complex], centres: list[complex]) -> list[complex]:
    nearest = points.map(
        lambda point: (min(range(len(centres)), key=lambda n: abs(point - centres[n])), (point, 1))
    )
    sums = dict(nearest.reduce_by_key(lambda a, b: (a[0] + b[0], a[1] + b[1])))
    return [sums[n][0] / sums[n][1] if n in sums else centre for n, centre in enumerate(centres)]


points = gm.read_csv(sys.argv[1]).map(lambda row: complex(float(row["x"]), float(row["y"]))).cache()
centres = points.take(int(sys.argv[2]))
for _ in range(ROUNDS):
    centres = improved(points, centres)
print(sorted((round(centre.real, 3), round(centre.imag, 3)) for centre in centres))

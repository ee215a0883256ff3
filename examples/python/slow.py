"""A word count that takes half a second for each line: long enough to watch it, or to kill a node meanwhile (docs/guides/cluster.md)."""

import time


def map(key, value):
    time.sleep(0.5)
    for word in value.split():
        yield word, 1


def reduce(key, values):
    return sum(values)

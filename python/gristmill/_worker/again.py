"""Prints the output of a task as text, for the `run.sh` script that reproduces a failed task."""

from __future__ import annotations

import io
import json
import marshal
import os
import pickle
import sys

from gristmill._codec import arrow, tags
from gristmill._codec.keys import restored
from gristmill._task.frames import Up
from gristmill._task.received import NO_HELD_COLUMNS
from gristmill._task.streams import Bytes, Streams

# Bytes of the part's number, which precedes the groups in a frame.
PART_BYTES = 4


class TextStreams(Streams):
    def write(self, kind: Up, *payload: Bytes) -> None:
        content = b"".join(payload)
        if kind is Up.FAILED:
            print_failure(content)
            return

        data = text_of(kind, content).encode("utf-8", "surrogateescape")
        while data:
            written = os.write(self.output, data)
            data = data[written:]


def print_failure(content: bytes) -> None:
    failure = json.loads(content.decode("utf-8", "surrogateescape"))
    lines = [*failure["words"], failure["what"]]
    sys.stderr.write("\n".join(lines) + "\n")


def text_of(kind: Up, content: bytes) -> str:
    if kind is Up.LINES:
        return content.decode("utf-8", "surrogateescape")
    if kind in (Up.GROUPS, Up.PICKLED_GROUPS):
        return text_of_groups(content, are_pickled=kind is Up.PICKLED_GROUPS)
    if kind in (Up.SHUFFLED, Up.PAIRS):
        return text_of_pairs(content)
    if kind is Up.ROWS:
        return text_of_rows(content)
    if kind is Up.BATCH:
        rows = arrow.parsed(content[len(NO_HELD_COLUMNS) :]).to_pylist()
        return "".join(f"{row!r}\n" for row in rows)
    return ""


def text_of_groups(content: bytes, are_pickled: bool) -> str:
    groups = marshal.loads(content[PART_BYTES:])
    tagged_groups = list(groups.items())

    text = ""
    for key, values in tags.without_tags(tagged_groups):
        if are_pickled:
            values = pickle.loads(values)
        for value in values:
            text += f"{restored(key)!r}\t{value!r}\n"
    return text


def text_of_pairs(content: bytes) -> str:
    items = tags.loads(content)
    keys = items[::2]
    values = items[1::2]

    text = ""
    for key, value in zip(keys, values):
        text += f"{restored(key)!r}\t"
        if type(value) is bytes:
            # The pickle holds a list with the value as its only item.
            value = pickle.loads(value)[0]
        text += f"{value!r}\n"
    return text


def text_of_rows(content: bytes) -> str:
    runs = io.BytesIO(content)
    text = ""
    while runs.tell() < len(content):
        names, row_count, cells = marshal.load(runs)
        for index in range(row_count):
            first_cell = index * len(names)
            row = dict(zip(names, cells[first_cell:]))
            text += f"{row!r}\n"
    return text

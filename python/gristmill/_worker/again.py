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
from gristmill._task.streams import Bytes, Streams


class TextStreams(Streams):
    def write(self, kind: Up, *payload: Bytes) -> None:
        content = b"".join(payload)
        text = ""
        if kind is Up.LINES:
            text = content.decode("utf-8", "surrogateescape")
        elif kind in (Up.GROUPS, Up.PICKLED_GROUPS):
            groups = marshal.loads(content[4:])
            for key, values in tags.without_tags(list(groups.items())):
                if kind is Up.PICKLED_GROUPS:
                    values = pickle.loads(values)
                for value in values:
                    text += f"{restored(key)!r}\t{value!r}\n"
        elif kind in (Up.SHUFFLED, Up.PAIRS):
            pairs = tags.loads(content)
            for key, value in zip(pairs[::2], pairs[1::2]):
                text += f"{restored(key)!r}\t"
                if type(value) is bytes:
                    value = pickle.loads(value)[0]
                text += f"{value!r}\n"
        elif kind is Up.ROWS:
            rows = io.BytesIO(content)
            while rows.tell() < len(content):
                names, n, cells = marshal.load(rows)
                for number in range(n):
                    row = dict(zip(names, cells[number * len(names) :]))
                    text += f"{row!r}\n"
        elif kind is Up.BATCH:
            text = "".join(f"{row!r}\n" for row in arrow.parsed(content).to_pylist())
        elif kind is Up.FAILED:
            failure = json.loads(content.decode("utf-8", "surrogateescape"))
            sys.stderr.write("\n".join(failure["words"] + [failure["what"]]) + "\n")
            return

        data = text.encode("utf-8", "surrogateescape")
        while data:
            data = data[os.write(self.output, data) :]

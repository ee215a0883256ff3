"""Reads the list of a job's bad records (`engine/src/pipeline/bad.rs`)."""

from __future__ import annotations

import codecs
from typing import Any, Iterator

from gristmill._calls.attempts import BY_FUNCTION, skipped_in
from gristmill._operators.base import Each
from gristmill._task.writer import Records

# The input name that the list has for a record that did not come from a file.
NO_FILE = "the result of a step"


class Skipped(Each):
    takes = "records"

    def apply(self, lines: Records) -> Iterator[dict[str, Any]]:
        for line in lines:
            text = codecs.decode(line["record"], "unicode_escape").encode("latin-1")
            # Unpickle only records that a function skipped. An unreadable record holds raw input,
            # which must never be unpickled.
            if line["reason"].startswith(BY_FUNCTION):
                file, record = skipped_in(text)
                error = line["reason"][len(BY_FUNCTION) :]
                yield {"record": record, "file": file, "error": error}
            else:
                file = None if line["input"] == NO_FILE else line["input"]
                yield {
                    "record": text.decode("utf-8", "surrogateescape"),
                    "file": file,
                    "error": line["reason"],
                }

"""Carries an exception from an interpreter to the program that has started the job, in a line of the task's log."""

from __future__ import annotations

import base64
import pickle
import traceback
import zlib
from typing import Any, Iterator

from gristmill._worker.classes import dumps
from gristmill._worker.values import state

PREFIX = "pickled exception: "
# Most bytes of the exception, and of its record, after compression. A line of a cluster's log has at most 16 KiB.
MAX_BYTES = 4 << 10


def record_of(error: BaseException) -> Any:
    """The record that the failed function was given, or the key of its group."""
    found = state.at
    for frame, _ in traceback.walk_tb(error.__traceback__):
        if frame.f_globals.get("__name__") == "gristmill._worker.operators":
            found = frame.f_locals.get("record", found)
    return found


def rebuilt(cls: type[BaseException], arguments: tuple[Any, ...], attributes: dict[str, Any]) -> BaseException:
    error = cls.__new__(cls)
    error.args = arguments
    vars(error).update(attributes)
    return error


class Rebuilt:
    """Pickles an exception without a call of its `__init__`, which may take other arguments than those that it keeps."""

    def __init__(self, *parts: Any) -> None:
        self.parts = parts

    def __reduce__(self) -> tuple[Any, ...]:
        return rebuilt, self.parts


def packed(value: object) -> bytes | None:
    try:
        data = zlib.compress(dumps(value))
    except Exception:
        return None
    return data if len(data) <= MAX_BYTES else None


def unpacked(data: bytes | None) -> Any:
    try:
        return data and pickle.loads(zlib.decompress(data))
    except Exception:
        return None


def forms(error: BaseException) -> Iterator[bytes | None]:
    """The exception as pickles, from the most faithful on."""
    for form in (error, Rebuilt(type(error), error.args, vars(error))):
        data = packed(form)
        yield data if str(unpacked(data)) == str(error) else None
    yield packed(Rebuilt(type(error), (str(error)[:2000],), {}))


def as_line(error: BaseException, summary: str, lines: list[str]) -> str:
    """`summary` is the error in one line, and `lines` are its traceback."""
    whole = (summary[:1000], "\n".join(lines)[-6000:], next(filter(None, forms(error)), None), packed(record_of(error)))
    return PREFIX + base64.b64encode(zlib.compress(pickle.dumps(whole, 5))).decode()


def of_line(line: str) -> tuple[str, str, Any, Any] | None:
    """The summary, the traceback, the exception and the record. The last two are None if they cannot be restored."""
    whole = line.startswith(PREFIX) and unpacked(base64.b64decode(line[len(PREFIX) :]))
    return (whole[0], whole[1], unpacked(whole[2]), unpacked(whole[3])) if whole else None

"""Serialises an exception in an interpreter, for the program that started the job."""

from __future__ import annotations

import base64
import json
import pickle
import traceback
import zlib
from typing import Any, Iterator

from gristmill._codec.classes import dumps
from gristmill._program.failures import Wrong
from gristmill._program.masking import masked

# Maximum compressed size in bytes. Applies separately to the exception and to the input record that caused it. A cluster stores at most 256
# KiB for these two and the traceback together.
MAX_BYTES = 64 << 10
# Maximum characters of the traceback.
MAX_TRACEBACK = 8000
# The modules that call user functions. They keep the current record in a local variable named `record`.
CALLERS = tuple(f"gristmill.{name}" for name in ("_operators.", "_calls.attempts", "_calls.concurrent"))


def record_of(error: BaseException, at: object) -> Any:
    """The record that the failed function was given, or else `at`."""
    found = at
    for frame, _ in traceback.walk_tb(error.__traceback__):
        if str(frame.f_globals.get("__name__")).startswith(CALLERS):
            found = frame.f_locals.get("record", found)
    return found


def rebuilt(cls: type[BaseException], arguments: tuple[Any, ...], attributes: dict[str, Any]) -> BaseException:
    error = cls.__new__(cls)
    error.args = arguments
    vars(error).update(attributes)
    return error


# Keep this module name: all released packages use it to refer to the function.
rebuilt.__module__ = "gristmill._worker.raised"


class Rebuilt:
    """Pickles an exception without calling its `__init__`, whose parameters may differ from its `args`."""

    def __init__(self, *parts: Any) -> None:
        self.parts = parts

    def __reduce__(self) -> tuple[Any, ...]:
        return rebuilt, self.parts


def packed(value: object) -> str | None:
    try:
        data = zlib.compress(masked(dumps(value)))
    except Exception:
        return None
    return base64.b64encode(data).decode() if len(data) <= MAX_BYTES else None


def unpacked(data: str | None) -> Any:
    try:
        return data and pickle.loads(zlib.decompress(base64.b64decode(data)))
    except Exception:
        return None


def forms(error: BaseException) -> Iterator[str | None]:
    """Yields pickles of the exception, the most faithful first."""
    # An attribute that cannot be pickled becomes None instead of being dropped. A class may need it to exist, as `urllib.error.HTTPError`
    # does with its open file.
    blank = {name: None for name in vars(error) if not name.startswith("__")}
    kept = {name: value for name, value in vars(error).items() if packed(value)}
    for form in (error, Rebuilt(type(error), error.args, {**blank, **kept})):
        data = packed(form)
        yield data if str(unpacked(data)).encode(errors="replace") == masked(str(error).encode(errors="replace")) else None
    yield packed(Rebuilt(type(error), (masked(str(error))[:2000],), blank))


def described(error: BaseException, lines: list[str], at: object) -> str:
    """An exception as JSON, for `_client/errors.py`. `lines` are its traceback."""
    if isinstance(error, Wrong):
        return json.dumps({"caused_by": error.caused_by})
    form = next(filter(None, forms(error)), None)
    return json.dumps({"error": form, "record": packed(record_of(error, at)), "traceback": masked("\n".join(lines))[-MAX_TRACEBACK:]})

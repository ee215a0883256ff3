"""Serialises an exception in an interpreter, for the program that started the job."""

from __future__ import annotations

import base64
import json
import pickle
import traceback
import zlib
from typing import Any, Iterator, Mapping

from gristmill._codec.classes import dumps
from gristmill._script.failures import Failure, UserError
from gristmill._script.masking import masked, truncated
from gristmill._script.values import shown

# Maximum compressed size in bytes. Applies separately to the exception and to the input record that
# caused it. A cluster stores at most 256 KiB for these two and the traceback together.
MAX_BYTES = 64 << 10
# Maximum characters of the traceback.
MAX_TRACEBACK = 8000
# Maximum characters of the message, if the exception cannot be pickled as it is.
MAX_MESSAGE = 2000
# Maximum depth and length of the collections in such an exception that are searched for parts that
# can be pickled.
MAX_LEVELS = 3
MAX_ITEMS = 100
# Maximum depth of groups of exceptions within each other.
MAX_GROUP_LEVELS = 8
# The modules that call user functions. They keep the current record in a local variable named
# `record`.
CALLERS = (
    "gristmill._operators.",
    "gristmill._calls.attempts",
    "gristmill._calls.callee",
    "gristmill._calls.concurrent",
)


def record_of(error: BaseException, current: object) -> Any:
    """The record that the failed function was given, or else `current`."""
    found = current
    for frame, _ in traceback.walk_tb(error.__traceback__):
        module = str(frame.f_globals.get("__name__"))
        if module.startswith(CALLERS):
            found = frame.f_locals.get("record", found)
    return found


def rebuilt(
    cls: type[BaseException], arguments: tuple[Any, ...], attributes: dict[str, Any]
) -> BaseException:
    error = cls.__new__(cls)
    error.args = arguments
    vars(error).update(attributes)
    return error


# Keep this module name: all released packages use it to refer to the function.
rebuilt.__module__ = "gristmill._worker.raised"


class Call:
    """Is unpickled as the result of a call."""

    def __init__(self, function: Any, *arguments: Any) -> None:
        self.function = function
        self.arguments = arguments

    def __reduce__(self) -> tuple[Any, ...]:
        return self.function, self.arguments


def group_base(error: BaseException) -> Any:
    """`BaseExceptionGroup`, or its backport, if the error is a group. Otherwise None."""
    bases = (cls for cls in type(error).__mro__ if cls.__name__ == "BaseExceptionGroup")
    return next(bases, None)


def members_of(error: Any) -> tuple[BaseException, ...]:
    return tuple(error.exceptions) if group_base(error) else ()


def packed(value: object) -> str | None:
    try:
        pickled = masked(dumps(value))
        compressed = zlib.compress(pickled)
    except Exception:
        return None

    if len(compressed) > MAX_BYTES:
        return None
    return base64.b64encode(compressed).decode()


def pickle_in(data: str) -> bytes:
    compressed = base64.b64decode(data)
    return zlib.decompress(compressed)


def unpacked(data: str | None) -> Any:
    if not data:
        return data
    try:
        return pickle.loads(pickle_in(data))
    except Exception:
        return None


def message_of(error: object) -> str | None:
    """The text of an exception, or None if its `__str__` fails."""
    try:
        return str(error)
    except Exception:
        return None


def survives_pickling(value: Any) -> bool:
    # Wrap the value in a list, so that a copy of None differs from a failure.
    data = packed([value])
    return unpacked(data) is not None


def picklable(value: Any, levels: int = MAX_LEVELS) -> Any:
    """A value in which None replaces each part that cannot be pickled.

    Such a part is not dropped, because a class may need it to exist, as `urllib.error.HTTPError`
    does with its open file.
    """
    if survives_pickling(value):
        return value
    if not isinstance(value, (Mapping, list, tuple)):
        return None
    if levels == 0 or len(value) > MAX_ITEMS:
        return None

    if isinstance(value, Mapping):
        return {
            picklable(key, levels=0): picklable(item, levels - 1) for key, item in value.items()
        }

    items = [picklable(item, levels - 1) for item in value]
    if hasattr(value, "_make"):
        # It is a named tuple.
        return value._make(items)
    return items if isinstance(value, list) else tuple(items)


def forms(error: BaseException, cls: type) -> Iterator[str | None]:
    """Yields pickles of the exception as an instance of `cls` that can be printed, the most
    faithful first.
    """
    message = message_of(error) or ""
    expected = masked(message.encode(errors="replace"))

    def is_faithful(data: str | None) -> bool:
        # A `__reduce__` may give a base class, as that of google-genai does.
        copy = unpacked(data)
        if type(copy) is not cls:
            return False
        text = message_of(copy)
        return text is not None and text.encode(errors="replace") == expected

    data = packed(error)
    if is_faithful(data):
        yield data

    # `rebuilt` does not call `__init__`, whose parameters may differ from the error's `args`.
    attributes = {name: picklable(value) for name, value in vars(error).items()}
    arguments = picklable(error.args)
    data = packed(Call(rebuilt, cls, arguments, attributes))
    if is_faithful(data):
        yield data

    blank = {name: None for name in attributes if not name.startswith("__")}
    arguments = (truncated(message, MAX_MESSAGE),)
    for kept_attributes in (attributes, blank):
        data = packed(Call(rebuilt, cls, arguments, kept_attributes))
        copy = unpacked(data)
        if copy is not None and message_of(copy) is not None:
            yield data


def portable_class(error: BaseException) -> type | None:
    """The class of an error, or else its nearest base that can be pickled and says something."""
    for cls in type(error).__mro__:
        if cls is not type(error) and cls in (Exception, BaseException):
            break
        if issubclass(cls, BaseException) and survives_pickling(cls):
            return cls
    return None


def packed_group(group: Any, cls: type, levels: int) -> str | None:
    """A group in which each member has its best form. The last members are left out if they make
    it too large.
    """
    members: list[Any] = []
    for member in members_of(group)[:MAX_ITEMS]:
        form = best_form(member, levels - 1)
        if form:
            members.append(Call(pickle.loads, pickle_in(form)))
        else:
            members.append(Exception(truncated(message_of(member) or "", MAX_MESSAGE)))

    while members:
        data = packed(Call(group_base(group).__new__, cls, group.message, members))
        if data:
            return data
        members = members[: len(members) // 2]
    return None


def best_form(error: BaseException, levels: int = MAX_GROUP_LEVELS) -> str | None:
    cls = portable_class(error)
    if cls is None:
        return None

    if group_base(error):
        return packed_group(error, cls, levels) if levels else None
    return next(filter(None, forms(error, cls)), None)


def described(error: BaseException, lines: list[str], current: object) -> str:
    """An exception as JSON, for `_client/errors.py`. `lines` are its traceback."""
    if isinstance(error, UserError):
        return json.dumps({"caused_by": error.caused_by, "details": error.details})

    packed_error = best_form(error)
    record = record_of(error, current)
    traceback_text = masked("\n".join(lines))
    return json.dumps(
        {
            "error": packed_error,
            "class": [str(type(error).__module__), type(error).__name__],
            "record": packed(record),
            "record_text": text_of(record),
            "traceback": traceback_text[-MAX_TRACEBACK:],
        }
    )


def text_of(record: object) -> str:
    """A record as a job's page shows it."""
    if record is None:
        return ""
    return shown(record, MAX_MESSAGE).encode("utf-8", "backslashreplace").decode()


def record_in(failure: Failure) -> Any:
    """The record of a failure that another interpreter has described."""
    exception = json.loads(failure.get("exception") or "{}")
    return unpacked(exception.get("record"))


def set_record(failure: Failure, record: object) -> None:
    exception = json.loads(failure.get("exception") or "{}")
    exception["record"] = packed(record)
    exception["record_text"] = text_of(record)
    failure["exception"] = json.dumps(exception)

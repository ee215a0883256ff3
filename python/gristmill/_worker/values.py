"""The keys and values that a job's functions return: the forms that they may have, and how they are packed for frames."""

from __future__ import annotations

import marshal
import os
import pickle
from collections import Counter
from collections.abc import Mapping, Set
from itertools import repeat
from types import GeneratorType
from typing import Any, Callable, Iterable, Iterator

from gristmill._worker.classes import dumps
from gristmill._worker.tables import Whole, is_table, rows_of, settled
from gristmill._worker.tags import PLAIN as PLAIN
from gristmill._worker.types import is_named, is_record

# Types of results that are one value, whatever the function.
SCALARS = PLAIN - {type(None)}
# Larger values are pickled, which writes each object once.
MAX_BYTES = 32 << 20
COLLECTIONS = (list, set, frozenset)


class Wrong(Exception):
    """The job's code has returned an invalid value."""

    # Whether the value comes from the current record, and not from any of a batch.
    has_record = True
    # The attribute of an `Action` without which the job would not have failed, if there is one.
    caused_by = ""


class Unstorable(Wrong):
    """The job would not have failed if its records had gone from one function to the next without being stored."""

    caused_by = "shares"


class Joined(Wrong):
    """The job would not have failed if each file had had its own task."""

    caused_by = "joins_files"


class Forwarded(Exception):
    """A failure in an actor. Its argument is what `tracebacks.told` has returned there, or that as JSON."""


class State:
    """What all parts of the running task share."""

    def __init__(self) -> None:
        # The running task, and its counters.
        self.task: Any = None
        self.counts: dict[str, int] = {}
        # Whether the program reads standard error, and not a terminal or a test.
        self.is_supervised = False
        # Folder for the values of large groups.
        self.temporary = os.path.abspath(os.environ.get("TMPDIR", "."))
        # Whether the task's function may give records in place of pairs.
        self.takes_records = False
        # The notes of this interpreter, each with whether it was sent.
        self.notes: dict[str, bool] = {}
        # In process: the actors of the running job, by the numbers of their functions.
        self.actors: dict[int, Any] = {}
        # For errors: the current key or record, and an iterator of the records after it.
        self.at: Any = None
        self.left: Any = None


state = State()


def note(text: str) -> None:
    """Tells the user of a likely mistake, once. The text follows the name of the job's file."""
    state.notes.setdefault(text, False)


def pairs_of(made: Any, what: str) -> Any:
    """The returned value of a function as pairs."""
    if isinstance(made, dict):
        return made.items()
    if is_pair(made):
        if not all(isinstance(one, (tuple, list)) and len(one) == 2 for one in made):
            return (made,)
        note(
            f"returns a tuple of two pairs from {what}, which is ambiguous and was taken for two pairs; for one pair "
            "write `yield key, value`, and for two return a list"
        )
    if isinstance(made, (str, bytes)) or isinstance(made, (list, tuple)) and made and isinstance(made[0], (str, bytes)):
        # A string of two letters could be unpacked like a pair.
        raise Wrong(f"{what} must return or yield pairs of a key and a value, not {shown(made)}")
    try:
        return iter(made)
    except TypeError:
        raise Wrong(f"{what} must return or yield pairs of a key and a value, not {shown(made)}") from None


def checked(pair: Any) -> Any:
    """An item that is no plain tuple, unless unpacking it would give letters, names or members in place of a pair."""
    if isinstance(pair, (str, bytes, Mapping, Set)):
        advice = "`yield None, value` with --map-only, or `yield key, value`"
        raise Wrong(f"expected a pair of a key and a value, not {shown(pair)}; write {advice}")
    return pair


def records_or_pairs(made: Any, what: str) -> Iterator[Any]:
    """Like pairs_of, for the last function of a job with --output-format. A record gets the key None."""
    if is_table(made) or (is_record(made) and not isinstance(made, Counter)):
        made = [made]
    for one in pairs_of(made, what):
        if type(one) is dict:
            # The function may change it before it is sent.
            yield None, one.copy()
        elif type(one) is not tuple and is_record(one):
            yield None, one
        elif type(one) is not tuple and is_table(one):
            yield from [(None, Whole(settled(one)))] if state.task.keeps_tables else zip(repeat(None), rows_of(one))
        else:
            yield one


def is_pair(made: object) -> bool:
    return isinstance(made, tuple) and len(made) == 2


def outputs(function: Callable[..., Any], calls: Iterable[tuple[Any, ...]]) -> Iterator[tuple[Any, Any]]:
    """The results of reduce or join as pairs. Each call's arguments begin with the key, which a value without one gets."""
    for arguments in calls:
        state.at = key = arguments[0]
        made = function(*arguments)
        if type(made) in SCALARS:
            yield key, made
        elif made is not None:
            for one in made if type(made) is GeneratorType or hasattr(made, "__next__") else (made,):
                if type(one) is tuple and len(one) == 2:
                    yield one
                elif state.takes_records and (is_record(one) or is_table(one)):
                    yield from records_or_pairs([one], "reduce")
                else:
                    yield as_pair(key, one)


def as_pair(key: Any, one: Any) -> Any:
    if not is_pair(one):
        return key, one
    if is_named(one) and not is_same(one[0], key):
        note(
            f"gives a named tuple of two fields, {type(one).__name__}, which was taken for a pair, so that its "
            "first field replaces the key; write `yield key, value` to keep the key, or give a plain tuple"
        )
    return one


def is_same(value: Any, key: Any) -> bool:
    """Whether a value equals a key. An array compares item by item, and is no key."""
    try:
        return value is key or (not getattr(value, "shape", None) and bool(value == key))
    except (TypeError, ValueError):
        return False


def combined_values(key: Any, values: list[Any], made: Any) -> Iterator[Any]:
    """The result of combine as values of the key. It may contain values, or pairs of the key and a value. If the values
    themselves are pairs, a pair is only unpacked if it has the key and another pair."""
    if made is None:
        return
    pairs_in = is_pair(values[0])
    if isinstance(made, COLLECTIONS) and not isinstance(values[0], COLLECTIONS):
        note(
            f"returns a {type(made).__name__} from combine, which was taken for one value, although map gives none; for "
            "several values write `yield from`"
        )
    for one in made if hasattr(made, "__next__") else (made,):
        if not is_pair(one):
            yield one
        elif (is_pair(one[1]) or not pairs_in) and is_same(one[0], key):
            yield one[1]
        elif pairs_in:
            yield one
        else:
            raise Wrong(f"combine must keep the key, but returned {shown(one)}")


class Bounded:
    """A file that keeps nothing, and fails beyond `MAX_BYTES`."""

    room = MAX_BYTES

    def write(self, data: Any) -> None:
        self.room -= len(data)
        if self.room < 0:
            raise ValueError


class Probe(pickle.Pickler):
    """Fails at any object that pickle has no opcode for. Like marshal, it repeats an object wherever it is referred to."""

    def __init__(self, protocol: int) -> None:
        super().__init__(Bounded(), protocol)
        self.fast = True

    def reducer_override(self, value: object) -> Any:
        raise ValueError


def marshalled(value: Any) -> bytes | None:
    """A value in marshal's format, if it has only plain types, tuples, lists and dictionaries, and is not too large."""
    try:
        # Only protocol 4 writes as it goes, and only protocol 3 lacks opcodes for sets, whose order marshal changes.
        Probe(4).dump(value)
        Probe(3).dump(value)
        return marshal.dumps(value, 2)
    except (ValueError, RecursionError, KeyError, pickle.PicklingError):
        # The KeyError is CPython's own: in fast mode, `save_frozenset` counts a level of nesting that it never leaves.
        return None


def pickled(values: list[Any]) -> bytes:
    try:
        return dumps(values)
    except Exception as error:
        raise Unstorable(f"a value cannot be pickled: {error}") from error


def shown(value: object, most: int = 200) -> str:
    try:
        text = repr(value)
    except Exception:  # Raised by a class of the job.
        text = object.__repr__(value)
    return text if len(text) <= most else text[:most] + "..."


def unpacked(pieces: Iterable[Any]) -> Iterator[Any]:
    for piece in pieces:
        yield from pickle.loads(piece) if type(piece) is bytes else piece


def unpickled(values: list[Any]) -> list[Any]:
    """The values of pairs, among which bytes stand for a pickled list of the real value."""
    if bytes not in map(type, values):
        return values
    return [pickle.loads(value)[0] if type(value) is bytes else value for value in values]

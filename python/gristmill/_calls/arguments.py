"""Encodes what a function reads of a record, as the bytes by which its saved calls are found.

Equal values give equal bytes, whatever file they come from and whichever objects they share.
Checkpoints hold digests of these bytes, so the encoding must not change.
"""

from __future__ import annotations

import contextlib
import hashlib
import io
import marshal
from itertools import chain, repeat
from operator import itemgetter
from typing import Any, Sequence

from gristmill._calls.copies import PICKLE_PROTOCOL, Pickler, packed
from gristmill._codec.arrow import name_of, types_in
from gristmill._codec.nearest import as_rows
from gristmill._script.values import PLAIN
from gristmill._task.frames import MARSHAL_VERSION
from gristmill._task.writer import Record

# Stands for a field that a row lacks.
ABSENT = ...
CELLS = PLAIN | {type(ABSENT)}
# Prefixes that nothing of `marshal` starts with: for a pickle, for the digest of more than
# `MAX_BYTES`, and for a record that has no fields to choose from.
PICKLED = b"\0"
DIGESTED = b"\1"
NO_ROW = b"\2"
MAX_BYTES = 1024
# The types of Arrow whose cells look like those of 64 bits, but do not compute like them.
NARROW_NUMBERS = {"halffloat", "float", "int8", "int16", "int32"}
NARROW_NUMBERS |= {"uint8", "uint16", "uint32", "uint64"}


def shortened(data: bytes) -> bytes:
    if len(data) <= MAX_BYTES:
        return data
    return DIGESTED + hashlib.sha256(data).digest()


def is_flat(value: Any) -> bool:
    """Whether `marshal` preserves a value, as far as that is quickly seen."""
    kind = type(value)
    if kind is dict:
        return CELLS.issuperset(map(type, chain(value, value.values())))
    if kind is tuple:
        return CELLS.issuperset(map(type, value))
    return kind in CELLS


def pickled(value: object) -> bytes:
    with contextlib.suppress(ValueError, RecursionError):
        file = io.BytesIO()
        pickler = Pickler(file, PICKLE_PROTOCOL)
        # Write an object again each time that it occurs. That fails if it contains itself.
        pickler.fast = True
        pickler.dump(value)
        return file.getvalue()
    return packed(value)


def encoded(value: object) -> bytes:
    """Returns no bytes if the value cannot be pickled."""
    if is_flat(value):
        return shortened(marshal.dumps(value, MARSHAL_VERSION))  # type: ignore[arg-type]
    try:
        return shortened(PICKLED + pickled(value))
    except Exception:
        return b""


def of_batch(batch: Record) -> bytes:
    if isinstance(batch, (list, tuple)):
        return encoded(batch) if type(batch) is list else b""
    try:
        return shortened(packed(batch, is_batch=True))
    except Exception:
        return b""


def of_record(record: Record, fields: Sequence[str] | None) -> bytes:
    """`fields` is None if the function may read all of the record."""
    if fields is None:
        return encoded(record)

    if type(record) is not dict:
        data = encoded(record)
        return data and NO_ROW + data

    if len(fields) == 1:
        cell = record.get(fields[0], ABSENT)
        # This is the commonest case, so it avoids the calls within `encoded`.
        data = marshal.dumps(cell, MARSHAL_VERSION) if type(cell) in CELLS else b""
        return data if 0 < len(data) <= MAX_BYTES else encoded(cell)
    return encoded(tuple([record.get(name, ABSENT) for name in fields]))


def of_records(records: list[Record], fields: Sequence[str] | None) -> list[bytes]:
    """Like `of_record` for each, but quicker."""
    values = flat_values(records, fields)
    if values is None:
        return [of_record(record, fields) for record in records]

    arguments = list(map(marshal.dumps, values, repeat(MARSHAL_VERSION)))
    if max(map(len, arguments)) > MAX_BYTES:
        return list(map(shortened, arguments))
    return arguments


def of_rows(batch: Record, fields: Sequence[str] | None) -> list[bytes]:
    """Like `of_records`, for a list or an Arrow batch."""
    if type(batch) is list:
        return of_records(batch, fields)

    names = [name for name in batch.schema.names if fields is None or name in fields]
    columns = batch.select(names)
    rows = as_rows(columns, is_own_in_keys) if names else [{}] * len(batch)

    narrow_types = [
        (field.name, str(part))
        for field in columns.schema
        for part in types_in(field.type)
        if str(part) in NARROW_NUMBERS
    ]
    suffix = ascii(sorted(narrow_types)).encode() if narrow_types else b""
    return [argument and argument + suffix for argument in of_records(rows, fields)]


def is_own_in_keys(type_: Any) -> bool:
    """The key of a frame's row has the values of pyarrow, except for the types that pass this."""
    if getattr(type_, "unit", None) == "ns":
        return name_of(type_) == "time"
    return getattr(type_, "tz", None) == "UTC"


def flat_values(records: list[Record], fields: Sequence[str] | None) -> list[Any] | None:
    """What the function reads of each record. None unless all of that is flat."""
    if fields is None:
        return records if PLAIN.issuperset(map(type, records)) else None
    if not fields or set(map(type, records)) != {dict}:
        return None

    try:
        values = list(map(itemgetter(*fields), records))
    except KeyError:
        return None

    cells = values if len(fields) == 1 else chain.from_iterable(values)
    return values if PLAIN.issuperset(map(type, cells)) else None

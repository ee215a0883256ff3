"""Builds rows from a columnar frame, which `codec/columns.rs` writes."""

from __future__ import annotations

import functools
import pickle
import struct
from array import array
from datetime import date, datetime, timezone
from decimal import MAX_EMAX, MIN_EMIN, Context, Decimal
from itertools import chain, islice, repeat, starmap
from typing import Any, Callable, Iterable, Iterator, Mapping

from gristmill._codec import tags
from gristmill._codec.moments import moments_in

# Cells decoded at a time, so that they stay in the CPU cache.
CELLS = 1024
# Maximum columns for which `row_builder` compiles a function, and for which that function has a
# dict literal.
MAX_COMPILED = 256
MAX_LITERAL = 16
# The number of functions that `row_builder` caches.
CACHED_BUILDERS = 64
# The source of a function that builds wide rows.
COPYING_BUILDER = """
def build(rows, {parameters}):
    template = dict.fromkeys(({parameters}))
    dicts = []
    for cells in rows:
        row = template.copy()
        {targets} = cells
        dicts.append(row)
    return dicts
"""
# A decimal context with enough precision for any 64-bit integer. The user's script may have changed
# the default context.
EXACT = Context(prec=19, Emin=MIN_EMIN, Emax=MAX_EMAX, clamp=0)
# The values of a column that `decimals` examines for duplicates.
SAMPLE = 256
# Bytes of a columnar frame before its pickled columns, and of the length before a record.
HEADER_BYTES = 8
LENGTH_BYTES = 4


def decimals(numbers: Any, places: int) -> Iterable[Decimal]:
    """Converts scaled integers to Decimals.

    If the first 256 values have many duplicates, each distinct Decimal is built only once.
    """
    unit = Decimal(f"1E{-places}")
    sample = set(numbers[:SAMPLE])
    if len(sample) > SAMPLE // 2:
        return map(EXACT.multiply, numbers, repeat(unit))

    distinct = list(set(numbers))
    scaled = map(EXACT.multiply, distinct, repeat(unit))
    by_number = dict(zip(distinct, scaled))
    return map(by_number.__getitem__, numbers)


def cells_of(form: str, data: Any) -> Any:
    """Decodes a column.

    `form` is "" for a list, "o" for objects, "s" for strings, "f" for floats, "d" for date
    ordinals, and "l" or "z" for the pickled states of times without a zone or in UTC. For
    microseconds in another zone it is "Z" and the zone's name, and for Decimals the number of
    places. Any other form means integers.
    """
    if form == "":
        return data
    if form == "o":
        return tags.loads(data)
    if form == "s":
        text = data.decode("utf-8", "surrogateescape")
        texts = text.split("\0")
        # Each string ends with a NUL, so the last piece is empty.
        texts.pop()
        return texts

    if form in ("l", "z"):
        states: Iterator[Any] = struct.iter_unpack("10s", data)
        if form == "z":
            states = zip(chain.from_iterable(states), repeat(timezone.utc))
        return starmap(datetime, states)

    type_code = "d" if form == "f" else "q"
    numbers: Any = array(type_code, data)
    if form.startswith("Z"):
        return moments_in(form[1:], numbers)
    if form == "d":
        return map(date.fromordinal, numbers)
    if form.isdigit():
        return decimals(numbers, int(form))
    return numbers


@functools.lru_cache(maxsize=CACHED_BUILDERS)
def row_builder(width: int) -> Callable[..., list[dict[str, Any]]]:
    """Returns a function that builds rows from tuples of cells and the names.

    A dict literal is three times as fast as `dict(zip(...))`.
    """
    if not 0 < width <= MAX_COMPILED:
        return lambda rows, *names: [dict(zip(names, row)) for row in rows]

    names = [f"n{n}" for n in range(width)]
    if width > MAX_LITERAL:
        return copying_builder(names)

    cells = [f"c{n}" for n in range(width)]
    fields = ", ".join(f"{name}: {cell}" for name, cell in zip(names, cells))
    literal = "{" + fields + "}"
    parameters = ", ".join(names)
    targets = ", ".join(cells)
    source = f"lambda rows, {parameters}: [{literal} for {targets}, in rows]"
    return eval(source)  # type: ignore[no-any-return]


def copying_builder(names: list[str]) -> Callable[..., list[dict[str, Any]]]:
    """Compiles a `row_builder` that fills copies of a template. `names` are its parameters.

    Python builds a wide literal in pieces and resizes it repeatedly. A copy has its final size, and
    is twice as fast for 50 columns.
    """
    parameters = ", ".join(names)
    targets = ", ".join(f"row[{name}]" for name in names)
    source = COPYING_BUILDER.format(parameters=parameters, targets=targets)

    namespace: dict[str, Any] = {}
    exec(source, namespace)
    return namespace["build"]  # type: ignore[no-any-return]


def columns_in(content: memoryview) -> dict[str, Iterable[Any]]:
    """The cells of each column. Only a column that is a list may have mutable ones."""
    columns = {}
    for name, form, data, missing in pickle.loads(content[HEADER_BYTES:]):
        cells = cells_of(form, data)
        if missing:
            cells = list(cells)
        for row in missing:
            cells[row] = None
        columns[name] = cells
    return columns


def lists_of_rows(content: memoryview) -> Iterator[list[dict[str, Any]]]:
    (row_count,) = struct.unpack_from("<I", content)
    return rows_in_lists(columns_in(content), row_count)


def rows_in_lists(
    columns: Mapping[str, Iterable[Any]], row_count: int
) -> Iterator[list[dict[str, Any]]]:
    iterators = {name: iter(cells) for name, cells in columns.items()}
    length = rows_per_list(len(columns))
    for start in range(0, row_count, length):
        yield next_rows(iterators, min(length, row_count - start))


def rows_per_list(width: int) -> int:
    return CELLS // (width + 1) + 1


def next_rows(columns: Mapping[str, Iterator[Any]], count: int) -> list[dict[str, Any]]:
    cells = zip(*columns.values()) if columns else repeat(())
    make_rows = row_builder(len(columns))
    return make_rows(islice(cells, count), *columns)


def spans_in(data: bytes | memoryview) -> Iterator[tuple[int, int]]:
    """Start and length of each record in a frame."""
    offset = 0
    while offset < len(data):
        (length,) = struct.unpack_from("<I", data, offset)
        yield offset + LENGTH_BYTES, length
        offset += LENGTH_BYTES + length


def pickled_lists(content: memoryview) -> Iterator[list[Any]]:
    """Decodes a frame that holds pickled lists of rows."""
    return (pickle.loads(content[start : start + size]) for start, size in spans_in(content))

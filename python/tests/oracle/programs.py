"""Draws programs, runs them, and compares their results with the expected ones."""

from __future__ import annotations

import itertools
import random
import warnings
from typing import Any, Callable, Iterator, NamedTuple

import gristmill as gm
import pyarrow as pa
import pyarrow.parquet as pq

import oracle.reshaping  # noqa: F401
import oracle.totals  # noqa: F401
from oracle.cells import python_values, shown
from oracle.operations import OPERATIONS, Context, Expected, Operation, has_nan
from oracle.sources import Source, dataset_of, drawn_source, table_of

ACTIONS = ("collect", "to_arrow", "to_arrow", "write_parquet", "schema")
HARMLESS_OPTIONS = ({}, {}, {}, {"retries": 1}, {"on_error": "skip"}, {"version": "1"}, {"interpreters": 1})
# Operations that change nothing, wherever they stand.
HARMLESS: dict[str, Callable[[gm.Dataset[Any]], gm.Dataset[Any]]] = {
    "cache": lambda data: data.cache(),
    "repartition": lambda data: data.repartition(3),
    "objects": lambda data: data.with_column("odd", lambda row: (1, {2})).repartition(2).drop("odd", strict=False),
    "true filter": lambda data: data.filter(lambda row: bool(len(row) + 1)),
    "same pyarrow": lambda data: data.map_batches(lambda batch: batch, format="pyarrow", size=4),
    "same pandas": lambda data: data.map_batches(lambda batch: batch, format="pandas", size=4),
    "same polars": lambda data: data.map_batches(lambda batch: batch, format="polars", size=4),
    "same numpy": lambda data: data.map_batches(lambda batch: batch, format="numpy", size=4),
}
FOLDERS = itertools.count()


class Program(NamedTuple):
    source: Source
    # The name of each operation, with the seed of its arguments.
    steps: tuple[tuple[str, int], ...]
    action: str
    options: dict[str, Any]


def drawn(seed: object) -> Program:
    chance = random.Random(str(seed))
    steps = []
    for _ in range(chance.randint(1, 5)):
        names = list(HARMLESS) if chance.random() < 0.3 else [*OPERATIONS, "join"]
        steps.append((chance.choice(names), chance.getrandbits(32)))
    return Program(drawn_source(chance), tuple(steps), chance.choice(ACTIONS), chance.choice(HARMLESS_OPTIONS))


def operations_of(program: Program) -> Iterator[Operation]:
    """The program's operations, without those that find no suitable columns."""
    expected = Expected(table_of(program.source))
    for name, seed in program.steps:
        if name == "same pandas" and has_nan(expected.table):
            continue

        if name in HARMLESS:
            yield Operation(name, lambda data, _, name=name: HARMLESS[name](data), expected)
            continue

        if not expected.table.num_columns:
            continue
        operation = OPERATIONS[name](random.Random(seed), expected)
        if operation:
            expected = operation.result
            yield operation


def text_of(program: Program) -> str:
    lines = [str(program.source), *(operation.text for operation in operations_of(program))]
    return "\n  .".join([*lines, f"{program.action}, with the options {program.options}"])


def difference(program: Program, folder: str) -> str | None:
    """Runs a program, and describes the first way in which its result is wrong."""
    context = Context(f"{folder}/{next(FOLDERS)}", program.options)
    data = dataset_of(program.source, context.folder)
    expected = Expected(table_of(program.source))
    for operation in operations_of(program):
        data = operation.apply(data, context)
        expected = operation.result

    try:
        with warnings.catch_warnings():
            warnings.simplefilter("ignore", gm.GristmillWarning)
            return compared(data, program.action, expected, f"{context.folder}/out")
    except Exception as error:
        return f"{type(error).__name__}: {error}"


def compared(data: gm.Dataset[Any], action: str, expected: Expected, output: str) -> str | None:
    table = expected.table
    if action == "schema":
        return difference_of_schemas(data.schema(), table)

    if action == "collect":
        wanted = {name: python_values(table[name]) for name in table.schema.names}
        return difference_of_rows(data.collect(), rows_in(wanted, len(table)), expected.is_ordered)

    if action == "to_arrow":
        got = data.to_arrow()
    else:
        data.write_parquet(output)
        got = pq.read_table(output)
        # A Parquet file needs a column, so a Dataset without any is written as pairs.
        if not len(got) and got.schema.names == ["key", "value"]:
            got = pa.table({})
    return difference_of_schemas(got.schema, table) or difference_of_rows(got.to_pylist(), table.to_pylist(), expected.is_ordered)


def rows_in(columns: dict[str, list[Any]], length: int) -> list[dict[str, Any]]:
    return [{name: cells[n] for name, cells in columns.items()} for n in range(length)]


def difference_of_schemas(got: pa.Schema, wanted: pa.Table) -> str | None:
    """A column with an inferred type may be absent if it has no values."""
    for name in set(got.names) - set(wanted.schema.names):
        return f"it has the column {name!r}"

    for field in wanted.schema:
        is_inferred = bool(field.metadata)
        if field.name not in got.names:
            if not (is_inferred and wanted[field.name].null_count == len(wanted)):
                return f"it lacks the column {field.name!r}"
        elif not is_inferred and got.field(field.name).type != field.type:
            return f"the column {field.name!r} has the type {got.field(field.name).type}, not {field.type}"

    has_only_types = not any(field.metadata for field in wanted.schema)
    if has_only_types and got.names != wanted.schema.names:
        return f"its columns are {got.names}, not {wanted.schema.names}"
    return None


def difference_of_rows(got: list[Any], wanted: list[Any], is_ordered: bool) -> str | None:
    """An absent field equals None."""

    def texts_of(rows: list[Any]) -> list[str]:
        texts = [shown({name: row[name] for name in sorted(row) if row[name] is not None}) for row in rows]
        return texts if is_ordered else sorted(texts)

    for got_row, wanted_row in itertools.zip_longest(texts_of(got), texts_of(wanted)):
        if got_row != wanted_row:
            return f"of {len(got)} rows, one is {got_row}; of {len(wanted)} expected rows, it is {wanted_row}"
    return None


def smaller(program: Program) -> Iterator[Program]:
    """Programs that lack a step, the options, a file or a column."""
    steps = program.steps
    for n in range(len(steps)):
        yield program._replace(steps=steps[:n] + steps[n + 1 :])
    if program.options:
        yield program._replace(options={})

    source = program.source
    if len(source.sizes) > 1:
        yield program._replace(source=source._replace(sizes=source.sizes[:-1]))
    if source.is_uneven:
        yield program._replace(source=source._replace(is_uneven=False))
    if len(source.columns) > 1:
        for name in source.columns:
            others = tuple(other for other in source.columns if other != name)
            yield program._replace(source=source._replace(columns=others))


def shrunk(program: Program, found: str, folder: str) -> str:
    """Describes the smallest form of a program that still gives a wrong result."""
    for candidate in smaller(program):
        still_found = difference(candidate, folder)
        if still_found:
            return shrunk(candidate, still_found, folder)
    return f"{text_of(program)}\n{found[:600]}"

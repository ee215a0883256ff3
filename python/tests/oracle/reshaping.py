"""More operations for the programs: `explode`, `unnest`, `cast`, row numbers, splits, and semi and anti joins."""

from __future__ import annotations

import random
from typing import Any

import duckdb
import gristmill as gm
import pyarrow as pa
import pyarrow.compute as pc

from oracle.cells import KINDS
from oracle.operations import (
    DUCKDB,
    MAX_ROWS,
    Context,
    Expected,
    Operation,
    key_names,
    names_where,
    numbered,
    operation,
    query,
    some_of,
    with_cells,
)
from oracle.sources import dataset_of, drawn_source, table_of

# DuckDB's name of each type that columns are cast to.
SQL_TYPES = {
    pa.int8(): "tinyint",
    pa.uint64(): "ubigint",
    pa.int64(): "bigint",
    pa.float32(): "float",
    pa.float64(): "double",
    pa.decimal128(9, 1): "decimal(9, 1)",
    pa.bool_(): "boolean",
    pa.string(): "varchar",
}
CAST_KINDS = ("int", "text", "float", "flag", "byte", "huge", "single", "long_text", "category", "price")


def is_list(type_: pa.DataType) -> bool:
    return pa.types.is_list(type_) or pa.types.is_fixed_size_list(type_)


@operation
def explode(chance: random.Random, before: Expected) -> Operation | None:
    """DuckDB unnests the positions of the items, so that their types do not matter."""
    table = before.table
    names = some_of(chance, names_where(table, is_list))
    if not names:
        return None

    keeps_empty = chance.random() < 0.5
    positions = {}
    for name in names:
        lengths = pc.list_value_length(table[name]).fill_null(0).to_pylist()
        items = iter(range(sum(lengths)))
        lists = [[next(items) for _ in range(length)] or [None] * keeps_empty for length in lengths]
        positions[name] = pa.array(lists, pa.list_(pa.int64()))

    unnests = ", ".join(f"unnest(k{n})" for n in range(len(names)))
    rows, *indexes = query(f"select n, {unnests} from t", t=numbered(pa.table(positions), names))
    if len(rows) > MAX_ROWS:
        return None

    result = table.take(rows)
    for name, chosen in zip(names, indexes):
        result = with_cells(result, name, pc.list_flatten(table[name]).take(chosen), bool(table.schema.field(name).metadata))
    text = f"explode({names}, keep_empty={keeps_empty})"
    return Operation(text, lambda data, _: data.explode(names, keep_empty=keeps_empty), before._replace(table=result))


@operation
def unnest(chance: random.Random, before: Expected) -> Operation | None:
    names = some_of(chance, names_where(before.table, pa.types.is_struct), 1)
    if not names:
        return None

    (name,) = names
    struct = before.table.schema.field(name)
    index = before.table.schema.get_field_index(name)
    table = before.table.remove_column(index)
    has_collision = any(field.name in table.schema.names for field in struct.type)
    separator = "_" if has_collision or chance.random() < 0.3 else None
    for n, (field, cells) in enumerate(zip(struct.type, before.table[name].flatten())):
        new_name = f"{name}_{field.name}" if separator else field.name
        if new_name in table.schema.names:
            return None
        table = table.add_column(index + n, pa.field(new_name, field.type, metadata=struct.metadata), cells)
    text = f"unnest({name!r}, separator={separator!r})"
    return Operation(text, lambda data, _: data.unnest(name, separator=separator), before._replace(table=table))


@operation
def cast(chance: random.Random, before: Expected) -> Operation | None:
    """It is strict only if DuckDB finds that all values fit."""
    types = [KINDS[kind].values.type for kind in CAST_KINDS]
    names = some_of(chance, names_where(before.table, lambda type_: type_ in types), 1)
    if not names:
        return None

    (name,) = names
    type_ = chance.choice(list(SQL_TYPES))
    DUCKDB.register("t", numbered(before.table, names))
    sql = f"select cast(k0 as {SQL_TYPES[type_]}) from t"
    try:
        is_strict = True
        rows = DUCKDB.sql(sql).fetchall()
    except duckdb.ConversionException:
        is_strict = False
        rows = DUCKDB.sql(sql.replace("cast", "try_cast")).fetchall()

    table = with_cells(before.table, name, pa.array([cell for (cell,) in rows], type_), is_inferred=False)
    text = f"cast({name}: {type_}, strict={is_strict})"
    return Operation(text, lambda data, _: data.cast({name: type_}, strict=is_strict), before._replace(table=table))


@operation
def with_row_index(chance: random.Random, before: Expected) -> Operation | None:
    if not before.is_ordered or "index" in before.table.schema.names:
        return None

    offset = chance.choice([0, 1])
    (numbers,) = query(f"select row_number() over (order by n) - 1 + {offset} from t", t=numbered(before.table, []))
    is_inferred = all(field.metadata for field in before.table.schema)
    table = with_cells(before.table, "index", numbers, is_inferred).select(["index", *before.table.schema.names])
    return Operation(f"with_row_index(offset={offset})", lambda data, _: data.with_row_index(offset=offset), Expected(table))


@operation
def random_split(chance: random.Random, before: Expected) -> Operation:
    """The parts together are the whole."""
    keys = some_of(chance, key_names(before.table)) if chance.random() < 0.5 else []
    seed = chance.randrange(100)

    def apply(data: gm.Dataset[Any], _: Context) -> gm.Dataset[Any]:
        first, second, third = data.random_split([0.5, 0.2, 0.3], seed, key=keys or None)
        return first.union(second).union(third)

    return Operation(f"union of random_split(seed={seed}, key={keys})", apply, Expected(before.table, False))


@operation
def semi_join(chance: random.Random, before: Expected) -> Operation | None:
    left = before.table
    keys = some_of(chance, [name for name in key_names(left) if name in KINDS and left[name].type == KINDS[name].values.type])
    if not keys:
        return None

    source = drawn_source(chance, keys)
    right = table_of(source)
    if any(name not in right.schema.names or right[name].type != left[name].type for name in keys):
        return None

    how = chance.choice(["semi", "anti"])
    condition = " and ".join(f"l.k{n} = r.k{n}" for n in range(len(keys)))
    (rows,) = query(f"select n from l {how} join r on {condition}", l=numbered(left, keys), r=numbered(right, keys))

    def apply(data: gm.Dataset[Any], context: Context) -> gm.Dataset[Any]:
        return data.join(dataset_of(source, context.folder), on=keys, how=how)

    return Operation(f"join({source}, on={keys}, how={how!r})", apply, Expected(left.take(rows), False))

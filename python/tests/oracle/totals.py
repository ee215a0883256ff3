"""Totals by column, and sorts with a limit. DuckDB computes the numbers, and says which rows the other cells come from."""

from __future__ import annotations

import random
from typing import Any

import pyarrow as pa

from oracle.operations import DUCKDB, Expected, Operation, key_list, key_names, limit, names_where, numbered, operation, some_of, sort_by
from oracle.sources import INFERRED

# The SQL of the row from which each function takes its cell `x`.
CHOSEN_ROWS = {
    "min": "first(n order by x, n) filter (x is not null)",
    "max": "first(n order by x desc, n) filter (x is not null)",
    "first": "min(n)",
    "last": "max(n)",
}


def per_group(table: pa.Table, keys: list[str], cells: Any, total: str) -> list[Any]:
    """A total of these cells, which its SQL calls x, for each group in key order."""
    DUCKDB.register("t", numbered(table, keys).append_column("x", cells))
    order = ", ".join(f"k{n} nulls first" for n in range(len(keys)))
    return [cell for (cell,) in DUCKDB.sql(f"select {total} from t group by {key_list(keys)} order by {order}").fetchall()]


def plain(column: pa.ChunkedArray) -> pa.Array:
    """A column without its dictionary, which totals do not keep."""
    if pa.types.is_dictionary(column.type):
        column = column.cast(column.type.value_type)
    return column.combine_chunks()


def is_summable(type_: pa.DataType) -> bool:
    """Sums of 64 bits may outgrow their type. `test_totals.py` has those."""
    return type_ in (pa.int8(), pa.int64(), pa.bool_(), pa.float32(), pa.float64()) or pa.types.is_decimal(type_)


def sums(table: pa.Table, keys: list[str], cells: pa.Array, function: str) -> pa.Array:
    if pa.types.is_floating(cells.type):
        total, type_ = "fsum(x)", pa.float64()
    elif pa.types.is_decimal(cells.type):
        total, type_ = "sum(x)", pa.decimal128(38, cells.type.scale)
    else:
        total, type_ = "sum(x)", pa.int64()

    if function == "mean":
        total, type_ = f"{total}::varchar::double / count(x)", pa.float64()
    return pa.array(per_group(table, keys, cells, total), type_)


def totals_of(table: pa.Table, keys: list[str], name: str, function: str) -> pa.Array:
    cells = plain(table[name])
    # DuckDB needs the cells only to compare or add them.
    marks = cells.is_valid()
    if function == "count":
        return pa.array(per_group(table, keys, marks, "count_if(x)::bigint"), pa.int64())
    if function == "count_distinct":
        return pa.array(per_group(table, keys, cells, "count(distinct x)"), pa.int64())
    if function in ("sum", "mean"):
        return sums(table, keys, cells, function)

    if function == "list":
        rows = pa.array(per_group(table, keys, marks, "list(n order by n)"), pa.list_(pa.int64()))
        return pa.ListArray.from_arrays(rows.offsets, cells.take(rows.values))

    compared = cells if function in ("min", "max") else marks
    return cells.take(pa.array(per_group(table, keys, compared, CHOSEN_ROWS[function]), pa.int64()))


def functions_for(before: Expected, name: str) -> list[str]:
    functions = ["count"]
    if before.is_ordered:
        functions += ["first", "last", "list"]
    if name in key_names(before.table):
        functions += ["count_distinct", "min", "max"]
    if name in names_where(before.table, is_summable):
        functions += ["sum", "mean"] * 2
    return functions


@operation
def agg(chance: random.Random, before: Expected) -> Operation | None:
    table = before.table
    keys = some_of(chance, key_names(table))
    if not keys or any(name.startswith("total") for name in keys):
        return None

    wanted: dict[str, Any] = {}
    for n in range(chance.randint(1, 3)):
        name = chance.choice(table.schema.names)
        wanted[f"total{n}"] = (name, chance.choice(functions_for(before, name)))

    fields = []
    columns = []
    for new_name, (name, function) in {**{key: (key, "first") for key in keys}, **wanted}.items():
        columns.append(totals_of(table, keys, name, function))
        # After a function that declares nothing, only rows tell the types.
        is_inferred = bool(table.schema.field(name).metadata) or not len(table)
        fields.append(pa.field(new_name, columns[-1].type, metadata=INFERRED if is_inferred else None))

    result = pa.Table.from_arrays(columns, schema=pa.schema(fields))
    return Operation(f"group_by({keys}).agg({wanted})", lambda data, _: data.group_by(keys).agg(**wanted), Expected(result))


@operation
def best_rows(chance: random.Random, before: Expected) -> Operation | None:
    sort = sort_by(chance, before)
    head = limit(chance, sort.result) if sort else None
    if not sort or not head:
        return None
    return Operation(f"{sort.text}.{head.text}", lambda data, context: head.apply(sort.apply(data, context), context), head.result)

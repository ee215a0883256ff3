"""The operations that programs draw. Each is done twice: on a Dataset, and on a whole table by another tool."""

from __future__ import annotations

import random
from typing import Any, Callable, NamedTuple, Optional

import duckdb
import gristmill as gm
import polars as pl
import pyarrow as pa
import pyarrow.compute as pc

from oracle.cells import KINDS, python_values, shown
from oracle.sources import INFERRED, as_inferred, concatenated, dataset_of, drawn_source, table_of

# Keeps the random programs from growing by joins.
MAX_ROWS = 300
# DuckDB's connection, with one thread because the tables are tiny.
DUCKDB = duckdb.connect(config={"threads": 1})


class Context(NamedTuple):
    """What an operation on a Dataset needs besides that Dataset."""

    folder: str
    # Harmless options for the user's functions.
    options: dict[str, Any]


class Expected(NamedTuple):
    table: pa.Table
    is_ordered: bool = True


class Operation(NamedTuple):
    text: str
    apply: Callable[[gm.Dataset[Any], Context], gm.Dataset[Any]]
    result: Expected


# Draws an operation for a table, or None if the table has no suitable columns.
Draw = Callable[[random.Random, Expected], Optional[Operation]]
OPERATIONS: dict[str, Draw] = {}


def operation(draw: Draw) -> Draw:
    OPERATIONS[draw.__name__] = draw
    return draw


def some_of(chance: random.Random, names: list[str], maximum: int = 2) -> list[str]:
    return chance.sample(names, min(len(names), chance.randint(1, maximum)))


def names_where(table: pa.Table, test: Callable[[pa.DataType], bool]) -> list[str]:
    return [field.name for field in table.schema if test(field.type)]


def key_names(table: pa.Table) -> list[str]:
    names = names_where(table, lambda type_: any(kind.is_key and kind.values.type == type_ for kind in KINDS.values()))
    return [name for name in names if "nan" not in map(repr, table[name].to_pylist())]


def has_nan(table: pa.Table) -> bool:
    """For pandas, NaN is a missing value."""
    return "nan" in repr(list(table.to_pydict().values()))


def numbered(table: pa.Table, keys: list[str]) -> pa.Table:
    """The key columns for DuckDB, as k0, k1 and so on, with the number of each row as n."""
    columns = {f"k{n}": table[name] for n, name in enumerate(keys)}
    return pa.table({**columns, "n": pa.array(range(len(table)), pa.int64())})


def query(sql: str, **tables: pa.Table) -> list[pa.Array]:
    for name, table in tables.items():
        DUCKDB.register(name, table)
    rows = DUCKDB.sql(sql)
    cells = rows.fetchall()
    return [pa.array([row[n] for row in cells], pa.int64()) for n in range(len(rows.columns))]


def key_list(keys: list[str]) -> str:
    return ", ".join(f"k{n}" for n in range(len(keys)))


def with_cells(table: pa.Table, name: str, cells: Any, is_inferred: bool = True) -> pa.Table:
    field = pa.field(name, cells.type, metadata=INFERRED if is_inferred else None)
    if name in table.schema.names:
        return table.set_column(table.schema.get_field_index(name), field, cells)
    return table.append_column(field, cells)


# Columns.


@operation
def select(chance: random.Random, before: Expected) -> Operation:
    names = some_of(chance, before.table.schema.names, 4)
    return Operation(f"select({names})", lambda data, _: data.select(names), before._replace(table=before.table.select(names)))


@operation
def drop(chance: random.Random, before: Expected) -> Operation | None:
    if before.table.num_columns < 2:
        return None

    name = chance.choice(before.table.schema.names)
    return Operation(f"drop({name!r})", lambda data, _: data.drop(name), before._replace(table=before.table.drop_columns(name)))


@operation
def rename(chance: random.Random, before: Expected) -> Operation | None:
    old = chance.choice(before.table.schema.names)
    names = {old: f"new_{old}"}
    if names[old] in before.table.schema.names:
        return None
    return Operation(f"rename({names})", lambda data, _: data.rename(names), before._replace(table=before.table.rename_columns(names)))


# Rows.


@operation
def sort_by(chance: random.Random, before: Expected) -> Operation | None:
    keys = some_of(chance, key_names(before.table))
    if not keys:
        return None

    reverse = [chance.random() < 0.5 for _ in keys]
    order = ", ".join(f"k{n} {'desc nulls last' if descends else 'nulls first'}" for n, descends in enumerate(reverse))
    (rows,) = query(f"select n from t order by {order}, n", t=numbered(before.table, keys))
    result = before._replace(table=before.table.take(rows))
    return Operation(f"sort_by({keys}, reverse={reverse})", lambda data, _: data.sort_by(keys, reverse=reverse), result)


@operation
def distinct(chance: random.Random, before: Expected) -> Operation | None:
    keys = some_of(chance, key_names(before.table))
    if not keys:
        return None

    (rows,) = query(f"select min(n) from t group by {key_list(keys)}", t=numbered(before.table, keys))
    table = before.table.take(rows)
    if before.is_ordered and chance.random() < 0.6:
        return Operation(f"distinct({keys})", lambda data, _: data.distinct(keys), Expected(table, False))
    return Operation(f"select({keys}).distinct()", lambda data, _: data.select(keys).distinct(), Expected(table.select(keys), False))


@operation
def limit(chance: random.Random, before: Expected) -> Operation | None:
    if not before.is_ordered:
        return None

    n = chance.choice([1, 3, 10])
    return Operation(f"limit({n})", lambda data, _: data.limit(n), Expected(before.table.slice(0, n)))


@operation
def union(chance: random.Random, before: Expected) -> Operation | None:
    source = drawn_source(chance)
    other = table_of(source)
    if any(
        other.schema.field(name).type != before.table.schema.field(name).type
        for name in set(other.schema.names) & set(before.table.schema.names)
    ):
        return None

    table = concatenated([before.table, other])
    for field in other.schema:
        if field.metadata:
            table = with_cells(table, field.name, table[field.name])
    return Operation(f"union({source})", lambda data, context: data.union(dataset_of(source, context.folder)), before._replace(table=table))


@operation
def join(chance: random.Random, before: Expected) -> Operation | None:
    left = before.table
    keys = some_of(chance, [name for name in key_names(left) if name in KINDS and left[name].type == KINDS[name].values.type], 1)
    if not keys:
        return None

    source = drawn_source(chance, keys)
    right = table_of(source)
    if not right.num_columns or right[keys[0]].type != left[keys[0]].type:
        return None
    if any(name.endswith("_right") for name in left.schema.names):
        return None

    how = chance.choice(["inner", "left", "right", "full"])
    left_rows, right_rows = query(f"select l.n, r.n from l {how} join r on l.k0 = r.k0", l=numbered(left, keys), r=numbered(right, keys))
    empties = [pl.DataFrame(schema=dict.fromkeys(side.schema.names, pl.Int8)) for side in (left, right)]
    names = empties[0].join(empties[1], on=keys, how="inner").columns

    lefts = left.take(left_rows)
    rights = right.take(right_rows)
    others = rights.drop_columns(keys)
    fields = [field.with_name(name) for field, name in zip([*lefts.schema, *others.schema], names)]
    table = pa.Table.from_arrays([*lefts.columns, *others.columns], schema=pa.schema(fields))

    (key,) = keys
    both_keys = pa.chunked_array([*lefts[key].chunks, *rights[key].chunks], left[key].type)
    key_rows = [n if row.is_valid else len(table) + n for n, row in enumerate(left_rows)]
    is_inferred = bool(left.schema.field(key).metadata or right.schema.field(key).metadata)
    table = with_cells(table, key, both_keys.take(pa.array(key_rows, pa.int64())), is_inferred)
    if len(table) > MAX_ROWS:
        return None

    method = "join" if how == "inner" else f"{how}_join"
    is_emptied = chance.random() < 0.2
    if is_emptied:
        table = without_matches(how, left, table)

    def apply(data: gm.Dataset[Any], context: Context) -> gm.Dataset[Any]:
        other = dataset_of(source, context.folder)
        if is_emptied:
            other = other.filter(lambda row: False)
        return getattr(data, method)(other, on=keys)

    return Operation(f"{method}({source}{' without rows' if is_emptied else ''}, on={keys})", apply, Expected(table, False))


def without_matches(how: str, left: pa.Table, joined: pa.Table) -> pa.Table:
    """The result of a join whose right side has lost its rows."""
    empty = joined.slice(0, 0)
    if how in ("inner", "right"):
        return empty
    return pa.concat_tables([empty, left], promote_options="default")


# Functions over rows.


@operation
def filter_rows(chance: random.Random, before: Expected) -> Operation:
    name = chance.choice(before.table.schema.names)
    table = before.table.filter(pc.is_valid(before.table[name]))

    def apply(data: gm.Dataset[Any], context: Context) -> gm.Dataset[Any]:
        return data.filter(lambda row: row.get(name) is not None, **context.options)

    return Operation(f"filter({name} is not None)", apply, before._replace(table=table))


@operation
def show_cell(chance: random.Random, before: Expected) -> Operation:
    """Shows the Python value that a function receives."""
    name = chance.choice(before.table.schema.names)
    texts = pa.array(map(shown, python_values(before.table[name])), pa.string())

    def apply(data: gm.Dataset[Any], context: Context) -> gm.Dataset[Any]:
        return data.with_column("shown", lambda row: shown(row.get(name)), **context.options)

    return Operation(f"with_column('shown', {name})", apply, before._replace(table=with_cells(before.table, "shown", texts)))


@operation
def same_rows(chance: random.Random, before: Expected) -> Operation | None:
    """Rows keep their columns through a function that declares them."""
    schema = pa.schema(field.remove_metadata() for field in before.table.schema)
    if "[ns]" in str(schema.types) or pa.null() in schema.types:
        return None

    result = before._replace(table=before.table.cast(schema))
    if chance.random() < 0.5:
        return Operation("map(same, returns)", lambda data, context: data.map(dict, returns=schema, **context.options), result)
    return Operation("map_batches(same, returns)", lambda data, _: data.map_batches(list, size=4, returns=schema), result)


@operation
def undeclared_rows(chance: random.Random, before: Expected) -> Operation | None:
    """A join or a group follows a function whose rows lack their missing fields."""
    table = before.table
    is_plain = all(any(kind.is_plain and kind.values.type == type_ for kind in KINDS.values()) for type_ in table.schema.types)
    if not is_plain or any(column.null_count == len(table) for column in table.columns):
        return None

    following = chance.choice([join, map_groups])(chance, before._replace(table=as_inferred(table)))
    if not following:
        return None

    def apply(data: gm.Dataset[Any], context: Context) -> gm.Dataset[Any]:
        sparse = data.map(lambda row: {name: cell for name, cell in row.items() if cell is not None}, **context.options)
        return following.apply(sparse, context)

    return Operation(f"map(without missing fields).{following.text}", apply, following.result)


@operation
def declared_cell(chance: random.Random, before: Expected) -> Operation | None:
    """Copies a column by a function that declares what it reads and returns."""
    field = chance.choice(list(before.table.schema))
    if "[ns]" in str(field.type) or field.type == pa.null():
        return None

    def apply(data: gm.Dataset[Any], context: Context) -> gm.Dataset[Any]:
        return data.with_column("copy", lambda row: [*row.values()].pop(), reads=[field.name], returns=field.type, **context.options)

    table = with_cells(before.table, "copy", before.table[field.name], is_inferred=False)
    return Operation(f"with_column('copy', reads={field.name}, returns)", apply, before._replace(table=table))


# Functions over frames.


@operation
def column_of_batch(chance: random.Random, before: Expected) -> Operation:
    """Adds a column from a batch. The other columns are not touched."""
    name = chance.choice(before.table.schema.names)
    format_ = chance.choice(["pyarrow", "pandas", "polars", "numpy"])
    size = chance.choice([2, 100])
    table = with_cells(before.table, "seven", pa.array([7] * len(before.table), pa.int64()))

    def apply(data: gm.Dataset[Any], context: Context) -> gm.Dataset[Any]:
        return data.with_column("seven", lambda batch: [7] * len(batch[name]), format=format_, size=size, **context.options)

    return Operation(f"with_column('seven', len({name}), format={format_!r}, size={size})", apply, before._replace(table=table))


def in_batches(text: str, function: Callable[[Any], Any], format_: str, result: Expected) -> Operation:
    return Operation(
        f"map_batches({text}, format={format_!r})",
        lambda data, context: data.map_batches(function, format=format_, size=3, **context.options),
        result,
    )


@operation
def with_pandas(chance: random.Random, before: Expected) -> Operation | None:
    numbers = names_where(before.table, lambda type_: type_ in (pa.int8(), pa.float32(), pa.float64()))
    if not numbers or not len(before.table) or has_nan(before.table):
        return None

    import pandas as pd

    name = chance.choice(numbers)
    text, function = chance.choice(
        [
            ("isna", lambda frame: frame[name].isna()),
            ("as float64", lambda frame: frame[name].astype("float64") / 2),
            ("cut", lambda frame: pd.cut(frame[name].astype("float64"), [-200, 0, 200], labels=["low", "high"])),
        ]
    )
    cells = pa.array(function(before.table.select([name]).to_pandas()), from_pandas=True)
    target = chance.choice([name, "computed"])
    table = with_cells(before.table, target, cells, text == "cut")
    return in_batches(
        f"{target} = {text} of {name}", lambda frame: frame.assign(**{target: function(frame)}), "pandas", before._replace(table=table)
    )


@operation
def with_polars(chance: random.Random, before: Expected) -> Operation | None:
    casts = [(name, pl.Float64) for name in names_where(before.table, lambda type_: type_ in (pa.int8(), pa.float32()))]
    casts += [(name, pl.String) for name in names_where(before.table, pa.types.is_dictionary)]
    casts += [(name, pl.Datetime("us")) for name in names_where(before.table, lambda type_: type_ in (pa.timestamp("ms"), pa.date32()))]
    if not casts or not len(before.table):
        return None

    name, dtype = chance.choice(casts)
    cells = pl.from_arrow(before.table.select([name]))[name].cast(dtype).to_arrow()
    if dtype == pl.String:
        cells = cells.cast(pa.string())
    table = with_cells(before.table, name, cells, False)
    return in_batches(f"cast {name} to {dtype}", lambda frame: frame.cast({name: dtype}), "polars", before._replace(table=table))


@operation
def with_numpy(chance: random.Random, before: Expected) -> Operation | None:
    """Chooses rows by a mask, so that no array comes back as it was."""
    table = before.table
    # Without a row, the mask has no type. NumPy cannot tell NaN from a missing float.
    if not len(table) or has_nan(table):
        return None

    name = chance.choice(table.schema.names)
    table = with_cells(table, "keeps", pc.is_valid(table[name]))
    function = lambda arrays: {name: array[arrays["keeps"]] for name, array in arrays.items()}  # noqa: E731

    def apply(data: gm.Dataset[Any], context: Context) -> gm.Dataset[Any]:
        marked = data.with_column("keeps", lambda row: row.get(name) is not None)
        return marked.map_batches(function, format="numpy", size=3, **context.options)

    return Operation(f"mask of {name} in NumPy", apply, before._replace(table=table.filter(table["keeps"])))


@operation
def query_of_frame(chance: random.Random, before: Expected) -> Operation | None:
    """DuckDB finds the frame by the name of its variable, and sees all of its columns."""
    names = names_where(before.table, lambda type_: type_ in (pa.int64(), pa.string()))
    if not names or not len(before.table):
        return None

    name = chance.choice(names)

    def count_columns(frame: Any) -> list[int]:
        return [len(duckdb.connect().sql("from frame").columns)] * len(frame[name])

    def apply(data: gm.Dataset[Any], _: Context) -> gm.Dataset[Any]:
        return data.with_column("width", count_columns, format="pyarrow")

    widths = pa.array([before.table.num_columns] * len(before.table))
    return Operation(f"with_column('width', SQL and {name})", apply, before._replace(table=with_cells(before.table, "width", widths)))


@operation
def map_groups(chance: random.Random, before: Expected) -> Operation | None:
    """Each group reports its size, its columns, and how many values one column has."""
    keys = some_of(chance, key_names(before.table))
    if not keys:
        return None

    name = chance.choice(before.table.schema.names)
    format_ = chance.choice(["pyarrow", "pandas", "polars"])
    is_missing = pc.is_null(before.table[name], nan_is_null=format_ == "pandas")
    marked = numbered(before.table, keys).append_column("is_missing", is_missing)
    sizes, missing = query(f"select count(*), count_if(is_missing) from t group by {key_list(keys)} order by min(n)", t=marked)
    columns = pa.array([" ".join(sorted(before.table.schema.names))] * len(sizes), pa.string())
    table = pa.table({"size": sizes, "missing": missing, "columns": columns})

    def summary(frame: Any) -> list[dict[str, Any]]:
        if format_ == "pandas":
            names, nulls = frame.columns, int(frame[name].isna().sum())
        elif format_ == "polars":
            names, nulls = frame.columns, frame[name].null_count()
        else:
            names, nulls = frame.schema.names, frame[name].null_count
        return [{"size": len(frame), "missing": nulls, "columns": " ".join(sorted(names))}] if len(frame) else []

    def apply(data: gm.Dataset[Any], context: Context) -> gm.Dataset[Any]:
        return data.group_by(keys).map_groups(summary, format=format_, **context.options)

    result = pa.Table.from_arrays(table.columns, schema=pa.schema(field.with_metadata(INFERRED) for field in table.schema))
    return Operation(f"group_by({keys}).map_groups(summary of {name}, format={format_!r})", apply, Expected(result, False))

"""The columns that `agg` gives, and how the program is told about them."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from gristmill._codec import arrow, schemas
from gristmill._codec.schemas import INFERRED, OF_TABLE, Column
from gristmill._plan.nodes import Aggregate, Schema, Total

if TYPE_CHECKING:
    import pyarrow as pa

COUNTS = ("count", "count_distinct")
# The functions whose result is one of the cells.
CHOICES = ("min", "max", "first", "last")
FUNCTIONS = (*COUNTS, "sum", "mean", "std", *CHOICES, "list")
# The greatest precision of a 256-bit decimal.
WIDE_DECIMAL_DIGITS = 76


def columns_read(aggregate: Aggregate) -> list[str]:
    aggregated = [total.column for total in aggregate.totals if total.column is not None]
    return list(dict.fromkeys([*aggregate.keys, *aggregated]))


def description_of(aggregate: Aggregate, optional: list[str], untyped: list[str]) -> dict[str, Any]:
    """The JSON of `Totals` in engine/src/totals/mod.rs."""
    aggregates = [total._asdict() for total in aggregate.totals]
    return {
        "keys": aggregate.keys,
        "aggregates": aggregates,
        "optional": optional,
        "untyped": untyped,
    }


def with_keys(aggregate: Aggregate) -> list[Total]:
    """All columns of the result. A key is the first of its cells."""
    keys = [Total(name, "first", name) for name in aggregate.keys]
    return [*keys, *aggregate.totals]


def untyped_names(aggregate: Aggregate, schema: Schema) -> list[str]:
    """The columns of the result that hold cells whose type is not certain."""
    names = []
    for total in with_keys(aggregate):
        source = schema.columns.get(total.column or "", Column())
        is_certain = source.origin >= OF_TABLE and bool(source.fields) and arrow.is_installed()
        if not is_certain:
            names.append(total.name)
    return names


def schema_of_totals(aggregate: Aggregate, schema: Schema) -> Schema:
    totals = with_keys(aggregate)
    if not arrow.is_installed():
        return Schema({total.name: Column() for total in totals}, is_closed=True)

    default_origin = OF_TABLE if reads_typed_column(aggregate, schema) else INFERRED
    columns = {}
    for total in totals:
        source = Column() if total.column is None else schema.columns.get(total.column, Column())
        has_own_type = total.function in (*COUNTS, "std")
        columns[total.name] = column_of(total, source, default_origin if has_own_type else None)
    return Schema(columns, is_closed=True)


def reads_typed_column(aggregate: Aggregate, schema: Schema) -> bool:
    read = [schema.columns.get(name, Column()) for name in columns_read(aggregate)]
    return any(column.origin >= OF_TABLE for column in read)


def column_of(total: Total, source: Column, origin: int | None) -> Column:
    """The column of a total. Without `origin`, its type is as certain as that of its `source`."""
    import pyarrow

    field = field_of(total, schemas.field_of(total.name, source))
    if field is None:
        return Column()

    schema = pyarrow.schema([field.with_nullable(True)])
    return schemas.columns_in(schema, source.origin if origin is None else origin)[total.name]


def field_of(total: Total, source: pa.Field | None) -> pa.Field | None:
    """The field that `result_types` in engine/src/totals/mod.rs gives to a total."""
    import pyarrow

    if total.function in COUNTS:
        return pyarrow.field(total.name, pyarrow.int64())
    if total.function == "std":
        return pyarrow.field(total.name, pyarrow.float64())
    if source is None:
        return None

    # The order of categories is not kept, so their type would claim too much.
    if pyarrow.types.is_dictionary(source.type):
        source = source.with_type(source.type.value_type)
    if total.function in CHOICES:
        return source
    if total.function == "list":
        item = source.with_name("element").with_nullable(True)
        return pyarrow.field(total.name, pyarrow.list_(item))

    type_ = type_of_sum(source.type)
    if type_ is not None and total.function == "mean":
        is_duration = pyarrow.types.is_duration(type_)
        type_ = pyarrow.duration("us") if is_duration else pyarrow.float64()
    return None if type_ is None else pyarrow.field(total.name, type_)


def type_of_sum(type_: pa.DataType) -> pa.DataType | None:
    import pyarrow
    from pyarrow import types

    if types.is_uint64(type_) or types.is_duration(type_) or types.is_null(type_):
        return type_
    if types.is_integer(type_) or types.is_boolean(type_):
        return pyarrow.int64()
    if types.is_floating(type_):
        return pyarrow.float64()
    if types.is_decimal256(type_):
        return pyarrow.decimal256(WIDE_DECIMAL_DIGITS, type_.scale)
    if types.is_decimal(type_):
        return pyarrow.decimal128(arrow.DECIMAL_DIGITS, type_.scale)
    return None


def input_types(aggregate: Aggregate, schema: Schema) -> dict[str, Any]:
    """The columns that the totals read and whose types are certain, as the program takes them."""
    read = {name: schema.columns.get(name, Column()) for name in columns_read(aggregate)}
    typed = {name: column for name, column in read.items() if column.origin >= OF_TABLE}
    return schemas.described(typed if arrow.is_installed() else {})

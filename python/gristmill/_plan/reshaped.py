"""The schemas after `explode`, `unnest`, `cast` and `with_row_index`.

Without pyarrow, the plan cannot look into a type. The types of new columns are then unknown, and so
are the names that `unnest` gives.
"""

from __future__ import annotations

from dataclasses import replace
from typing import TYPE_CHECKING

from gristmill._codec import arrow, nested, schemas
from gristmill._codec.schemas import DECLARED, INFERRED, OF_TABLE, Column, Columns, StoredField
from gristmill._operators.numbering import taken_index
from gristmill._plan import nodes
from gristmill._plan.nodes import Schema

if TYPE_CHECKING:
    import pyarrow as pa

# The type that the program infers for empty dictionaries, because Parquet has no empty structs.
EMPTY_STRUCT = "struct<_: null>"


def fields_in(name: str, column: Column) -> list[pa.Field]:
    """The column's field in each of its inputs. Empty if its type is not known."""
    if not arrow.is_installed():
        return []
    return [schemas.parsed(stream).field(old).with_name(name) for stream, old in column.fields]


def stored(fields: list[pa.Field]) -> tuple[StoredField, ...]:
    import pyarrow

    found = [(schemas.serialised(pyarrow.schema([field])), field.name) for field in fields]
    return tuple(dict.fromkeys(found))


def exploded(explode: nodes.Explode, schema: Schema) -> Schema:
    columns = dict(schema.columns)
    for name in explode.names:
        column = columns.get(name, Column())
        fields = fields_in(name, column)
        if column.origin == INFERRED and not all(map(nested.holds_lists, fields)):
            # The rows decide: Python's tuples may have been taken for structs.
            fields = []

        items = [nested.item_field(field) for field in fields]
        columns[name] = Column(stored(items), column.origin) if items else Column()

    is_ordered = schema.is_ordered and columns.keys() == schema.columns.keys()
    return replace(schema, columns=columns, is_ordered=is_ordered)


def unnested(unnest: nodes.Unnest, schema: Schema) -> Schema:
    columns: Columns = {}
    is_closed = schema.is_closed
    for name, column in schema.columns.items():
        if name not in unnest.names:
            nested.add_columns(columns, {name: column})
        elif shows_fields(name, column):
            nested.add_columns(columns, columns_within(name, column, unnest.separator))
        else:
            is_closed = False

    is_ordered = schema.is_ordered and is_closed
    return replace(schema, columns=columns, is_closed=is_closed, is_ordered=is_ordered)


def shows_fields(name: str, column: Column) -> bool:
    """Whether the column's type tells its fields. Arrow's type null, for no values, does not."""
    return any(arrow.name_of(field.type) != "null" for field in fields_in(name, column))


def columns_within(name: str, column: Column, separator: str | None) -> Columns:
    """The fields of a column of structs, as columns."""
    structs = fields_in(name, column)
    children: dict[str, list[pa.Field]] = {}
    for struct in structs:
        if column.origin == INFERRED and str(struct.type) == EMPTY_STRUCT:
            continue
        for child in nested.struct_fields(struct, separator):
            children.setdefault(child.name, []).append(child)

    # Only the structs of a table are sure to have all of their fields.
    is_uneven = column.may_be_absent or column.origin == INFERRED
    return {
        new_name: Column(stored(fields), column.origin, is_uneven or len(fields) < len(structs))
        for new_name, fields in children.items()
    }


def with_casts(cast: nodes.Cast, schema: Schema) -> Schema:
    is_ordered = schema.is_ordered and cast.columns.keys() <= schema.columns.keys()
    columns = cast.columns if arrow.is_installed() else dict.fromkeys(cast.columns, Column())
    return replace(schema, columns={**schema.columns, **columns}, is_ordered=is_ordered)


def with_index(index: nodes.RowIndex, schema: Schema) -> Schema:
    if index.name in schema.columns:
        raise taken_index(index.name)

    column = Column()
    if arrow.is_installed():
        # A declared type would make dictionaries pass through Arrow, which may not hold them.
        has_table = any(other.origin >= OF_TABLE for other in schema.columns.values())
        column = schemas.column_of_alias("int64", DECLARED if has_table else INFERRED)
    return replace(schema, columns={index.name: column, **schema.columns})

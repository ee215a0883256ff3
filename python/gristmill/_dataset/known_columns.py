"""The columns of a Dataset that can be shown at once, without calling a user function.

The sources' columns come from `source_columns.py` and from the samples of lists. `_plan/schema.py`
derives all others from them. A type from a table or a declaration has Arrow's name, such as `int8`.
A type from Python's values has Python's name.
"""

from __future__ import annotations

import time
from dataclasses import replace
from typing import Any, Mapping, NamedTuple

from gristmill._client import places
from gristmill._client.value_types import Sample, common_name
from gristmill._codec import arrow, schemas
from gristmill._codec.nested import LISTS
from gristmill._codec.schemas import INFERRED, OF_TABLE, Column
from gristmill._dataset import source_columns
from gristmill._dataset.annotations import TYPE_NAMES
from gristmill._operators import each
from gristmill._plan import nodes
from gristmill._plan.graph import VALUES, Files
from gristmill._plan.nodes import OPEN, Node, Schema
from gristmill._plan.probing import named_columns
from gristmill._plan.schema import Depth, Resolver, Sources, schema_after

UNKNOWN_TYPE = "?"
# A field with this stream has no type of Arrow. Its name is the name of a type of Python.
PYTHON_TYPE = b""
ARROW_NAMES = {class_.__name__: name for class_, name in TYPE_NAMES.items()}
PYTHON_NAMES = {name: python_name for python_name, name in ARROW_NAMES.items()}
# Plainer spellings for some of Arrow's names.
RESPELLINGS = {
    "double": "float64",
    "float": "float32",
    "halffloat": "float16",
    "date32[day]": "date32",
}


class KnownColumns(NamedTuple):
    # The name of each column's type, or `UNKNOWN_TYPE`.
    types: dict[Any, str]
    # Those of `types` that do not depend on values.
    table_types: dict[Any, str]
    # Whether there are no other columns.
    is_complete: bool


def known_columns(last: Node, tables_only: bool = False) -> KnownColumns:
    """Never raises: the next action reports what is wrong with a file or a plan.

    With `tables_only`, it opens only the files that store types.
    """
    try:
        newest_first = reversed(list(nodes.nodes_of(last)))
        place = places.current(node.created_within for node in newest_first)
        resolver = DisplayResolver(DisplaySources(place, tables_only))
        schema = resolver.schema_of(last, Depth.ALL)
        types = {name: type_name_of(name, column) for name, column in schema.columns.items()}
    except Exception:
        return KnownColumns({}, {}, is_complete=False)

    table_types = {}
    for name, column in schema.columns.items():
        if column.origin >= OF_TABLE and types[name] != UNKNOWN_TYPE:
            table_types[name] = types[name]
    return KnownColumns(types, table_types, schema.is_closed)


class DisplaySources(Sources):
    def __init__(self, place: places.Place, tables_only: bool) -> None:
        self.place = place
        self.formats = ("parquet",) if tables_only else ("parquet", "csv", "json")
        self.deadline = time.monotonic() + source_columns.TIMEOUT

    def schema_of(self, read: nodes.ReadFiles | nodes.ReadStored, depth: Depth) -> Schema:
        if isinstance(read, nodes.ReadStored):
            return schema_of_stored(read)

        files = read.files
        if files.name == "text":
            return schema_of_types({"value": "str"}, is_closed=True)

        found = OPEN
        is_late = time.monotonic() > self.deadline
        if files.name in self.formats and not read.decoder and not is_late:
            found = source_columns.find_columns(self.place, files)
        if not found.columns:
            return named_columns(files)
        return with_declared_types(files, found) if files.name == "csv" else found


class DisplayResolver(Resolver):
    """Gives types of Arrow to the operations that look into the types of their input."""

    def resolve(self, node: Node, depth: Depth) -> Schema:
        if is_read_files(node.operation):
            return schema_of_types({"path": "str", "bytes": "bytes"}, is_closed=True)
        if not isinstance(node.operation, (nodes.Aggregate, nodes.Explode, nodes.Unnest)):
            return super().resolve(node, depth)

        (input_,) = node.inputs
        schema = self.schema_of(input_, depth)
        columns = {name: with_arrow_type(name, column) for name, column in schema.columns.items()}
        return schema_after(node.operation, [replace(schema, columns=columns)])


def is_read_files(operation: nodes.Operation) -> bool:
    if not isinstance(operation, nodes.Transform):
        return False
    return any(isinstance(operator, each.WithPath) for operator in operation.operators)


def schema_of_types(types: Mapping[Any, str | None], is_closed: bool) -> Schema:
    """`types` has the names of Python's types, or None for a type that is not known."""
    columns = {}
    for name, type_name in types.items():
        columns[name] = Column(((PYTHON_TYPE, type_name),)) if type_name else Column()
    return Schema(columns, is_closed and bool(columns))


def schema_of_sample(sample: Sample) -> Schema:
    return schema_of_types(sample.types(), sample.is_complete)


def schema_of_stored(read: nodes.ReadStored) -> Schema:
    if any(isinstance(operator, each.Ranges) for operator in read.operators):
        return schema_of_types({"value": "int"}, is_closed=True)
    if read.stored.sample and read.operators == (VALUES,):
        return schema_of_sample(read.stored.sample)
    return read.schema


def with_declared_types(files: Files, found: Schema) -> Schema:
    declared = files.settings.get("types", {})
    other_type = files.settings.get("other_type", {"kind": "str"})
    types = {}
    for name in found.columns:
        kind = declared.get(name, other_type)["kind"]
        types[name] = None if kind == "infer" else kind
    return schema_of_types(types, found.is_closed)


def has_python_type(column: Column) -> bool:
    return any(stream == PYTHON_TYPE for stream, _ in column.fields)


def with_arrow_type(name: str, column: Column) -> Column:
    if not has_python_type(column):
        return column

    arrow_name = ARROW_NAMES.get(type_name_of(name, column))
    if not arrow_name or not arrow.is_installed():
        return Column()

    import pyarrow

    schema = pyarrow.schema([(name, pyarrow.type_for_alias(arrow_name))])
    return schemas.columns_in(schema, INFERRED)[name]


def type_name_of(name: Any, column: Column) -> str:
    if has_python_type(column):
        if not all(stream == PYTHON_TYPE for stream, _ in column.fields):
            return UNKNOWN_TYPE
        return common_name({type_name for _, type_name in column.fields})

    field = schemas.field_of(name, column) if column.fields and arrow.is_installed() else None
    if field is None:
        return UNKNOWN_TYPE

    if column.origin == INFERRED:
        return python_type_name(field.type)
    return arrow_type_name(field.type)


def python_type_name(type_: Any) -> str:
    if arrow.name_of(type_) in LISTS:
        return f"list[{python_type_name(type_.value_type)}]"

    arrow_name = arrow_type_name(type_)
    return "dict" if arrow_name == "struct" else PYTHON_NAMES.get(arrow_name, arrow_name)


def arrow_type_name(type_: Any) -> str:
    family = arrow.name_of(type_)
    if family in LISTS:
        return f"list[{arrow_type_name(type_.value_type)}]"
    if family in ("struct", "map", "dictionary"):
        return family
    return RESPELLINGS.get(str(type_), str(type_))

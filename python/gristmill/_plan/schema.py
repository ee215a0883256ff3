"""Resolves the columns of each node from those of its inputs.

A source is asked for its columns only when an operation needs them, and no more of it is read than
that operation needs. The results of a function have no known columns, unless it declares them.
"""

from __future__ import annotations

import enum
from dataclasses import replace
from typing import TYPE_CHECKING, Container, Iterable, Sequence

from gristmill._client.stored import Stored
from gristmill._codec import schemas
from gristmill._codec.schemas import OF_TABLE, Column, Columns
from gristmill._codec.tables import missing_column
from gristmill._plan import nodes, reshaped
from gristmill._plan.graph import Files, Flow
from gristmill._plan.nodes import OPEN, Node, Operation, Schema, nodes_of
from gristmill._plan.totals import schema_of_totals
from gristmill._script.subscripts import fields_read

if TYPE_CHECKING:
    import pyarrow as pa


class Depth(enum.IntEnum):
    """How much of a source is read to find its columns."""

    # Only the footers of Parquet files.
    FOOTERS = 0
    # Also headers of CSV, stored records, and the first records of JSON.
    SAMPLE = 1
    # Also all records of JSON.
    ALL = 2


class Sources:
    """What is known about files and stored records without reading them. `Prober` reads them."""

    def schema_of(self, read: nodes.ReadFiles | nodes.ReadStored, depth: Depth) -> Schema:
        return read.schema if isinstance(read, nodes.ReadStored) else OPEN

    def completed(self, read: nodes.ReadFiles) -> Files:
        """The source, with inferred types, and with nulls for named columns that a file lacks."""
        return read.files

    def task_sizes(self, source: Stored | Node, flow: Flow) -> dict[int, int]:
        """The number of records in each task of a flow that only reads `source`, by task number."""
        return {}


class Resolver:
    def __init__(self, sources: Sources, inspects_keys: bool = False) -> None:
        """With `inspects_keys`, jobs look at the keys whose types the plan does not know."""
        self.sources = sources
        self.inspects_keys = inspects_keys
        # The nodes that must be stored, so that their keys can be inspected.
        self.to_inspect: set[Node] = set()
        self.resolved: dict[Depth, dict[Node, Schema]] = {depth: {} for depth in Depth}
        # The nodes whose columns are found in their stored records.
        self.stored: dict[Node, nodes.ReadStored] = {}
        # The nodes of which an operation needs more columns than are known.
        self.unresolved: set[Node] = set()

    def schema_of(self, last: Node, depth: Depth) -> Schema:
        resolved = self.resolved[depth]
        if last in resolved:
            return resolved[last]

        for node in nodes_of(last, ends=Ends(resolved, self.stored)):
            if node not in resolved:
                resolved[node] = self.resolve(node, depth)
        return resolved[last]

    def resolve(self, node: Node, depth: Depth) -> Schema:
        operation = self.stored.get(node, node.operation)
        if isinstance(operation, (nodes.ReadFiles, nodes.ReadStored)):
            return self.sources.schema_of(operation, depth)
        if makes_new_records(operation):
            return schema_of_new_records(operation)

        # A join's names depend on all columns of both sides.
        if isinstance(operation, nodes.JoinRows):
            depth = Depth.ALL
        # A later record may have a struct with further fields.
        if isinstance(operation, nodes.Unnest) and depth is Depth.SAMPLE:
            depth = Depth.ALL

        inputs = [self.schema_of(input_, depth) for input_ in node.inputs]
        return schema_after(operation, inputs)

    def with_names(self, node: Node, names: Iterable[str], advice: str = "") -> Schema:
        """The schema of a node, read deeply enough to find these names.

        Raises:
            KeyError: The node's columns are known, and one of the names is not among them.
        """
        names = list(names)
        schema = self.schema_of(node, Depth.SAMPLE)
        if not schema.is_closed and not all(name in schema.columns for name in names):
            schema = self.schema_of(node, Depth.ALL)

        for name in names:
            if name in schema.columns:
                continue
            if schema.is_closed:
                raise missing_column(name, schema.columns, advice)
            self.add_unresolved(node)
        return schema

    def with_all_names(self, node: Node) -> Schema:
        schema = self.schema_of(node, Depth.ALL)
        if not schema.is_closed:
            self.add_unresolved(node)
        return schema

    def add_unresolved(self, node: Node) -> None:
        if isinstance(node.operation, nodes.GroupKeys):
            # Unresolved nodes get stored, and a table would lose its keys. So take the rows before.
            (node,) = node.inputs
        self.unresolved.add(node)

    def best_known(self, node: Node) -> Schema:
        """The fullest schema that has been resolved, or else what footers tell."""
        for depth in (Depth.ALL, Depth.SAMPLE):
            schema = self.resolved[depth].get(node, OPEN)
            if schema.is_closed:
                return schema
        return self.schema_of(node, Depth.FOOTERS)

    def to_keep(self, node: Node) -> Schema:
        """The schema that is kept with a node's stored records, which may not show all columns."""
        if may_hide_columns(node):
            return self.schema_of(node, Depth.ALL)
        return self.best_known(node)

    def read_from(self, node: Node, stored: nodes.ReadStored) -> None:
        self.stored[node] = stored
        self.forget()

    def forget(self) -> None:
        """Resolves nodes anew. A cache that was just filled may know more than its inputs did."""
        for resolved in self.resolved.values():
            resolved.clear()


class Ends:
    """The nodes whose schema does not need those of their inputs."""

    def __init__(self, *known: Container[Node]) -> None:
        self.known = known

    def __contains__(self, node: object) -> bool:
        assert isinstance(node, Node)
        return any(node in known for known in self.known) or makes_new_records(node.operation)


def may_hide_columns(last: Node) -> bool:
    """Whether the records of a node may not show all of their columns and types."""
    return any(hides_columns(node.operation) for node in nodes_of(last, ends=Ends()))


def hides_columns(operation: Operation) -> bool:
    if isinstance(operation, nodes.MapGroups):
        operation = operation.call
    if isinstance(operation, nodes.Call):
        return operation.returns is not None or operation.function.method == "filter"
    if isinstance(operation, nodes.ReadStored):
        return any(column.varies() for column in operation.schema.columns.values())
    return operation.drops_rows or isinstance(operation, (nodes.Cast, nodes.RowIndex))


def makes_new_records(operation: Operation) -> bool:
    if isinstance(operation, nodes.Call):
        function = operation.function
        return function.method != "filter" and function.column is None

    kinds = (nodes.ReadDataset, nodes.MapGroups, nodes.Transform, nodes.ByKey, nodes.JoinPairs)
    return isinstance(operation, kinds)


def schema_of_new_records(operation: Operation) -> Schema:
    if isinstance(operation, nodes.ReadDataset):
        return schema_of_table(operation.scan.chosen)

    if isinstance(operation, nodes.MapGroups):
        operation = operation.call
    if isinstance(operation, nodes.Call) and operation.returns is not None:
        return Schema(operation.returns, is_closed=True)
    return OPEN


def schema_of_table(schema: pa.Schema) -> Schema:
    columns = schemas.columns_in(schema, OF_TABLE)
    return Schema(columns, is_closed=True, streams=(schemas.serialised(schema),))


def schema_after(operation: Operation, inputs: Sequence[Schema]) -> Schema:
    if isinstance(operation, nodes.Union):
        return united(*inputs)
    if isinstance(operation, nodes.JoinRows):
        return joined(operation, *inputs)
    if isinstance(operation, nodes.SemiJoin):
        return inputs[0]

    (schema,) = inputs
    columns = schema.columns
    if isinstance(operation, nodes.Call):
        return schema_after_call(operation, schema)

    if isinstance(operation, nodes.Aggregate):
        return schema_of_totals(operation, schema)

    if isinstance(operation, nodes.Select):
        selected = {name: columns.get(name, Column()) for name in operation.names}
        return replace(schema, columns=selected, is_closed=True, is_ordered=True)

    if isinstance(operation, nodes.Drop):
        kept = {name: column for name, column in columns.items() if name not in operation.names}
        return replace(schema, columns=kept)

    if isinstance(operation, nodes.Rename):
        return replace(schema, columns=renamed(columns, operation.names))

    if isinstance(operation, nodes.Explode):
        return reshaped.exploded(operation, schema)
    if isinstance(operation, nodes.Unnest):
        return reshaped.unnested(operation, schema)
    if isinstance(operation, nodes.Cast):
        return reshaped.with_casts(operation, schema)
    if isinstance(operation, nodes.RowIndex):
        return reshaped.with_index(operation, schema)

    capture = nodes.capture_of(operation)
    if capture and fields_read(capture.function) is None:
        # A key function may add fields to its row.
        return replace(schema, is_closed=False)
    return schema


def schema_after_call(call: nodes.Call, schema: Schema) -> Schema:
    """The schema after `filter` or `with_column`."""
    function = call.function
    columns = schema.columns
    if function.column is not None:
        new_columns = call.returns or {function.column: Column()}
        columns = {**columns, **new_columns}

    may_add_fields = not function.is_batched and function.proof().fields is None
    return replace(schema, columns=columns, is_closed=schema.is_closed and not may_add_fields)


def renamed(columns: Columns, names: dict[str, str]) -> Columns:
    result: Columns = {}
    for name, column in columns.items():
        new_name = names.get(name, name)
        if new_name in result:
            # No row may have both, which the operator checks. So this merges an old and a new name.
            column = merged(result[new_name], column)
        result[new_name] = column
    return result


def merged(first: Column, second: Column) -> Column:
    fields: tuple[schemas.StoredField, ...] = ()
    if first.fields and second.fields:
        fields = tuple(dict.fromkeys(first.fields + second.fields))

    return Column(
        fields,
        max(first.origin, second.origin),
        first.may_be_absent or second.may_be_absent,
        first.is_padded or second.is_padded,
    )


def united(first: Schema, second: Schema) -> Schema:
    columns: Columns = {}
    for name, column in {**first.columns, **second.columns}.items():
        if name in first.columns and name in second.columns:
            columns[name] = merged(first.columns[name], column)
        else:
            columns[name] = column._replace(may_be_absent=True)

    is_closed = first.is_closed and second.is_closed
    return Schema(columns, is_closed, first.streams + second.streams, first.is_ordered)


def suffixed_names(join: nodes.JoinRows, left: Schema, right: Schema) -> dict[str, str]:
    """The new name of each right column whose name the left side has too."""
    shared_keys = join.shared_keys()
    return {
        name: name + join.suffix
        for name in right.columns
        if name in left.columns and name not in shared_keys
    }


def joined(join: nodes.JoinRows, left: Schema, right: Schema) -> Schema:
    columns = padded(left.columns) if join.how in ("right", "full") else dict(left.columns)
    right_columns = padded(right.columns) if join.how in ("left", "full") else right.columns
    new_names = suffixed_names(join, left, right)
    shared_keys = join.shared_keys()
    for name, column in right_columns.items():
        if name not in shared_keys:
            # An unknown left column of this name would move the right one to another name.
            is_certain = left.is_closed or name in new_names
            columns[new_names.get(name, name)] = column if is_certain else unsure(column)
        elif join.how == "right":
            columns[name] = column
        elif join.how == "full" and name in columns:
            columns[name] = merged(columns[name], column)

    is_closed = left.is_closed and right.is_closed
    return Schema(columns, is_closed, left.streams + right.streams, left.is_ordered)


def padded(columns: Columns) -> Columns:
    return {name: column._replace(is_padded=True) for name, column in columns.items()}


def unsure(column: Column) -> Column:
    """A column that exists, but whose name may hold the cells of another column."""
    return Column(may_be_absent=column.may_be_absent)


def as_arrow_schema(schema: Schema) -> pa.Schema | None:
    """The schema for pyarrow, or None unless all columns and their types are known."""
    import pyarrow

    fields = [schemas.field_of(name, column) for name, column in schema.columns.items()]
    if not schema.is_closed or any(field is None for field in fields):
        return None

    # As in the writers, an entry is dropped if the inputs disagree on its value.
    metadata: dict[bytes, bytes] = {}
    disputed = set()
    for stream in schema.streams:
        for key, value in (schemas.parsed(stream).metadata or {}).items():
            if metadata.setdefault(key, value) != value:
                disputed.add(key)

    agreed = {key: value for key, value in metadata.items() if key not in disputed}
    return pyarrow.schema(fields, agreed or None)

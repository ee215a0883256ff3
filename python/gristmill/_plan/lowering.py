"""Turns the nodes of a logical plan into flows of operators, which `planner.py` fuses into steps.

This is where the plan's knowledge of columns reaches the tasks. An operation on columns that all
rows have gets the same operators as if nothing were known.
"""

from __future__ import annotations

from typing import Any, Callable, Container, Iterable, Mapping, Sequence

from gristmill._codec import arrow, keys
from gristmill._codec.declared_results import marked_fields
from gristmill._codec.schemas import OF_TABLE, Columns, declared_in
from gristmill._operators import (
    batches,
    chains,
    columns,
    combine,
    declared,
    each,
    ends,
    groups,
    limits,
    readings,
)
from gristmill._operators.base import Operator
from gristmill._operators.totals import Totals
from gristmill._plan import (
    joining,
    matching,
    narrow_groups,
    nodes,
    orders,
    physical,
    reshaping,
    totals,
)
from gristmill._plan.category_filters import with_category_filters
from gristmill._plan.graph import VALUES, Flow, Step
from gristmill._plan.inference import reader_of
from gristmill._plan.inspection import Inspector
from gristmill._plan.jobs import limited_sort
from gristmill._plan.nodes import Key, Node, Schema, nodes_of
from gristmill._plan.origins import unites_sources
from gristmill._plan.schema import Depth, Resolver, may_hide_columns

NOT_STRICT = "to allow that, add strict=False"
# The operator of each method, for a function without options.
PLAIN_OPERATORS: dict[str, type[each.Calling]] = {
    "map": each.Map,
    "filter": each.Filter,
    "flat_map": each.FlatMap,
    "map_values": each.MapValues,
}


class Lowering:
    def __init__(
        self, resolver: Resolver, read_to_the_end: Container[Node], shows_cells: bool = True
    ) -> None:
        """Only for the nodes in `read_to_the_end` may a whole source be read for its columns.

        Without `shows_cells`, neither a function nor the caller gets a cell as a value of Python.
        """
        self.shows_cells = shows_cells
        self.resolver = resolver
        self.inspector = Inspector(resolver)
        self.read_to_the_end = read_to_the_end
        # In the current job: the sort of which only some records are needed, with their number.
        self.limits: dict[Node, int] = {}

    def flow_of(
        self, last: Node, stored: Mapping[Node, nodes.ReadStored], take: int | None = None
    ) -> Flow:
        """`stored` has the nodes that earlier jobs of the action have computed. With `take`, only
        that many first records are needed.
        """
        if isinstance(last.operation, nodes.Head):
            take = last.operation.n
        sort = limited_sort(last, ends=stored)
        self.limits = {sort: take} if sort and take else {}

        flows: dict[Node, Flow] = {}
        for node in nodes_of(last, ends=stored):
            if node in stored:
                flows[node] = self.read_stored(stored[node], node)
                continue

            lower = METHODS[type(node.operation)]
            inputs = [flows[input_] for input_ in node.inputs]
            flows[node] = lower(self, node.operation, node, *inputs)
        return flows[last]

    def schema_of_cache(self, node: Node) -> Schema:
        """The schema that is kept with a node's records, once its inputs are forgotten."""
        return orders.with_orders(self.inspector, node, self.resolver.to_keep(node))

    # Sources.

    def read_files(self, read: nodes.ReadFiles, _: Node) -> Flow:
        files = self.resolver.sources.completed(read)
        if files.name == "parquet":
            files = with_category_filters(self.inspector, read, files)
        if read.decoder:
            return Flow(files, (read.decoder,))
        if files.name == "csv":
            return Flow(files, (reader_of(files),), is_table=files.is_table())

        is_parquet = files.name == "parquet"
        is_json = files.name == "json" and not files.settings.get("columns")
        return Flow(files, (each.Read(is_parquet, is_json),), is_table=is_parquet)

    def read_stored(self, read: nodes.ReadStored, _: Node) -> Flow:
        if read.to_rows and self.shows_cells:
            return Flow(read.stored, (*read.operators, read.to_rows))
        return Flow(read.stored, read.operators, is_table=read.is_table)

    def read_dataset(self, read: nodes.ReadDataset, _: Node) -> Flow:
        return Flow(read.pieces, (read.scan,), is_table=True)

    # Functions.

    def call(self, call: nodes.Call, node: Node, flow: Flow) -> Flow:
        operators: list[Operator] = []
        if call.function.is_batched:
            operators.append(batcher_of(call, flow, self.columns_for(call, node) or {}))

        operators += self.calling(call, node, dropped={})
        return Flow(flow, tuple(operators), call.capture)

    def map_groups(self, map_groups: nodes.MapGroups, node: Node, keyed: Flow) -> Flow:
        call = map_groups.call
        (group_keys,) = node.inputs
        unread = narrow_groups.unread_columns(call, group_keys, self.resolver)
        if unread:
            keyed = narrow_groups.without_columns(keyed, unread)

        step = Step("group_by", (keyed,), descends=False, marks_keys=True)
        grouping = (batches.Marked(), batches.Groups(call.function.format))
        operators = (*grouping, *self.calling(call, node, unread))
        return Flow(step, operators, call.capture, is_table=True)

    def calling(self, call: nodes.Call, node: Node, dropped: Columns) -> list[Operator]:
        """The operators that call a function, and that pass on its results.

        `dropped` has the columns that were taken from its records because it does not read them.
        """
        function = call.function._replace(columns=self.columns_for(call, node))
        operators: list[Operator]
        if not call.is_plain:
            operators = [chains.Call(function._replace(returns=call.returns))]
        elif function.is_batched:
            kind = batches.MapGroups if function.method == "map_groups" else batches.MapBatches
            operators = [kind.of(function)]
        elif function.column is not None:
            operators = [columns.WithColumn(function.call, function.column)]
        else:
            operators = [PLAIN_OPERATORS[function.method](function.call)]

        if function.is_batched and call.returns and marked_fields(call.returns):
            operators.append(declared.RequiredParts(call.returns))
        if function.is_batched:
            operators.append(narrow_groups.unpack_for(call, dropped))
        if call.returns is not None:
            operators.append(declared.operator_for(function, call.returns))
        return operators

    def columns_for(self, call: nodes.Call, node: Node) -> Columns | None:
        """The columns of a function's argument, or None if its records need no change."""
        function = call.function
        (input_,) = node.inputs
        takes_frames = function.is_batched and function.format != "list"
        if function.reads is None and not takes_frames:
            return None

        schema = self.resolver.with_names(input_, function.reads or ())
        if takes_frames and input_ in self.read_to_the_end:
            schema = self.resolver.with_all_names(input_)

        known = schema.columns
        if function.reads is not None:
            known = {name: known[name] for name in function.reads if name in known}
        return known if any(column.varies() for column in known.values()) else None

    def transform(self, transform: nodes.Transform, _: Node, flow: Flow) -> Flow:
        return Flow(flow, transform.operators, transform.capture)

    # Columns.

    def select(self, select: nodes.Select, node: Node, flow: Flow) -> Flow:
        absent = self.absent_among(select.names, node.inputs[0])
        return Flow(filled(flow, absent), (columns.Select(select.names),))

    def drop(self, drop: nodes.Drop, node: Node, flow: Flow) -> Flow:
        if drop.is_strict:
            absent = self.absent_among(drop.names, node.inputs[0], NOT_STRICT)
            flow = filled(flow, absent)
        return Flow(flow, (columns.Drop(drop.names, drop.is_strict),))

    def rename(self, rename: nodes.Rename, node: Node, flow: Flow) -> Flow:
        checks_rows = rename.is_strict
        if rename.is_strict:
            known = self.resolver.with_names(node.inputs[0], rename.names, NOT_STRICT).columns
            # An absent field stays absent, so that a rename can merge an old name into a new one.
            are_known = all(name in known for name in rename.names)
            checks_rows = not (are_known and may_be_absent(rename.names, known))
        return Flow(flow, (columns.Rename(rename.names, checks_rows),))

    def require(self, require: nodes.Require, node: Node, flow: Flow) -> Flow:
        return filled(flow, self.absent_among(require.names, node.inputs[0]))

    def as_tables(self, _: nodes.AsTables, node: Node, flow: Flow) -> Flow:
        # Unless rows are dropped, each file shows its columns to the writer.
        if not may_hide_columns(node):
            return flow

        schema = self.resolver.best_known(node)
        known = schema.columns
        typed = {name: column for name, column in known.items() if column.origin >= OF_TABLE}
        absent = may_be_absent(typed, known)
        if not (absent or declared_in(typed)) or not arrow.is_installed():
            return flow

        # `Fill` lets a table arrive as a view, which needs no pyarrow if it can stay as it is.
        return Flow(flow, (columns.Fill(absent), declared.Conform(known, schema.is_ordered)))

    def absent_among(self, names: Iterable[str], node: Node, advice: str = "") -> list[str]:
        """Checks the names, and returns those of the node's columns that some rows lack."""
        known = self.resolver.with_names(node, names, advice).columns
        return may_be_absent(names, known)

    # Rows.

    def sample(self, sample: nodes.Sample, _: Node, flow: Flow) -> Flow:
        return Flow(flow, (sample.operator,))

    def head(self, head: nodes.Head, _: Node, flow: Flow) -> Flow:
        return Flow(flow, (limits.Head(head.n),))

    def limit(self, limit: nodes.Limit, _: Node, flow: Flow) -> Flow:
        return Flow(in_parts(flow, 1), (limits.Limit(limit.n),))

    # Shuffles.

    def sort(self, sort: nodes.Sort, node: Node, flow: Flow) -> Flow:
        key = sort.key
        if key.names:
            keyed = self.in_order_of(key.names, node, flow)
        else:
            function = key.capture.function if key.capture else combine.same
            keyed = Flow(flow, (each.SortKeyed(function),), key.capture)
        return ordered(keyed, sort.descends, self.limits.get(node))

    def in_order_of(self, names: list[str], node: Node, flow: Flow) -> Flow:
        """Gives each record the key by which these columns sort it."""
        (input_,) = node.inputs
        flow, needs_keys = self.with_keys(names, input_, flow)
        found = orders.orders_of(self.inspector, input_, names)
        found.require(names)
        if found.readings:
            return Flow(flow, (readings.KeyedByMeaning(names, found.readings, needs_keys),))
        return by_columns("order", names, needs_keys, flow, found.doubted)

    def ranked(self, ranked: orders.Ranked, node: Node, flow: Flow) -> Flow:
        (input_,) = node.inputs
        names = list(ranked.names)
        flow, needs_keys = self.with_keys(names, input_, flow)
        found = orders.orders_of(self.inspector, input_, names, has_checks=False)
        found.require(names)
        return Flow(flow, (readings.RankedByMeaning(names, found.readings, needs_keys),))

    def with_one_type(self, names: Iterable[str], node: Node, flow: Flow) -> Flow:
        """Gives one type to each of these key columns of a node, if the parts of a union differ."""
        for name in dict.fromkeys(names):
            reading = matching.common_reading(self.inspector, node, name)
            if reading:
                flow = Flow(flow, (readings.Meaning(name, name, reading),))
        return flow

    def distinct(self, distinct: nodes.Distinct, node: Node, flow: Flow) -> Flow:
        key = distinct.key
        (input_,) = node.inputs
        if key.names:
            flow = self.with_one_type(key.names, input_, flow)
        elif not key.capture and unites_sources(input_):
            known = self.resolver.schema_of(input_, Depth.SAMPLE).columns
            names = [name for name, column in known.items() if not column.may_be_absent]
            flow = self.with_one_type(names, input_, flow)

        if flow.is_table and not (key.capture or key.names):
            key = self.key_of_whole_rows(node)

        if key.names:
            flow, needs_keys = self.with_keys(key.names, input_, flow)
            pairs = by_columns("keys", key.names, needs_keys, flow)
        else:
            function = key.capture.function if key.capture else keys.frozen
            keyed = Flow(flow, (each.Keyed(function),), key.capture)
            if not flow.is_table:
                firsts = by_key("distinct", Flow(keyed, (combine.First(),)), groups.first_of_group)
                return Flow(firsts, (VALUES,))
            pairs = Flow(keyed, (each.Unseen(),))

        step = Step("distinct", (pairs,), descends=False, keeps_first=True)
        return Flow(step, (VALUES,))

    def key_of_whole_rows(self, node: Node) -> Key:
        """Compares the cells of a table, because Python's values may have fewer digits."""
        schema = self.resolver.schema_of(node.inputs[0], Depth.FOOTERS)
        has_table_column = any(column.origin == OF_TABLE for column in schema.columns.values())
        if schema.is_closed and has_table_column:
            return Key(names=list(schema.columns))
        return Key()

    def group_keys(self, group_keys: nodes.GroupKeys, node: Node, flow: Flow) -> Flow:
        key = group_keys.key
        if key.capture:
            return Flow(flow, (each.Keyed(key.capture.function),), key.capture)

        assert key.names, "a group has a key"
        (input_,) = node.inputs
        flow, needs_keys = self.with_keys(key.names, input_, flow)
        flow = self.with_one_type(key.names, input_, flow)
        found = orders.orders_of(self.inspector, input_, key.names)
        if found.readings:
            return Flow(flow, (readings.GroupedByMeaning(key.names, found.readings, needs_keys),))
        return by_columns("groups", key.names, needs_keys, flow, found.doubted)

    def with_keys(self, names: list[str], node: Node, flow: Flow) -> tuple[Flow, bool]:
        """Prepares a flow for a shuffle by these columns. Also returns whether a row that lacks one
        of them must fail.
        """
        known = self.resolver.with_names(node, names).columns
        absent = may_be_absent(names, known)
        if not absent:
            return flow, True

        # Dictionaries need no `Fill` if all keys are known, and so can bypass the interpreter.
        if flow.is_table or not all(name in known for name in names):
            return filled(flow, absent), True
        return flow, False

    def aggregate(self, aggregate: nodes.Aggregate, node: Node, flow: Flow) -> Flow:
        (input_,) = node.inputs
        schema = self.resolver.with_names(input_, totals.columns_read(aggregate))
        flow = self.with_one_type(compared_names(aggregate), input_, flow)
        totalling = orders.totalling_of(self.inspector, aggregate, input_)
        if totalling.before:
            sources = [operator.source for operator in totalling.before]
            flow = filled(flow, may_be_absent(sources, schema.columns))
            flow = Flow(flow, tuple(totalling.before))

        flow = self.totalled(totalling.aggregate, totalling.doubted, schema, node, flow)
        if totalling.after:
            flow = Flow(flow, tuple(totalling.after))
        if not totalling.key_readings:
            return flow

        needs_keys = True
        keyed = readings.KeyedByMeaning(aggregate.keys, totalling.key_readings, needs_keys)
        return ordered(Flow(flow, (keyed,)))

    def totalled(
        self, aggregate: nodes.Aggregate, doubted: list[str], schema: Schema, node: Node, flow: Flow
    ) -> Flow:
        """`schema` is that of the input."""
        names = totals.columns_read(aggregate)
        optional = may_be_absent(names, schema.columns)
        untyped = totals.untyped_names(aggregate, schema) if flow.is_table else []
        description = totals.description_of(aggregate, optional, untyped)
        operator = Totals(description)
        operator.doubted_columns = doubted
        partials = Flow(flow, (operator,))

        input_types = totals.input_types(aggregate, schema)
        if any(total.function == "count_distinct" for total in aggregate.totals):
            merging = physical.Merging(totals=description, is_last=False, input_types=input_types)
            partials = Flow(Step("count_distinct", (partials,), merging=merging))

        merging = physical.Merging(totals=description, is_last=True, input_types=input_types)
        return Flow(Step("agg", (partials,), merging=merging), (VALUES,))

    def shuffle(self, shuffle: nodes.Shuffle, _: Node, flow: Flow) -> Flow:
        keyed = Flow(flow, (ends.Store({"shuffle": shuffle.seed}),))
        return Flow(Step("shuffle", (keyed,), descends=False), (VALUES,))

    def repartition(self, repartition: nodes.Repartition, _: Node, flow: Flow) -> Flow:
        return in_parts(flow, repartition.parts, repartition.keeps_rows)

    def sort_by_folder(self, sort: nodes.SortByFolder, _: Node, flow: Flow) -> Flow:
        needs_keys = False
        route = {"groups": sort.keys}
        keyed = ends.ByColumns(route, sort.columns, sort.keys, needs_keys, sort.keeps_rows)
        return ordered(Flow(flow, (keyed,)))

    def union(self, _: nodes.Union, __: Node, *flows: Flow) -> Flow:
        return Flow(Step("union", flows))

    def by_key(self, operation: nodes.ByKey, _: Node, flow: Flow) -> Flow:
        pairs = Flow(flow, operation.before, operation.capture)
        reduced = by_key(operation.name, pairs, operation.reduce)
        reduced.capture = operation.reduce_capture
        return reduced


METHODS: dict[type[nodes.Operation], Callable[..., Flow]] = {
    **reshaping.METHODS,
    **joining.METHODS,
    nodes.ReadFiles: Lowering.read_files,
    nodes.ReadStored: Lowering.read_stored,
    nodes.ReadDataset: Lowering.read_dataset,
    nodes.Call: Lowering.call,
    nodes.MapGroups: Lowering.map_groups,
    nodes.Transform: Lowering.transform,
    nodes.Select: Lowering.select,
    nodes.Drop: Lowering.drop,
    nodes.Rename: Lowering.rename,
    nodes.Require: Lowering.require,
    nodes.AsTables: Lowering.as_tables,
    nodes.Sample: Lowering.sample,
    nodes.Head: Lowering.head,
    nodes.Limit: Lowering.limit,
    nodes.Sort: Lowering.sort,
    nodes.Distinct: Lowering.distinct,
    nodes.GroupKeys: Lowering.group_keys,
    nodes.Aggregate: Lowering.aggregate,
    nodes.Shuffle: Lowering.shuffle,
    nodes.Repartition: Lowering.repartition,
    nodes.SortByFolder: Lowering.sort_by_folder,
    nodes.Union: Lowering.union,
    nodes.ByKey: Lowering.by_key,
    orders.Ranked: Lowering.ranked,
}


def batcher_of(call: nodes.Call, flow: Flow, known: Columns) -> Operator:
    function = call.function
    if function.column is None:
        takes_tables = function.format != "list"
    else:
        # The other cells of a row must stay as they are, but Arrow gives all rows of JSON the same
        # fields and types.
        takes_tables = not comes_from_json(flow)

    stacks = function.format == "numpy"
    if declared_in(known):
        return batches.Batches(call.size, takes_tables, stacks, declared_in(known))
    return batches.Batches(call.size, takes_tables, stacks)


def comes_from_json(flow: Flow) -> bool:
    return getattr(flow.source, "format", None) == "json"


def may_be_absent(names: Iterable[str], known: Columns) -> list[str]:
    return [name for name in names if name in known and known[name].may_be_absent]


def filled(flow: Flow, names: list[str]) -> Flow:
    return Flow(flow, (columns.Fill(names),)) if names else flow


def compared_names(aggregate: nodes.Aggregate) -> list[str]:
    """The columns whose cells are tested for equality."""
    counted = [total.column for total in aggregate.totals if total.function == "count_distinct"]
    return [*aggregate.keys, *filter(None, counted)]


def by_columns(
    end: str, names: list[str], needs_keys: bool, flow: Flow, doubted: Sequence[str] = ()
) -> Flow:
    """Gives each record the key of these columns. For `doubted`, see `Operator.doubted_columns`."""
    route = {end: names}
    # A plan stores only the positional arguments of an operator.
    tuple_columns = ()
    if needs_keys:
        operator = ends.ByColumns(route, tuple_columns, names)
    else:
        operator = ends.ByColumns(route, tuple_columns, names, needs_keys)
    operator.doubted_columns = doubted
    return Flow(flow, (operator,))


def by_key(name: str, pairs: Flow, reduce: Callable[..., Any]) -> Flow:
    return Flow(Step(name, (pairs,), groups.Reduce(reduce)))


def ordered(pairs: Flow, descends: bool | list[bool] = False, limit: int | None = None) -> Flow:
    """A flow of the values of these pairs, sorted by their keys."""
    step = Step("sort_by", (pairs,), descends=descends, limit=limit)
    return Flow(step, (each.Sorted(descends),))


def in_parts(flow: Flow, parts: int, keeps_rows: bool = True) -> Flow:
    # A plan stores only the positional arguments of an operator.
    tuple_columns = key_columns = ()
    needs_keys = True
    store = ends.Store("rows", tuple_columns, key_columns, needs_keys, keeps_rows)
    if parts == 1:
        # No batch is cut. The argument stays, because it identifies saved calls.
        store.end = "batches"

    step = Step("repartition", (Flow(flow, (store,)),), parts=parts)
    return Flow(step, (VALUES,))

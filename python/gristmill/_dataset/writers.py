"""The actions that write the records of a Dataset to a folder, or pass them to the user's code."""

from __future__ import annotations

import operator
from typing import TYPE_CHECKING, Any, Callable, Literal, Sequence

from gristmill._calls.awaiting import awaited
from gristmill._client import argument_types, places
from gristmill._client.paths import Path, listed, located
from gristmill._client.user_tracebacks import without_our_frames
from gristmill._connectors.sink import Sink, ToSink
from gristmill._dataset.across_rows import check_across_rows, functions_of_new_rows
from gristmill._dataset.arguments import (
    Names,
    Tabular,
    at_least,
    column_names,
    known_format,
    storable,
)
from gristmill._dataset.base import Base, T, as_tables, with_columns
from gristmill._dataset.options import Options, call_of, takes_options
from gristmill._dataset.result import Result
from gristmill._dataset.write import DEFERRED, Write, run_or_defer
from gristmill._dataset.write_options import (
    WriteOptions,
    can_trace_inputs,
    check_overwrite,
    flags_of,
    sources_read_once,
    takes_table_options,
    takes_text_options,
)
from gristmill._operators import batches, each, ends
from gristmill._operators.base import Operator
from gristmill._plan import nodes
from gristmill._plan.captures import FunctionCapture
from gristmill._plan.graph import UNKEYED

if TYPE_CHECKING:
    from typing_extensions import Unpack

Codec = Literal["gzip", "zstd", "bzip2", "deflate"]


def table_sink(format_: str, columns: list[str], compress: object) -> Operator:
    route = {"table": {"columns": columns, "compress": compress}}

    # A plan stores only the positional arguments of an operator.
    keys = ()
    needs_keys = True
    keeps_rows = format_ != "parquet"
    return ends.AsRows(route, columns, keys, needs_keys, keeps_rows)


def stage(
    rows: Base[Any], sink: Sink, method: str, size: int, format_: str, schema: Any
) -> list[Any]:
    """Passes rows to a method of a sink, and returns the receipts."""
    node = rows._node
    operators: list[Operator] = []
    if schema is not None:
        tuple_columns: list[str] = []
        operators.append(batches.Cast(storable(schema), tuple_columns))
    elif format_ != "list":
        node = as_tables(node)
    operators.append(ToSink(sink, method, at_least(1, size, "size"), known_format(format_)))

    action = rows._action(FunctionCapture(getattr(sink, method), "write_to", may_await=True))
    action.feeds_sink = True
    return list(rows._run(action, *operators, UNKEYED, node=node).values())


class Writers(Base[T]):
    def _write(
        self,
        path: Path,
        format_: str | None,
        columns: Sequence[str] | None,
        parts: int | None,
        partition_by: Names,
        schema: Any,
        options: WriteOptions,
        **flags: object,
    ) -> Result:
        names = column_names(columns)
        action = self._action()
        folder = listed(path)[0]
        flags.update(flags_of(options, format_, is_partitioned=bool(partition_by)))
        action.only_new = sources_read_once(self._node, options.get("only_new", False))
        if options.get("mirror"):
            from gristmill._plan.mirrors import Mirror, followed_files

            action.only_new = followed_files(self._node)
            shape = (format_, partition_by, flags.get("compress"), flags.get("escape_formulas"))
            rows = self._node if parts is None else self._node.then(nodes.Repartition(parts))
            action.mirror = Mirror(rows, action.only_new, shape)
        if options.get("replace_partitions"):
            action.replaced_table = folder if action.place._cluster else located(folder)
        partition_columns = column_names(
            [partition_by] if isinstance(partition_by, str) else partition_by
        )
        for column in partition_columns:
            argument_types.check_string("a column of partition_by", column)
        if options.get("append") and not options.get("per_run"):
            flags.update(check_across_rows(self._node, action.only_new, partition_columns))
            action.stateless = functions_of_new_rows(self._node, action.only_new)
        if options.get("overwrite") and not action.only_new:
            check_overwrite(action.place, self._node, folder)

        node = self._node
        if schema is None:
            node = with_columns(node, names)
        keeps_rows = format_ != "parquet" or schema is not None
        is_traced = bool(action.only_new) and can_trace_inputs(action.place, node)

        # Sort by the partition columns first. Otherwise every task would write a file into every
        # folder. A sort would hide which input gave which rows, though.
        keeps_order = bool(partition_columns) and parts is None and is_traced
        if partition_columns and format_:
            flags["partition_by"] = partition_columns
            flags["gather_parts"] = keeps_order
            if not keeps_order:
                schema_names = getattr(schema, "names", ())
                tuple_columns: Sequence[str] = names or schema_names
                node = node.then(nodes.SortByFolder(partition_columns, tuple_columns, keeps_rows))
        elif partition_columns:
            flags["split_by_key"] = True
            node = node.then(nodes.Transform((each.AsFolders(*partition_columns),)))
            if not keeps_order:
                by_folder = nodes.Key(FunctionCapture(operator.itemgetter(0), "partition_by"))
                node = node.then(nodes.Sort(by_folder, descends=False))

        if parts is not None:
            parts = at_least(1, parts, "the number of parts")
            node = node.then(nodes.Repartition(parts, keeps_rows))
        if schema is not None:
            cast = batches.Cast(storable(schema), names)
            node = node.then(nodes.Transform((cast,)))
            names = []
        elif format_ == "parquet":
            node = as_tables(node)

        sink: Operator
        if format_:
            sink = table_sink(format_, names, flags["compress"])
        else:
            sink = each.AsLines()
        output = folder if action.place._cluster else located(folder)
        empty_columns = names or getattr(schema, "names", None)
        write = Write(
            dataset=self,
            action=action,
            node=node,
            sink=sink,
            folder=folder,
            output=output,
            format=format_,
            is_partitioned=bool(partition_columns),
            options=options,
            flags=places.flags(
                output=output, output_format=format_, empty_column=empty_columns, **flags
            ),
        )
        return run_or_defer(write)

    @without_our_frames
    @takes_text_options
    def write_text(
        self,
        path: Path,
        *,
        parts: int | None = None,
        partition_by: str | None = None,
        compress: Codec | None = None,
        **options: Unpack[WriteOptions],
    ) -> Result:
        r"""Writes a line for each record to a new folder. A pair is written as its key, a tab
        and its value.

        Args:
            path: As for `write_parquet`.
            parts: The number of files. By default each task writes one.
            partition_by: A name. The records must then be pairs, and the values of each key go to a
                folder `NAME=key`.
            compress: The codec of the files.
            **options: See `WriteOptions`, for an output that exists.

        Examples:
            >>> gm.from_list([("ann", 5), ("bo", 2)]).write_text("amounts").output.collect()
            ['ann\t5', 'bo\t2']
        """
        if partition_by is not None and not isinstance(partition_by, str):
            raise TypeError(
                "partition_by of write_text must be one name for the keys of pairs, "
                f"not {partition_by!r}"
            )
        return self._write(
            path,
            format_=None,
            columns=None,
            parts=parts,
            partition_by=partition_by,
            schema=None,
            options=options,
            compress=compress,
        )

    @without_our_frames
    @takes_table_options
    def write_json(
        self,
        path: Path,
        columns: Sequence[str] | None = None,
        *,
        schema: Any = None,
        parts: int | None = None,
        partition_by: Names = None,
        compress: Codec | None = None,
        **options: Unpack[WriteOptions],
    ) -> Result:
        """Writes a line of JSON for each record to a new folder.

        Args:
            path: As for `write_parquet`.
            columns: As for `write_parquet`.
            schema: As for `write_parquet`.
            parts: The number of files. By default each task writes one.
            partition_by: As for `write_parquet`.
            compress: The codec of the files.
            **options: See `WriteOptions`, for an output that exists and for the size of files.

        Examples:
            >>> amounts = gm.from_list([("ann", 5)])
            >>> amounts.write_json("amounts", ["user", "amount"], compress="gzip").output.collect()
            [{'user': 'ann', 'amount': 5}]
        """
        return self._write(
            path, "jsonl", columns, parts, partition_by, schema, options, compress=compress
        )

    @without_our_frames
    @takes_table_options
    def write_csv(
        self,
        path: Path,
        columns: Sequence[str] | None = None,
        *,
        schema: Any = None,
        parts: int | None = None,
        partition_by: Names = None,
        compress: Codec | None = None,
        escape_formulas: bool = True,
        **options: Unpack[WriteOptions],
    ) -> Result:
        """Writes a row of CSV for each record to a new folder. Each file has a header.

        Args:
            path: As for `write_parquet`.
            columns: As for `write_parquet`.
            schema: As for `write_parquet`.
            parts: The number of files. By default each task writes one.
            partition_by: As for `write_parquet`.
            compress: The codec of the files.
            escape_formulas: Whether to put ' before text that a spreadsheet would take for a
                formula. `read_csv` removes it again. Turn it off for files that only other
                programs read.
            **options: See `WriteOptions`, for an output that exists and for the size of files.

        Examples:
            >>> amounts = gm.from_list([("ann", 5), ("bo", 2)])
            >>> result = amounts.write_csv("amounts", ["user", "amount"], parts=1)
            >>> print(open("amounts/part-00000.csv").read(), end="")
            user,amount
            ann,5
            bo,2
        """
        return self._write(
            path,
            "csv",
            columns,
            parts,
            partition_by,
            schema,
            options,
            compress=compress,
            escape_formulas=None if escape_formulas else "false",
        )

    @without_our_frames
    @takes_table_options
    def write_parquet(
        self,
        path: Path,
        columns: Sequence[str] | None = None,
        *,
        schema: Any = None,
        parts: int | None = None,
        partition_by: Names = None,
        compress: Literal["snappy"] | Codec | None = None,
        **options: Unpack[WriteOptions],
    ) -> Result:
        """Writes a row of Parquet for each record to a new folder. The folder appears when it is
        complete.

        Args:
            path: The folder, also as the URL of a bucket.
            columns: Names the items of tuples, or chooses among the fields of dictionaries,
                dataclasses and named tuples. Without it, a pair has the columns `key` and `value`,
                and a single value the column `value`.
            schema: A schema of pyarrow, which chooses the columns and their types. By default the
                values decide.
            parts: The number of files, or the most in each folder of `partition_by`. By default
                each task writes one.
            partition_by: Columns whose values become folders, as in `year=2026`.
            compress: "snappy", which is the default, "zstd" or "gzip".
            **options: See `WriteOptions`, for an output that exists and for the size of files.

        Examples:
            >>> rows = [{"item": "rye", "year": 2025}, {"item": "oats", "year": 2026}]
            >>> sales = gm.from_list(rows)
            >>> result = sales.write_parquet("sales", partition_by="year")
            >>> gm.read_parquet("sales/year=2026").collect()
            [{'item': 'oats', 'year': 2026}]
        """
        codec = None if compress == "snappy" else compress
        return self._write(
            path, "parquet", columns, parts, partition_by, schema, options, compress=codec
        )

    @without_our_frames
    def write_to(
        self,
        sink: Sink,
        *,
        size: int = 8192,
        format: Tabular | Literal["list"] = "list",
        schema: Any = None,
        mirror: Path | None = None,
        deleted: Literal["drop"] | None = None,
    ) -> Any:
        """Writes the records to a database or another destination, exactly once or not at all.
        Returns the result of the sink's `commit`.

        Args:
            sink: An instance of your subclass of `Sink`.
            size: The records in each batch. The last batch of a task may have fewer.
            format: As for `map_batches`.
            schema: A schema of pyarrow, which gives all batches the same columns and types.
            mirror: A folder that remembers which rows the sink has. The sink then gets only the new
                ones, and its `remove` gets those that are gone. If there are neither, the sink is
                not called, and the result is None.
            deleted: With `mirror`, as in `WriteOptions`.

        Examples:
            >>> class Rows(gm.Sink):
            ...     def write(self, frames):
            ...         return sum(map(len, frames))
            ...     def commit(self, receipts):
            ...         return sum(receipts)
            >>> gm.from_list([{"item": "rye"}, {"item": "oats"}]).write_to(Rows(), format="pandas")
            2
        """
        if not isinstance(sink, Sink):
            raise TypeError(
                f"write_to takes an instance of a subclass of gristmill.Sink, not {sink!r}"
            )

        if DEFERRED.get() is not None:
            raise ValueError("a sink cannot be written in a `together` block; write it afterwards")

        def deliver(added: Base[Any], removed: Base[Any] | None = None) -> Any:
            try:
                receipts = []
                if removed is not None:
                    receipts += stage(removed, sink, "remove", size, format, schema)
                receipts += stage(added, sink, "write", size, format, schema)
            except BaseException:
                awaited(sink.abort())  # type: ignore[func-returns-value]
                raise

            # A failed commit may still have published the records, so do not call `abort`.
            return awaited(sink.commit(receipts))

        if mirror is None:
            if deleted is not None:
                raise ValueError("deleted needs mirror")
            return deliver(self)

        from gristmill._dataset.mirrored_sink import update_sink

        if type(sink).remove is Sink.remove:
            raise TypeError(f"with mirror, {type(sink).__name__} needs a method remove")
        return update_sink(self, listed(mirror)[0], deleted, deliver)

    @without_our_frames
    @takes_options.without("returns")
    def foreach(self, f: Callable[[T], object] | type, **options: Unpack[Options]) -> None:
        """Calls `f` on each record for its side effects, at least once: a task that runs again
        repeats its calls.

        Args:
            f: A function or a class, as for `map`. Its results are dropped.
            **options: See `Options`.

        Examples:
            >>> from pathlib import Path
            >>> gm.from_list(["rye", "oats"]).foreach(lambda name: Path(name).touch())
            >>> Path("oats").exists()
            True
        """
        # Always pass at least one option. A cluster starts no backup attempts for a function with
        # options, so side effects are not duplicated.
        call = call_of("foreach", f, options or Options(retries=0))
        self._run(self._action(), UNKEYED, node=self._node.then(call))

"""Finds the columns of a source, by a small job that calls no function of the user.

The program's side is runners/src/python/output/census.rs.
"""

from __future__ import annotations

import os
from collections import Counter
from dataclasses import replace
from itertools import chain
from typing import Any, Container, NamedTuple

from gristmill._client.errors import DataError
from gristmill._client.paths import located
from gristmill._client.stored import Stored
from gristmill._codec import arrow
from gristmill._codec.schemas import INFERRED, OF_TABLE, Column, Columns, StoredField, empty_batch
from gristmill._codec.tables import missing_column
from gristmill._operators import each, ends, numbering
from gristmill._plan.graph import STORED, VALUES, Files, Flow
from gristmill._plan.inference import (
    Run,
    needs_inference,
    reader_of,
    refuse_unclear_dates,
    types_of,
)
from gristmill._plan.nodes import OPEN, Node, ReadFiles, ReadStored, Schema
from gristmill._plan.schema import Depth, Sources

# The records of JSON that are read for `Depth.SAMPLE`.
SAMPLE_RECORDS = 10_000


class Template(NamedTuple):
    """A schema that a task has seen."""

    stream: bytes
    # For each of its fields: the name, and the number of rows that had it.
    fields: list[tuple[str, int]]
    # For each field: the name of its type as in `arrow.name_of`, if that tells all. Else empty.
    type_names: list[str]


class Found(NamedTuple):
    """What one task has seen. In Parquet and CSV, each file counts as a row."""

    rows: int
    templates: list[Template]
    # The fields whose values fit no type, each with the number of rows that had it.
    untyped: list[tuple[str, int]]
    # Whether it has seen a record whose fields it cannot read, such as a pickled one.
    has_opaque: bool


class Prober(Sources):
    """The columns of the sources of one action. Files may change between actions."""

    def __init__(self, run: Run, is_local: bool, read_once: Container[Files]) -> None:
        """`read_once` has the sources of which the action reads only the new files."""
        self.run = run
        self.is_local = is_local
        self.read_once = read_once
        # For `Depth.SAMPLE`: the formats that are read only in part, with the number of rows.
        self.sample_sizes = {"json": SAMPLE_RECORDS}
        self.found: dict[tuple[Files, bool], Schema] = {}
        # The columns that a Parquet reader names, and that only some of its files have.
        self.optional: dict[Files, Columns] = {}
        # The sources of CSV, with the types that were inferred for them.
        self.typed: dict[Files, Files] = {}
        # The sources of JSON whose chosen columns have been checked.
        self.checked: set[Files] = set()
        self.sizes: dict[Stored | Node, dict[int, int]] = {}
        # See `Template.type_names`. They spare importing pyarrow, which outlasts a small job.
        self.type_names: dict[StoredField, str] = {}

    def task_sizes(self, source: Stored | Node, flow: Flow) -> dict[int, int]:
        if source not in self.sizes:
            counting = Flow(flow, (numbering.CountTask(),))
            # Both the program and an interpreter may have counted records of a task.
            sizes: Counter[int] = Counter()
            for task, count in self.run(counting, STORED, None).values():
                sizes[task] += count
            self.sizes[source] = dict(sizes)
        return self.sizes[source]

    def schema_of(self, read: ReadFiles | ReadStored, depth: Depth) -> Schema:
        if isinstance(read, ReadStored):
            return self.of_stored(read, depth)

        files = read.files
        if read.decoder or files.name not in ("parquet", "csv", "json"):
            return OPEN

        named = named_columns(files)
        if depth is Depth.FOOTERS and not files.is_table():
            return named
        if files in self.read_once or self.has_pipe(files):
            return named

        is_sample = files.name in self.sample_sizes and depth is Depth.SAMPLE
        whole = self.found.get((files, False))
        if whole:
            return whole
        if (files, is_sample) not in self.found:
            self.read_files(files, is_sample)
        return self.found.get((files, False)) or self.found[files, is_sample]

    def completed(self, read: ReadFiles) -> Files:
        files = read.files
        if needs_inference(files):
            return self.with_types(files)
        if files.name == "json":
            self.check_json_columns(files)
        if files.name != "parquet" or not names_in_reader(files):
            return files

        self.schema_of(read, Depth.FOOTERS)
        optional = self.optional.get(files)
        if not optional:
            return files

        settings = {**files.settings, "optional": list(optional)}
        if arrow.is_installed():
            settings["optional_types"] = bytes(arrow.serialised(empty_batch(optional))).hex()
        return replace(files, settings=settings)

    def check_json_columns(self, files: Files) -> None:
        """Raises KeyError if a reader selects a field that no record has.

        Files that `only_new` leaves out count too, because a night's files may lack a field.
        """
        names = list(named_columns(files).columns)
        if not names or files in self.checked or self.has_pipe(files):
            return

        self.checked.add(files)
        all_fields = ReadFiles(replace(files, settings={**files.settings, "columns": []}))
        for depth in (Depth.SAMPLE, Depth.ALL):
            schema = self.schema_of(all_fields, depth)
            missing = [name for name in names if name not in schema.columns]
            if not missing:
                return
            if schema.is_closed:
                name = missing[0]
                advice = (
                    "if no record needs to have it, read all fields and add "
                    f"with_column({name!r}, lambda row: row.get({name!r}))"
                )
                raise missing_column(name, schema.columns, advice)

    def with_types(self, files: Files) -> Files:
        if files in self.typed:
            return self.typed[files]

        advice = "declare the types, as in types={'price': float}"
        if files in self.read_once:
            raise ValueError(
                f"only_new cannot infer types, because new files may change them; {advice}"
            )
        if self.has_pipe(files):
            raise ValueError(f"cannot infer the types of a pipe, which is read only once; {advice}")

        types = types_of(files, self.run, self.is_local)
        refuse_unclear_dates(types)
        settings = {**files.settings, "inferred": types}
        self.typed[files] = replace(files, settings=settings)
        return self.typed[files]

    def has_pipe(self, files: Files) -> bool:
        """Whether a path can be read only once."""
        if not self.is_local:
            return False

        for path in files.paths:
            path = located(path, files.folder)
            if os.path.exists(path) and not (os.path.isfile(path) or os.path.isdir(path)):
                return True
        return False

    def read_files(self, files: Files, is_sample: bool) -> None:
        is_parquet = files.name == "parquet"
        source = self.with_types(files) if needs_inference(files) else files
        if is_parquet:
            # The filters stay, so that the files of other partitions are not opened.
            optional = list(dict.fromkeys(names_in_reader(files)))
            footers_only = {"columns": [], "optional": optional, "has_no_rows": True}
            source = replace(files, settings={**files.settings, **footers_only})

        max_rows = self.sample_sizes[files.name] if is_sample else None
        named = named_columns(files)
        reader = reader_of(files) if files.name == "csv" else each.Read(is_parquet)
        try:
            tasks = self.tasks_of(Flow(source, (reader,)), max_rows)
        except DataError:
            # The action's own job reports the damage, if it needs those records.
            self.found[files, is_sample] = named
            return

        is_whole = max_rows is None or sum(task.rows for task in tasks) < max_rows
        schema = schema_found(tasks, OF_TABLE if files.is_table() else INFERRED)
        if is_parquet:
            self.optional[files] = optional_columns(files, schema.columns)

        if named.is_closed:
            columns = {name: always_present(schema.columns.get(name)) for name in named.columns}
            schema = replace(schema, columns=columns, is_closed=True)
        elif not is_whole:
            schema = Schema(as_optional(schema.columns))
        self.found[files, not is_whole] = schema

    def of_stored(self, read: ReadStored, depth: Depth) -> Schema:
        known = read.schema
        has_all_types = all(column.origin >= OF_TABLE for column in known.columns.values())
        is_enough = known.is_closed and (has_all_types or depth is Depth.SAMPLE)
        if is_enough or depth is Depth.FOOTERS or read.operators != (VALUES,):
            return known

        stored = read.stored
        if stored.schema is None:
            tasks = self.tasks_of(Flow(stored, (VALUES,)), max_rows=None)
            stored.schema = schema_found(tasks, INFERRED)
            if not any(task.rows for task in tasks):
                # Without rows, we cannot see which columns a function would have added.
                stored.schema = replace(stored.schema, is_closed=False)

        found: Schema = stored.schema
        # Unless all columns were known, the records decide their order.
        columns = dict(known.columns) if known.is_closed else {**found.columns, **known.columns}
        for name, column in found.columns.items():
            if name not in columns or columns[name].origin == INFERRED:
                columns[name] = column

        is_closed = known.is_closed or found.is_closed
        return Schema(columns, is_closed, known.streams or found.streams)

    def tasks_of(self, flow: Flow, max_rows: int | None) -> list[Found]:
        """What the tasks have seen, up to the task that reaches `max_rows`.

        The list is empty if there are too many columns to keep track of.
        """
        result = self.run(flow, ends.Store({"columns": max_rows}), max_rows)
        tasks = []
        rows = 0
        for value in result.values():
            if value is None:
                return []

            tasks.append(found_in(value))
            for template in tasks[-1].templates:
                for (name, _), type_name in zip(template.fields, template.type_names):
                    self.type_names[template.stream, name] = type_name

            rows += tasks[-1].rows
            if max_rows is not None and rows >= max_rows:
                break
        return tasks


def found_in(value: Any) -> Found:
    found = Found._make(value)
    return found._replace(templates=list(map(Template._make, found.templates)))


def named_columns(files: Files) -> Schema:
    """The columns that the user has chosen for a reader."""
    names = files.settings.get("columns")
    if not names:
        return OPEN
    return Schema(dict.fromkeys(names, Column()), is_closed=True)


def names_in_reader(files: Files) -> list[str]:
    """The columns that a Parquet reader selects, or filters by."""
    conditions = chain.from_iterable(files.settings.get("filters") or ())
    selected = files.settings.get("columns") or ()
    return [*selected, *(name for name, _, _ in conditions)]


def optional_columns(files: Files, columns: Columns) -> Columns:
    named = {name: columns[name] for name in names_in_reader(files) if name in columns}
    return {name: column for name, column in named.items() if column.may_be_absent}


def always_present(column: Column | None) -> Column:
    """A column that a reader selects. It is null where a record or a file lacks it."""
    if column is None:
        return Column()
    return column._replace(may_be_absent=False, is_padded=column.may_be_absent)


def as_optional(columns: Columns) -> Columns:
    return {name: column._replace(may_be_absent=True) for name, column in columns.items()}


def schema_found(tasks: list[Found], origin: int) -> Schema:
    rows = 0
    counts: Counter[str] = Counter()
    # The distinct fields of each name, in the order of their first occurrence.
    fields: dict[str, dict[StoredField, None]] = {}
    streams: dict[bytes, None] = {}
    untyped = set()
    for task in tasks:
        rows += task.rows
        for template in task.templates:
            streams[template.stream] = None
            for name, count in template.fields:
                counts[name] += count
                fields.setdefault(name, {})[template.stream, name] = None

        for name, count in task.untyped:
            counts[name] += count
            untyped.add(name)

    columns = {}
    for name, count in counts.items():
        known_fields = () if name in untyped else tuple(fields[name])
        columns[name] = Column(known_fields, origin, may_be_absent=count < rows)

    # An input without any column, such as an empty file, is no evidence against a name.
    is_closed = bool(columns) and not any(task.has_opaque for task in tasks)
    return Schema(columns, is_closed, tuple(streams))

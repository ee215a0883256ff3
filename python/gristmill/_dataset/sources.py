"""The functions that create a Dataset from files, from a list, or from the output of a job file."""

from __future__ import annotations

import itertools
import os
from typing import TYPE_CHECKING, Any, BinaryIO, Iterable, Mapping, Sequence, TypeVar, overload

from gristmill._client import argument_types, checkpoints, places, stored
from gristmill._client.paths import Path, Paths, listed, located
from gristmill._client.session import LOCK, shared
from gristmill._client.user_tracebacks import without_our_frames
from gristmill._codec import arrow, frames, libraries
from gristmill._codec.tables import distinct_names, is_table, materialised, records_of
from gristmill._connectors import fragments
from gristmill._connectors.files import OpenFiles
from gristmill._dataset.arguments import at_least, column_names
from gristmill._dataset.dataset import Dataset, files, skipped_in
from gristmill._dataset.given_records import records_meant
from gristmill._dataset.reading import Filters, Types, filters_of, type_settings
from gristmill._dataset.result import Detached, Result, written
from gristmill._operators import each
from gristmill._operators.restoring import FrameRows
from gristmill._plan.graph import VALUES
from gristmill._plan.nodes import OPEN, Node, ReadDataset, ReadStored
from gristmill._plan.schema import schema_of_table
from gristmill._task.intake import take_intake

if TYPE_CHECKING:
    import pyarrow.dataset as ds

T = TypeVar("T")
# `from_list` gives each task about `RANGE` numbers of a range, unless that would need more than
# `MAX_RANGES` tasks.
RANGE = 1 << 20
MAX_RANGES = 256


@without_our_frames
def read_text(
    paths: Paths, *, format: str | None = None, encoding: str | None = None
) -> Dataset[str]:
    """The lines of files, without line endings. Compressed files are detected automatically.

    Args:
        paths: A file, a folder, a glob or the URL of a bucket, or a list of these. Markers such as
            `_SUCCESS`, and names that begin with `.`, are left out.
        format: Other records than lines: "whole" for one in each file, "xml:NAME", "nul", "fixed:N"
            or "delimiter:STRING".
        encoding: Such as "latin-1". UTF-8 needs none, nor does UTF-16 with a byte order mark.

    Examples:
        >>> gm.read_text("examples/books/*.txt").count()
        33
    """
    return files("text", paths, format or "lines", encoding=encoding)


@without_our_frames
def read_files(paths: Paths) -> Dataset[dict[str, Any]]:
    """A dictionary for each file, with its "path" and its "bytes" exactly as they are stored. A
    file may have up to 256 MiB.

    Args:
        paths: As for `read_text`, but only names that begin with a dot are left out.

    Examples:
        >>> books = gm.read_files("examples/books")
        >>> books.map(lambda file: (file["path"], len(file["bytes"]))).first()
        ('examples/books/the-bakers.txt', 563)
    """
    # The program recognises this kind of input by the name "raw-files" (`Hidden::of_input`).
    contents = files("raw-files", paths, "whole", is_raw=True)
    return contents._transformed(each.WithPath())


@without_our_frames
def open_files(paths: Paths) -> Dataset[BinaryIO]:
    """Each file as a seekable binary file object that reads the bytes exactly as stored. It may
    have any size, and `name` is its path.

    An open file cannot leave its task. So read it with a plain function of `map` or `flat_map`,
    before any class, shuffle, cache or limit.

    Args:
        paths: As for `read_files`.

    Examples:
        >>> def lines(file):
        ...     for number, line in enumerate(file, 1):
        ...         yield file.name, number
        >>> gm.open_files("examples/books").flat_map(lines).first()
        ('examples/books/the-bakers.txt', 1)
    """
    unopened = files("raw-files", paths, "whole", is_raw=True, opens_files=True)
    return unopened._transformed(OpenFiles())


@without_our_frames
def read_skipped(output: Path) -> Dataset[dict[str, Any]]:
    """Reads the records of `Result.skipped` from a job's output folder. For a table, these are the
    skipped records of all its jobs.

    Args:
        output: The folder. It must be your own, because its records are unpickled.

    Examples:
        >>> result = gm.from_list(["1", "two"]).map(int, on_error="skip").write_json("numbers")
        >>> [entry["record"] for entry in gm.read_skipped("numbers")]
        ['two']
    """
    folder = listed(output)[0].rstrip("/")
    owner = None
    return skipped_in([(f"{folder}/_bad/", owner)])


@without_our_frames
def read_json(
    paths: Paths, columns: Sequence[str] | None = None, *, encoding: str | None = None
) -> Dataset[Any]:
    """The values of JSON Lines, or the elements of a file's array.

    Args:
        paths: As for `read_text`.
        columns: Makes each record a dictionary of only these fields, with `None` for those that it
            lacks. A field that no record has is an error.
        encoding: As for `read_text`.

    Examples:
        >>> gm.read_json("examples/shop/orders.jsonl", ["user", "amount"]).first()
        {'user': 'ann', 'amount': 5}
    """
    return files("json", paths, "json", columns=column_names(columns), encoding=encoding)


@overload
def read_csv(
    paths: Paths,
    columns: Sequence[str] | None = ...,
    *,
    separator: str | None = ...,
    options: str | None = ...,
    encoding: str | None = ...,
) -> Dataset[dict[str, str]]: ...
@overload
def read_csv(
    paths: Paths,
    columns: Sequence[str] | None = ...,
    *,
    types: Types = ...,
    null_values: str | Sequence[str] = ...,
    decimal: str = ...,
    thousands: str | None = ...,
    separator: str | None = ...,
    options: str | None = ...,
    encoding: str | None = ...,
) -> Dataset[dict[str, Any]]: ...
@without_our_frames
def read_csv(
    paths: Paths,
    columns: Sequence[str] | None = None,
    *,
    types: Types = None,
    null_values: str | Sequence[str] = (),
    decimal: str = ".",
    thousands: str | None = None,
    separator: str | None = None,
    options: str | None = None,
    encoding: str | None = None,
) -> Dataset[dict[str, Any]]:
    """The rows of CSV files as dictionaries, keyed by each file's header. Cells are text, unless
    `types` gives their column a type.

    Args:
        paths: As for `read_text`.
        columns: Reads only these columns.
        types: The type of all columns, or a dictionary of types by name, in which the key `...`
            stands for all other columns. A type is `str`, `int`, `float`, `Decimal`, `bool`,
            `date`, `time`, `datetime`, or "infer", which first reads all cells to choose one. A
            date or a time may have a format of `strptime`, as in `{"day": (date, "%d.%m.%Y")}`. An
            empty cell is `None`, except with `str`.
        null_values: Cells that stand for `None` in any column, such as "NA".
        decimal: The decimal mark of typed numbers.
        thousands: The mark between their groups of digits.
        separator: By default a comma, a semicolon, a tab or `|`, whichever the header has.
        options: Those of `--input-format csv`, such as "header=3,quote=none". With "header=none",
            rows are lists.
        encoding: As for `read_text`.

    Examples:
        >>> gm.read_csv("examples/shop/users.csv", types="infer").first()
        {'name': 'ann', 'city': 'Oslo', 'age': 34}
        >>> gm.read_csv("examples/shop/users.csv", types={"age": float}).first()
        {'name': 'ann', 'city': 'Oslo', 'age': 34.0}
    """
    argument_types.check_string("options", options or "")
    needs_header = columns or types or null_values
    lacks_header = "header=none" in (options or "")
    if needs_header and lacks_header:
        raise ValueError("columns, types and null_values need a header with column names")

    if isinstance(null_values, str):
        nulls = [null_values]
    else:
        nulls = list(argument_types.iterator("null_values", "a list of strings", null_values))
    if not all(isinstance(null, str) for null in nulls):
        raise TypeError(f"null_values must be strings, as in ['NA', '-999'], not {null_values!r}")

    format_ = "csv"
    if separator is not None:
        argument_types.check_string("separator", separator)
        escaped = separator.replace("\\", "\\\\").replace("\t", "\\t")
        format_ += ":" + escaped
    if options:
        format_ = ",".join((format_, options))

    return files(
        "csv",
        paths,
        format_,
        columns=column_names(columns),
        **type_settings(types, decimal, thousands),
        null_values=nulls,
        encoding=encoding,
    )


@without_our_frames
def read_parquet(
    paths: Paths, columns: Sequence[str] | None = None, *, filters: Filters = None
) -> Dataset[dict[str, Any]]:
    """The rows of Parquet files as dictionaries. A folder such as `year=2026` adds that column.

    Args:
        paths: As for `read_text`.
        columns: Reads only these columns.
        filters: Chooses rows as in pyarrow: those that meet all of `[("day", ">=", 7), ("city",
            "in", ["Oslo"])]`, or all of one list among several. Folders and row groups without such
            rows are not read.

    Examples:
        >>> result = gm.read_json("examples/shop/orders.jsonl").write_parquet("orders")
        >>> gm.read_parquet("orders", ["user"], filters=[("amount", ">", 8)]).collect()
        [{'user': 'dee'}]
    """
    return files(
        "parquet", paths, format_=None, columns=column_names(columns), filters=filters_of(filters)
    )


@without_our_frames
def read_dataset(
    dataset: ds.Dataset,
    columns: Sequence[str] | None = None,
    *,
    filters: Filters | ds.Expression = None,
) -> Dataset[dict[str, Any]]:
    """The rows of a dataset of pyarrow, such as a table of Delta Lake, or files of ORC or Feather.
    Tasks read its files with pyarrow.

    Args:
        dataset: A `pyarrow.dataset.Dataset`. Files of CSV, and data that is not in files, are
            copied at once, as by `from_list`.
        columns: Reads only these columns. As in pyarrow, "user.id" gives that field of a struct as
            the column `id`.
        filters: As for `read_parquet`, or an expression of pyarrow.

    Examples:
        >>> import pyarrow.dataset as ds
        >>> users = ds.dataset("examples/shop/users.csv", format="csv")
        >>> gm.read_dataset(users, ["name"], filters=ds.field("age") == 34).collect()
        [{'name': 'ann'}]
    """
    import pyarrow.dataset
    import pyarrow.parquet

    places.refuse_nesting()
    if not isinstance(dataset, pyarrow.dataset.Dataset):
        if hasattr(dataset, "to_pyarrow_dataset"):
            advice = "call its to_pyarrow_dataset()"
        else:
            advice = "pyarrow.dataset.dataset(...) makes one"
        raise TypeError(f"expected a pyarrow dataset, not {type(dataset).__name__}; {advice}")

    if isinstance(columns, dict):
        raise TypeError(
            "columns must be a list of names; "
            "to compute or rename a column, use with_column or rename"
        )

    names = column_names(columns) or None
    try:
        filter_ = None if filters is None else pyarrow.parquet.filters_to_expression(filters)
        scanner = dataset.scanner(columns=names, filter=filter_)
    except (TypeError, ValueError, KeyError) as error:
        raise type(error)(f"pyarrow refuses these columns or filters: {error}") from None

    distinct_names(scanner.projected_schema.names)
    special_names = set(names or ()) - set(dataset.schema.names)
    for name in special_names:
        if name in fragments.POSITIONS:
            raise ValueError(
                f"the column {name!r} numbers the pieces of one scan, "
                "but each task makes a scan of its own"
            )

    leaves = fragments.leaves_of(dataset)
    if not all(isinstance(leaf, pyarrow.dataset.FileSystemDataset) for leaf in leaves):
        return from_list(scanner.to_reader())

    # Called only for its error: it raises if the dataset has its own filter, which reading the
    # fragments would ignore.
    dataset.get_fragments()
    # Prune fragments by the filter only if a leaf has the full schema. A leaf of a union may lack
    # the filter's columns.
    leaf_fragments = []
    for leaf in leaves:
        leaf_filter = filter_ if leaf.schema == dataset.schema else None
        leaf_fragments.append(list(leaf.get_fragments(leaf_filter)))

    scan = fragments.Scan(
        fragments.file_systems_of(leaf_fragments),
        dataset.schema,
        scanner.projected_schema,
        filter_,
        names,
    )
    pieces = fragments.pieces_of(leaf_fragments)
    tasks = min(len(pieces), fragments.MAX_TASKS)
    stored_pieces = stored.of_iterator(fragments.records_of(pieces, scan), tasks)
    return Dataset(Node(ReadDataset(stored_pieces, scan)))


@without_our_frames
def from_list(records: Iterable[T], *, parts: int = 8) -> Dataset[T]:
    """A Dataset of records from your program. They are copied to disk immediately. A generator is
    consumed one record at a time.

    Args:
        records: An iterable other than a string, a dictionary of columns, or a table of pyarrow,
            pandas, Polars or DuckDB. Rows become dictionaries, and a set is sorted.
        parts: At least this many tasks share the records.

    Examples:
        >>> gm.from_list(range(1, 101)).sum()
        5050
    """
    places.refuse_nesting()
    parts = at_least(1, parts, "parts")
    return Dataset(Node(stored_records(records, parts)))


def stored_records(records: Iterable[Any], parts: int) -> ReadStored:
    if isinstance(records, range):
        return stored_range(records, parts)
    if isinstance(records, Dataset):
        return stored_list(records.collect(), parts)

    records = records_meant(records)
    if is_table(records):
        records = materialised(records)
        table = stored_table(records, parts)
        if table:
            return table

    rows = records_of(records)
    if hasattr(rows, "__len__"):
        return stored_list(list(rows), parts)

    values = argument_types.iterator("records", "a list, another iterable or a table", rows)
    return ReadStored(stored.of_iterator(values, parts))


def stored_table(table: Any, parts: int) -> ReadStored | None:
    """Stores a table as columns. Returns None if Arrow cannot hold its cells."""
    is_pandas = hasattr(type(table), "iloc")
    frame = frames.columns_of(table) if is_pandas and arrow.is_installed() else None
    batches = iter([frame.batch]) if frame else libraries.batches_of(table, keeps_rows=True)
    if not batches:
        return None

    first = next(batches)
    source = stored.of_batches(itertools.chain([first], batches), parts)
    to_rows = FrameRows(frame.converted) if frame else None
    return ReadStored(source, is_table=True, schema=schema_of_table(first.schema), to_rows=to_rows)


def stored_range(numbers: range, parts: int) -> ReadStored:
    parts_by_size = min(len(numbers) // RANGE, MAX_RANGES)
    parts = max(parts, parts_by_size)
    slices = [numbers[start:end] for start, end in stored.part_bounds(len(numbers), parts)]
    bounds = [(piece.start, piece.stop, piece.step) for piece in slices]
    with LOCK:
        source = stored.of_values(bounds, parts)

    if not numbers:
        source.intake = "empty"
    return ReadStored(source, (VALUES, each.Ranges()))


def stored_list(values: list[Any], parts: int) -> ReadStored:
    with LOCK:
        source = stored.of_values(values, parts)

    # Spare the job that would find no columns.
    if not any(type(value) is dict for value in values):
        source.schema = OPEN
    return ReadStored(source)


@without_our_frames
def run(
    file: Path,
    inputs: Paths | Mapping[str, Paths],
    output: Path | None = None,
    *,
    params: Mapping[str, object] | None = None,
    env: Mapping[str, str] | None = None,
    **flags: object,
) -> Result:
    """Runs a job file, which defines `map` and `reduce`, or `steps`.

    Args:
        file: The path of the job file.
        inputs: As for `read_text`, or a dictionary of such paths by the names of the job's inputs.
        output: A new folder. Without it, the result's `output` has the job's pairs as the objects
            that they are.
        params: The job finds these as text in `gristmill.params`.
        env: Environment variables of its functions.
        **flags: Flags of `gristmill run python`, as in `input_format="csv"` or `map_only=True`.

    Examples:
        >>> dict(gm.run("examples/python/wordcount.py", "examples/books").output)["miller"]
        12
    """
    places.refuse_nesting()
    place = places.current()
    path = places.absolute(file)

    def resolve(paths: Paths) -> list[str]:
        if place._cluster:
            return listed(paths)
        return [located(name) for name in listed(paths)]

    params = argument_types.dictionary("params", params)
    param_texts = {name: str(value) for name, value in params.items()}
    variables = argument_types.dictionary("env", env)
    named_inputs = []
    unnamed_inputs = []
    if isinstance(inputs, Mapping):
        for name, paths in inputs.items():
            named_inputs += [f"{name}={resolved}" for resolved in resolve(paths)]
    else:
        unnamed_inputs = resolve(inputs)

    setting_flags = {
        "param": [f"{name}={value}" for name, value in param_texts.items()],
        "env": [f"{name}={value}" for name, value in variables.items()],
    }
    has_checkpoint = bool(place._checkpoint or flags.get("checkpoint"))
    serve = None
    if place._is_attached:
        from gristmill._client import attached

        serve = attached.of_file(path, param_texts, variables, has_checkpoint)

    with LOCK, stored.collecting_classes() as collected_classes:
        if output is None:
            storage = place._cluster or shared()
            folder = storage.path("result")
        else:
            folder = resolve(output)[0]

        checkpoint = place._checkpoint
        checkpoint_folder = None
        if checkpoint and place._cluster:
            # `submit` refuses a checkpoint for a job file. Pass it on, so that the user is told.
            checkpoint_folder = checkpoint.folder
        elif checkpoint:
            job = checkpoints.Identity(
                checkpoints.digest(os.path.basename(path)),
                checkpoints.digest(path, named_inputs, unnamed_inputs, setting_flags, flags),
            )
            checkpoint_folder = checkpoint.tasks(job)

        arguments = places.flags(checkpoint=checkpoint_folder)
        arguments += places.flags(
            input=named_inputs, output=folder, pairs=output is None, **setting_flags, **flags
        )
        arguments += places.flags(detach=place._detaches and output is not None)
        report = place._run([*arguments, "--", path, *unnamed_inputs], serve)
        if checkpoint_folder:
            checkpoints.completed.add(checkpoint_folder)

    if output is not None and place._detaches:
        return Detached(place, report["job"], folder)

    rows = report["records"]
    intake = take_intake(report["counters"])
    if output is not None:
        is_partitioned = bool(flags.get("partition_by"))
        dataset = written(output, flags.get("output_format"), is_partitioned)
        return Result(
            dataset,
            report["counters"],
            report["bad_records"],
            job=report.get("job"),
            path=listed(output)[0],
            rows=rows,
        )

    result = stored.Stored(collected_classes)
    result.add(place._cluster, folder)
    result.intake = intake
    pairs: Dataset[Any] = Dataset(Node(ReadStored(result, operators=())))
    return Result(pairs, report["counters"], report["bad_records"], rows=rows)

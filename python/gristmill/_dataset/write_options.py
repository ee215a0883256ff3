"""The options that all writers share: how to handle an existing output, and how large its files may
get.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Container, Literal, Sequence, TypedDict

from gristmill._client import tables
from gristmill._client.errors import OutputExistsError
from gristmill._client.paths import located
from gristmill._client.places import Place
from gristmill._dataset.arguments import at_least, column_names
from gristmill._dataset.base import Base
from gristmill._dataset.keywords import Keywords
from gristmill._plan.graph import Files
from gristmill._plan.jobs import jobs_before
from gristmill._plan.nodes import (
    JoinPairs,
    JoinRows,
    Node,
    files_of,
    hides_files,
    nodes_of,
    reads_files,
)

if TYPE_CHECKING:
    from gristmill._dataset.dataset import Dataset

MODES = ("overwrite", "append", "replace_partitions")
OF_MIRRORS = ("overwrite", "deleted", "dropped", "allow_empty", "max_file_rows", "max_file_size")
# The values that the options of `only_new` take, each with the value of its flag.
CHOICES: dict[str, dict[object, str]] = {
    "changed": {"accept": "accept", "redo": "redo"},
    "moved": {True: "yes", False: "no"},
    "dropped": {"skip": "skip", "restore": "restore"},
    "deleted": {"drop": "drop"},
    "already_added": {True: "yes", False: "no"},
}


class WriteOptions(TypedDict, total=False):
    """The options of `write_parquet`, `write_csv`, `write_json` and `write_text`. Pass them as
    keyword arguments.

    Examples:
        >>> for day in (1, 2):
        ...     sales = gm.from_list([{"day": day, "sold": 5}])
        ...     result = sales.write_parquet("sales", partition_by="day", append=True)
        >>> corrected = gm.from_list([{"day": 2, "sold": 7}])
        >>> result = corrected.write_parquet("sales", partition_by="day", replace_partitions=True)
        >>> result.output.collect()
        [{'sold': 5, 'day': 1}, {'sold': 7, 'day': 2}]
    """

    overwrite: bool
    """Whether to replace the whole output of an earlier job."""
    append: bool
    """Whether to add to the output of earlier jobs, in one commit.

    It is created if it is missing.
    """
    replace_partitions: bool
    """Like `append`, but the partitions that the job writes replace those of the output.

    The others stay.
    """
    mirror: bool
    """Whether to keep the output equal to what a job over all files would write. The job adds the
    rows of new files, replaces those of changed ones, and removes those of deleted ones, in one
    commit. After an edit of the script, it computes all rows.

    With `overwrite`, it computes all rows in any case, and may replace an output that is no mirror.
    """
    only_new: bool | Dataset[Any] | Sequence[Dataset[Any]]
    """Whether the output records the files that the job reads. With `append`, the job reads only
    those that no earlier job has added. With `overwrite` or `replace_partitions`, it reads all.

    With several sources, pass the Datasets that grow, as they are before any join.
    """
    changed: Literal["accept", "redo"] | None
    """With `only_new`: what to do if an input has changed since it was added.

    "accept" keeps the rows that the output has, and "redo" replaces them. By default the job fails.
    """
    moved: bool | None
    """With `only_new`: whether files that look like recorded inputs from another folder are those
    inputs.

    By default the job fails if that is not certain.
    """
    dropped: Literal["skip", "restore"] | None
    """With `only_new`: whether rows of dropped partitions are left out or written.

    By default new rows are added, and a job that would bring old ones back fails.
    """
    deleted: Literal["drop"] | None
    """With `only_new` and `overwrite`: "drop" lets a rebuild lose the rows of deleted inputs. With
    `mirror`, it lets the job go on although most inputs are gone.

    By default the job fails.
    """
    already_added: bool | None
    """With `only_new`, for an output with rows whose inputs were not recorded: whether it already
    has the rows of these files.

    True records them without reading them, and False adds them. By default the job fails.
    """
    per_run: bool
    """With `only_new`: whether `distinct`, totals, groups and joins are meant for the new files of
    each run alone.

    By default a job fails if its table would differ from that of one job over all files.
    """
    new_columns: bool | str | Sequence[str]
    """The columns that are new although the rows lack another column of the output, or True for
    all. A field of a struct is named as in "user.city".

    By default such a job fails, since the column may have been renamed. Not for `write_text`.
    """
    allow_empty: bool
    """Whether an input without records may replace the rows of the output.

    By default the job fails, and they stay.
    """
    max_file_rows: int | None
    """Maximum rows per file. Not for `write_text`."""
    max_file_size: int | str | None
    """The size at which a new file starts, in bytes or as in "128MiB".

    CSV and JSON are measured before compression. Not for `write_text`.
    """


SWITCHES = (*MODES, "mirror", "only_new", "per_run", "new_columns", "allow_empty")
takes_table_options = Keywords(WriteOptions, dict.fromkeys(SWITCHES, False))
takes_text_options = takes_table_options.without("new_columns", "max_file_rows", "max_file_size")


def flags_of(options: WriteOptions, format_: str | None, is_partitioned: bool) -> dict[str, object]:
    """Converts these options to command-line flags, except for `only_new`."""
    known = takes_table_options.names if format_ else takes_text_options.names
    unknown = [name for name in options if name not in known]
    if unknown:
        raise TypeError(
            f"this writer has no option {unknown[0]!r}; its options are {', '.join(known)}"
        )

    flags: dict[str, Any] = dict(options)
    if flags.pop("mirror", False):
        flags = flags_of_mirror(flags, has_columns=bool(format_))

    only_new = flags.pop("only_new", False)
    modes = [name for name in MODES if flags.get(name)]
    if len(modes) > 1:
        raise ValueError(f"choose either {modes[0]} or {modes[1]}")
    if flags.get("replace_partitions") and not is_partitioned:
        raise ValueError("replace_partitions needs partition_by")
    has_only_new = only_new is not False
    if has_only_new and not modes:
        raise ValueError("only_new needs append=True, overwrite=True or replace_partitions=True")

    if flags.get("per_run") and not has_only_new:
        raise ValueError("per_run needs only_new")

    new_columns = flags.get("new_columns") or False
    if not isinstance(new_columns, (bool, str)):
        flags["new_columns"] = column_names(new_columns)

    for name, values in CHOICES.items():
        value = flags.get(name)
        if value is None:
            continue
        if not has_only_new:
            raise ValueError(f"{name} needs only_new")
        if value not in list(values):
            raise ValueError(f"{name} takes {' or '.join(map(repr, values))}, not {value!r}")
        flags[name] = values[value]

    for name in ("max_file_rows", "max_file_size"):
        limit = flags.get(name)
        if limit is not None and not isinstance(limit, str):
            flags[name] = at_least(1, limit, name)
    return flags


def flags_of_mirror(options: dict[str, Any], has_columns: bool) -> dict[str, Any]:
    """Expands `mirror` into `only_new` and the table options that it implies."""
    for name, value in options.items():
        is_given = value is not None and (value is not False or name in CHOICES)
        if is_given and name not in OF_MIRRORS:
            raise ValueError(f"a mirror takes no option {name}")

    appends = not options.get("overwrite")
    answers = {"only_new": True, "append": appends, "per_run": True, "new_columns": has_columns}
    return {**options, **answers}


def sources_read_once(node: Node, only_new: object) -> list[Files]:
    """The sources of a plan to which the option `only_new` applies."""
    if only_new is False:
        return []

    all_files = files_of(node)
    if only_new is True:
        if len(all_files) > 1 or has_other_source(node):
            raise ValueError(
                "the job has several sources; "
                "name those that grow, as in only_new=events, and do not cache them"
            )
        chosen = all_files
    else:
        datasets: Sequence[Any] = only_new if isinstance(only_new, (list, tuple)) else [only_new]
        if not all(isinstance(dataset, Base) for dataset in datasets):
            raise TypeError(
                f"only_new takes True, or the Datasets whose files grow, not {only_new!r}"
            )
        if any(has_other_source(dataset._node) for dataset in datasets):
            raise ValueError(
                "the Dataset of only_new has several sources; "
                "pass the one that grows, as it is before any join or cache"
            )

        chosen = []
        for dataset in datasets:
            chosen += files_of(dataset._node)

    if not chosen or any(files not in all_files for files in chosen):
        raise ValueError(
            "only_new needs files that this job reads, by read_parquet or a similar function, "
            "and without a cache between"
        )

    for earlier in jobs_before(node):
        if any(files in chosen for files in files_of(earlier)):
            raise ValueError(
                "with only_new, the job cannot have cache or limit between the new files and the "
                "writer, nor with_row_index or a random_split without a key"
            )
    return chosen


def has_other_source(last: Node) -> bool:
    """Whether it is unclear which files of a plan grow.

    A lookup table that counted as added would match no later rows.
    """
    if not files_of(last):
        return False

    for node in nodes_of(last):
        if hides_files(node.operation):
            return True
        if isinstance(node.operation, (JoinPairs, JoinRows)):
            left, right = node.inputs
            only_on_right = set(files_of(right)) - set(files_of(left))
            if only_on_right:
                return True
    return False


def can_trace_inputs(place: Place, last: Node) -> bool:
    """Whether the job can tell a table which input has given which rows."""
    if any(node.operation.is_shuffle for node in nodes_of(last)):
        return False
    return not place._cluster or place._cluster.has_level(tables.ORIGINS_LEVEL) is not False


def check_overwrite(place: Place, last: Node, path: str, stored: Container[Node] = ()) -> None:
    """Refuses to overwrite a nightly table with rows of files that the last job does not read.

    The program checks the files that a job does read.
    """
    is_cached = any(hides_files(node.operation) for node in nodes_of(last))
    has_earlier_job = any(map(reads_files, jobs_before(last, stored)))
    if not is_cached and not has_earlier_job:
        return

    if tables.has_inputs(place, path if place._cluster else located(path)):
        raise OutputExistsError(
            f"cannot overwrite {path}: the table would forget which files it has had, so that the "
            "next job with only_new could add them again; rebuild it from those files with "
            "only_new=True and without a cache or a limit, or delete it first"
        )

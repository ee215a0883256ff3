"""Shows a table that jobs add to, and takes care of it."""

from __future__ import annotations

import os
from dataclasses import dataclass
from datetime import datetime, timezone
from typing import Any

from gristmill._client import places, tables
from gristmill._client.paths import Path, listed, located
from gristmill._client.user_tracebacks import without_our_frames
from gristmill._dataset.arguments import at_least


@dataclass(frozen=True)
class TableState:
    """What a table has at one version. `Table.state` returns it.

    Examples:
        >>> sales = gm.from_list([{"day": 1, "sold": 5}])
        >>> _ = sales.write_parquet("sales", partition_by="day", append=True)
        >>> state = gm.Table("sales").state()
        >>> state.version, state.partitions, state.commits[-1]["action"]
        (1, {'day=1': 1}, 'append')
    """

    version: int
    """The number of its commits."""
    format: str
    """`parquet`, `csv`, `jsonl` or `text`."""
    columns: list[str]
    """The names of its columns. JSON and text have none."""
    rows: int
    """The number of its rows."""
    parts: int
    """The number of its files."""
    bytes: int
    """Their size. Compressed text counts with its full size."""
    inputs: int
    """The number of input files that it has recorded."""
    partitions: dict[str, int]
    """The number of rows in each partition, by the name of its folder."""
    dropped: list[str]
    """The partitions that were dropped."""
    commits: list[dict[str, Any]]
    """The latest 1,000 commits, oldest first.

    Each has a `version`, an `action`, its `job`, the `time` when that began, and the numbers of its
    `inputs`, `added_rows` and `removed_rows`.
    """


class Table:
    """An output that jobs add to, in a folder, a bucket or the store of the current cluster.

    Args:
        path: As given to the writer.

    Examples:
        >>> for sold in (5, 6):
        ...     _ = gm.from_list([{"sold": sold}]).write_parquet("sales", append=True)
        >>> gm.Table("sales").state().rows
        2
    """

    @without_our_frames
    def __init__(self, path: Path) -> None:
        self._path = listed(path)[0]
        self._folder = os.getcwd()

    def __repr__(self) -> str:
        return f"Table({self._path!r})"

    def _name_at(self, place: places.Place) -> str:
        if place._cluster:
            return self._path.rstrip("/")
        return located(self._path, self._folder)

    @without_our_frames
    def state(self) -> TableState:
        """Reads the table's size, columns, partitions and commits. It reads no rows.

        Examples:
            >>> _ = gm.from_list([{"sold": 5}]).write_parquet("sales", append=True)
            >>> gm.Table("sales").state().columns
            ['sold']
        """
        place = places.current()
        state = tables.state_of(place, self._name_at(place))
        for commit in state["commits"]:
            commit["time"] = datetime.fromtimestamp(commit.pop("time_ms") / 1000, timezone.utc)
            commit.pop("mark", None)

        state.pop("mark", None)
        state["partitions"] = {folder["name"]: folder["rows"] for folder in state["partitions"]}
        return TableState(**state)

    @without_our_frames
    def compact(self, *, max_file_size: int | str = "128MiB") -> None:
        """Merges the small files of each partition, in one commit.

        No row changes, so a table that reads this one with `only_new` adds nothing twice. Merged
        files of Parquet get all of the table's columns and types.

        Args:
            max_file_size: The size of a merged file, in bytes or as in "128MiB".

        Examples:
            >>> for sold in (5, 6):
            ...     _ = gm.from_list([{"sold": sold}]).write_parquet("sales", append=True)
            >>> gm.Table("sales").compact()
            >>> gm.Table("sales").state().parts
            1
        """
        if not isinstance(max_file_size, str):
            max_file_size = at_least(1, max_file_size, "max_file_size")
        self._take_care(places.flags(max_file_size=max_file_size))

    @without_our_frames
    def drop_partitions(self, *partitions: str) -> None:
        """Deletes partitions, in one commit. The table does not add their input files again.

        Args:
            *partitions: Folders of the table, such as "day=1", with everything below them.

        Examples:
            >>> sales = gm.from_list([{"day": 1, "sold": 5}, {"day": 2, "sold": 6}])
            >>> _ = sales.write_parquet("sales", partition_by="day", append=True)
            >>> gm.Table("sales").drop_partitions("day=1")
            >>> gm.read_parquet("sales").collect()
            [{'sold': 6, 'day': 2}]
        """
        for partition in partitions:
            if not isinstance(partition, str):
                raise TypeError(
                    f"drop_partitions takes names of folders, such as 'day=1', not {partition!r}"
                )
        if partitions:
            self._take_care(places.flags(drop=partitions))

    @without_our_frames
    def drop_inputs(self, *paths: Path) -> None:
        """Deletes the rows that came from input files, in one commit. The table does not add these
        files again.

        Args:
            *paths: Files that a job with `only_new` has added. They need not exist any more. The
                end of a path is enough, if only one input has it.

        Examples:
            >>> from pathlib import Path
            >>> for name, sold in [("monday.json", 5), ("tuesday.json", 6)]:
            ...     _ = Path(name).write_text(f'{{"sold": {sold}}}')
            >>> _ = gm.read_json("*day.json").write_parquet("sales", append=True, only_new=True)
            >>> gm.Table("sales").drop_inputs("monday.json")
            >>> gm.read_parquet("sales").collect()
            [{'sold': 6}]
        """
        if paths:
            self._take_care(places.flags(drop_input=[os.fspath(path) for path in paths]))

    def _take_care(self, care_flags: list[str]) -> None:
        places.refuse_nesting()
        place = places.current()
        tables.take_care(place, self._name_at(place), care_flags)

"""The interface between the links of a task's chain.

Each writes its records to the next, and the last to the program.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Callable, Iterable, Mapping

if TYPE_CHECKING:
    from gristmill._task.selections import Selection
    from gristmill._task.views import View

# Types of user values: a record, several records, a pyarrow batch, and a function.
Record = Any
Records = Iterable[Record]
Table = Any
UserFunction = Callable[..., Any]


class Writer:
    # `takes_tables`: whether it accepts an Arrow batch instead of rows. `keeps_rows`: whether the
    # batch may later be read back as rows, so that its values must survive the round trip.
    takes_tables = False
    keeps_rows = False
    # Whether tables reach the output as tables. If so, even an empty table gives the output its
    # columns.
    keeps_tables = False
    # Whether it adds a column to batches whose other cells are read back as Python's values later.
    keeps_cells = False
    # Whether it is an output that goes to the shuffle.
    is_shuffled = False
    # Whether it holds the objects of its records while it asks for more. See `handover.py`.
    holds_records = False

    def write(self, records: Records) -> None:
        raise NotImplementedError

    def write_table(self, batch: Table, is_borrowed: bool = False) -> None:
        """Writes an Arrow batch.

        `is_borrowed` means that a user function returned it, and may overwrite its memory in a
        later call.
        """
        raise NotImplementedError

    def write_view(self, view: View) -> None:
        raise NotImplementedError

    def write_selection(self, selection: Selection) -> None:
        """Only the links between an `Open` and its `Close` get selections."""
        raise NotImplementedError

    def arranged(self, columns: Mapping[str, Any], is_strict: bool) -> dict[str, Any]:
        """Maps input columns to output columns.

        With `is_strict`, raises if a required column is missing.
        """
        return dict(columns)

    def end_input_frame(self, length: int) -> None:
        """Marks the end of a frame of `length` input bytes.

        After this call, functions may mutate the objects that they have returned, so a writer that
        buffers such objects must serialise them.
        """

    def end_files(self, count: int) -> None:
        """Marks the end of the task's first `count` input files, for a table that records them.

        A link passes the mark on behind all results of these files. If it drops the mark, the table
        cannot tell the rows before it from those after it.
        """

    def flush(self) -> None:
        """Sends all buffered output.

        Called at the end of the task. On the last link of a chain, it may also be called earlier.
        """
        raise NotImplementedError

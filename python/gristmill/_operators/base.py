"""Base classes of operators.

A plan stores an operator as its name and arguments, and each task starts its own copy.
"""

from __future__ import annotations

from typing import Any, Iterable, Mapping, Sequence, TypeVar

from gristmill._calls.function import Function
from gristmill._script.subscripts import Proof
from gristmill._task.engine import EngineOperator
from gristmill._task.position import Cursor
from gristmill._task.selections import Selection
from gristmill._task.task import Task
from gristmill._task.views import View
from gristmill._task.writer import Record, Records, Table, UserFunction, Writer

T = TypeVar("T", bound="Operator")


class Operator(Writer):
    """One step of a chain: takes records, and writes its results to the next step.

    The planner reads only the attributes below.
    """

    # The input that a chain needs if it starts with this operator: "records" of files, "pairs", or
    # "frames" (one list of records per frame).
    takes = "pairs"
    # Whether it is a `Beginning`.
    is_beginning = False
    # Whether it may emit tables.
    gives_tables = False
    # Whether it only filters rows or changes their columns, and so can work on views, after an
    # `Open`.
    takes_views = False
    # Whether it maps rows to arbitrary records. If bytecode analysis proves which columns it reads,
    # it may end a run of operators that starts with an `Open`.
    maps_rows = False
    # For a `Beginning`: whether its records may be JSON objects, from which the program can drop
    # unused fields.
    gives_json = False
    # For an operator that takes views: whether it has `apply_to_selections`.
    takes_selections = False
    # For an operator that takes views: whether it calls a function.
    calls = False
    # For an operator that takes views: whether it ends its task after a number of rows.
    stops = False
    # The preferred number of rows in a table, if it takes tables.
    batch_rows: int | None = None
    # The format of the batches that it builds for its function in the task's interpreter.
    batch_format = "list"
    # For the last step of a chain: where its results go, as the JSON of `End` in
    # runners/src/python/plan/route.rs.
    end: object = None
    # Whether it uses random numbers seeded by its task.
    uses_random_numbers = False
    # Whether its results depend on task boundaries.
    depends_on_task_boundaries = False
    # Whether it may skip records.
    skips = False
    # Whether its keys are only sorted, and never compared for equality.
    sorts = False
    # For the last step of a chain: the columns that fail the task if they have categories with an
    # order of their own, which the plan does not know.
    doubted_columns: Sequence[str] = ()
    # For the last step of a chain: further fields of its `Route` in that file.
    route: Mapping[str, Any] = {}
    # For a join: whether the plan has checked the types of its keys. Otherwise each task does.
    trusts_keys = False
    # Whether it needs the name of each record's file.
    needs_file = False
    # Whether it reads or writes outside the job. A checkpoint then never saves its task.
    is_external = False
    # Its function, if that has options. Each call of such a function may cost money.
    function_with_options: Function | None = None
    # Its name in `explain`. If it calls a user function, the function's name is shown instead.
    label = ""

    # Once started: the other objects that call its function, and so hold the record of an error.
    callers: Sequence[object] = ()

    arguments: tuple[Any, ...]
    task: Task
    out: Writer
    # Tracks the current row of a view. Set only for operators between an `Open` and a `Close`.
    cursor: Cursor | None

    def __new__(cls: type[T], *arguments: Any) -> T:
        operator = super().__new__(cls)
        operator.arguments = arguments
        return operator

    def __reduce__(self) -> tuple[type[Operator], tuple[Any, ...]]:
        return type(self), self.arguments

    def started(self: T, task: Task, out: Writer) -> T:
        operator = type(self)(*self.arguments)
        operator.task = task
        operator.out = out
        operator.cursor = task.cursor
        operator.begin()
        if type(self).in_engine is not Operator.in_engine:
            task.bypassable.insert(0, operator)

        reads_rows = self.takes_views or self.maps_rows
        if task.cursor and reads_rows:
            task.cursor.operators.insert(0, operator)
        return operator

    def needs(self, later: set[str] | None, is_cautious: bool) -> set[str] | None:
        """The input columns that it needs in order to output the `later` columns.

        None means all columns. For `is_cautious`, see `fields_needed`.
        """
        return later

    def in_engine(self) -> EngineOperator | None:
        """The operator of the engine that does the same to a table, if there is one."""
        return None

    def skip(self, rows: int) -> None:
        """Continues after so many rows, to which the engine has applied it."""

    def proof(self, others: Sequence[object] = ()) -> Proof | None:
        """Which columns its function reads, if it calls one. For `others`, see `proof_of`."""
        return None

    def only_reads_fields(self) -> bool:
        """Whether its function provably neither mutates a row nor keeps a reference to it."""
        proof = self.proof()
        return proof is None or proof.fields is not None

    def begin(self) -> None:
        """Sets up the state for a task."""

    def write_view(self, view: View) -> None:
        self.write(view.records(self.task.streams))

    def apply_to_selections(self, selections: Iterable[Selection]) -> Iterable[Selection]:
        raise NotImplementedError

    def recover(self, error: BaseException, record: Record) -> list[Any]:
        """After its function has failed on a row of a selection: the row's value from a retry, or
        none to drop the row.
        """
        raise error

    def write_selection(self, selection: Selection) -> None:
        for result in self.apply_to_selections([selection]):
            self.out.write_selection(result)

    def end_input_frame(self, length: int) -> None:
        self.out.end_input_frame(length)

    def end_files(self, count: int) -> None:
        # An operator with a `flush` of its own may still hold records of these files.
        if type(self).flush is Operator.flush:
            self.out.end_files(count)

    def flush(self) -> None:
        self.out.flush()


class Each(Operator):
    """A stateless operator, which another interpreter may run."""

    # The functions that it calls, which may be slow.
    functions: Sequence[UserFunction] = ()
    # Whether it changes the number of records.
    resizes = False
    # Whether several of its results may share an object.
    may_share_results = False
    # Whether its records are batches.
    is_batched = False

    def apply(self, records: Records) -> Records:
        raise NotImplementedError

    def write(self, records: Records) -> None:
        self.out.write(self.apply(records))


class Beginning(Each):
    """The first operator of a chain.

    It passes records, the values of pairs, or tables on unchanged.
    """

    is_beginning = True

    def begin(self) -> None:
        self.takes_tables = self.out.takes_tables
        self.keeps_rows = self.out.keeps_rows
        self.keeps_tables = self.out.keeps_tables

    def write_table(self, batch: Table, is_borrowed: bool = False) -> None:
        self.out.write_table(batch, is_borrowed)

    def write_view(self, view: View) -> None:
        self.out.write_view(view)


def fields_needed(proof: Proof, is_cautious: bool) -> set[str] | None:
    """The columns that a function must get, or None for all.

    With `is_cautious`, only literal names count. That is needed if another function might rebind a
    name.
    """
    if proof.fields is None or (is_cautious and not proof.is_literal):
        return None
    return set(proof.fields)

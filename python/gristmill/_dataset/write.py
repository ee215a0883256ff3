"""A write whose options are checked, and that has not run yet."""

from __future__ import annotations

from contextvars import ContextVar
from dataclasses import dataclass
from typing import Any

from gristmill._client.errors import DataError
from gristmill._dataset.base import Base
from gristmill._dataset.result import Detached, Result, written
from gristmill._dataset.write_options import WriteOptions
from gristmill._operators.base import Operator
from gristmill._plan.actions import Action
from gristmill._plan.nodes import Node

# How engine/src/row/parquet/build.rs ends its errors about a column with two types.
ONE_TYPE = "give it one type"
EARLIER_TYPES = (
    "a mirror keeps the types of its earlier rows; if no input has that type any more, write once "
    "with overwrite=True, or delete {}"
)


@dataclass
class Write:
    dataset: Base[Any]
    action: Action
    node: Node
    sink: Operator
    # The output as the user has named it, and as the program knows it.
    folder: str
    output: str
    format: str | None
    is_partitioned: bool
    options: WriteOptions
    flags: list[str]
    result: Result | None = None

    def run(self, *more_flags: str) -> Result:
        action = self.action
        dataset = self.dataset
        try:
            dataset._run(action, self.sink, output=[*self.flags, *more_flags], node=self.node)
        except DataError as error:
            if action.mirror and not self.options.get("overwrite") and ONE_TYPE in str(error):
                error.args = (f"{error}\n{EARLIER_TYPES.format(self.folder)}",)
            raise
        if action.job and action.place._detaches:
            return Detached(action.place, action.job, self.folder)

        return Result(
            written(self.folder, self.format, self.is_partitioned),
            dataset.counters,
            dataset.bad_records,
            dataset.profile,
            dataset._skipped,
            action.job,
            path=self.folder,
            rows=action.rows,
        )


# The writes of the current `together` block.
DEFERRED: ContextVar[list[Write] | None] = ContextVar("writes", default=None)


class Deferred(Result):
    """The result of a write in a `together` block."""

    def __init__(self, write: Write) -> None:
        # The dataclass is frozen, so plain assignments would raise.
        vars(self).update(path=write.folder, _write=write)

    def __getattribute__(self, name: str) -> Any:
        if name == "path" or name not in Result.__annotations__:
            return super().__getattribute__(name)

        result = vars(self)["_write"].result
        if result is None:
            raise RuntimeError(f"{self.path} is written only when its `together` block ends")
        return getattr(result, name)

    def _facts(self) -> dict[str, Any]:
        return super()._facts() if vars(self)["_write"].result else {"path": self.path}


def run_or_defer(write: Write) -> Result:
    deferred = DEFERRED.get()
    if deferred is None:
        return write.run()

    deferred.append(write)
    return Deferred(write)

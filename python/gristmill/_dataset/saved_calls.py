"""Shows which calls a checkpoint holds, reads them, and removes them."""

from __future__ import annotations

from dataclasses import dataclass, field
from datetime import datetime, timezone
from typing import Any, Iterable

from gristmill._calls.listing import SHARES
from gristmill._calls.tables import CALLS, Table, table_and_content
from gristmill._checkpoint.observing import BLOCK
from gristmill._client import argument_types, places
from gristmill._client.user_tracebacks import without_our_frames
from gristmill._dataset.dataset import Dataset
from gristmill._dataset.sources import from_list
from gristmill._operators.saved_tables import ReadCalls, SavedTables


@dataclass(frozen=True)
class SavedCalls:
    """The calls that a checkpoint holds of one function, as that was when they were made.

    `saved_calls` returns them.

    Examples:
        >>> with gm.local(checkpoint="kept"):
        ...     _ = gm.from_list(["rye"]).map(len, version="1").count()
        ...     gm.saved_calls()[0].calls
        1
    """

    function: str | None
    """The function's name. It is None for the slow calls of functions without options."""
    version: str | None
    """Its option `version`."""
    calls: int
    """The number of calls that have succeeded."""
    bytes: int
    """The size of their files."""
    saved: datetime
    """When the last job started that has added a call."""
    _tables: tuple[int, ...] = field(repr=False)


def check_checkpoint() -> None:
    if not places.current()._checkpoint:
        raise ValueError(
            'there is no checkpoint here; choose one, as in gm.local(checkpoint="kept")'
        )


def ask(request: object) -> list[Any]:
    check_checkpoint()
    return list(from_list([request], parts=1)._results(SavedTables()))


@without_our_frames
def saved_calls() -> list[SavedCalls]:
    """Lists the calls in the checkpoint of the current place, the newest first.

    A function has an item for each of its versions. Without a `version`, it has one for each change
    that has made it repeat its calls.

    Examples:
        >>> with gm.local(checkpoint="kept"):
        ...     gm.from_list(["rye", "oats"]).map(len, version="1").collect()
        ...     [(saved.function, saved.version, saved.calls) for saved in gm.saved_calls()]
        [3, 4]
        [('len', '1', 2)]
    """
    by_function: dict[str, list[tuple[Table, dict[str, int]]]] = {}
    for summary in ask("all"):
        table, content = table_and_content(summary["description"])
        if content != CALLS:
            summary["calls"] = 0
        if table and table.method != BLOCK:
            by_function.setdefault(table.function, []).append((table, summary))

    found = [summed(tables) for tables in by_function.values()]
    return sorted(found, key=lambda calls: calls.saved, reverse=True)


@without_our_frames
def read_calls(function: str | None = None) -> Dataset[dict[str, Any]]:
    """The calls in the checkpoint of the current place, also those of a job that still runs.

    Each has its "function", its "version", its "argument", and its "answer" or its "error". They
    come in no particular order.

    Args:
        function: The name of a function or a class. By default all that have options.

    Examples:
        >>> with gm.local(checkpoint="kept"):
        ...     _ = gm.from_list(["7", "x"]).map(int, on_error="skip").count()
        ...     calls = gm.read_calls("int").select("argument", "answer", "error")
        ...     for call in calls.sort_by("argument").collect():
        ...         print(*call.values())
        7 7 None
        x None ValueError: invalid literal for int() with base 10: 'x'
    """
    if function is not None:
        argument_types.check_string("function", function)
    check_checkpoint()
    return from_list(list(range(SHARES)), parts=SHARES)._transformed(ReadCalls(function))


def summed(tables: list[tuple[Table, dict[str, int]]]) -> SavedCalls:
    summaries = [summary for _, summary in tables]
    newest, newest_summary = max(tables, key=lambda item: item[1]["saved_ms"])
    return SavedCalls(
        function=newest.name or None,
        version=newest.version,
        calls=sum(summary["calls"] for summary in summaries),
        bytes=sum(summary["bytes"] for summary in summaries),
        saved=datetime.fromtimestamp(newest_summary["saved_ms"] / 1000, timezone.utc),
        _tables=tuple(summary["id"] for summary in summaries),
    )


@without_our_frames
def prune_calls(calls: Iterable[SavedCalls]) -> None:
    """Removes calls from the checkpoint of the current place. Later jobs make them again.

    Args:
        calls: Items of `saved_calls`.

    Examples:
        >>> with gm.local(checkpoint="kept"):
        ...     for version in ("1", "2"):
        ...         _ = gm.from_list(["rye"]).map(len, version=version).count()
        ...     gm.prune_calls(saved for saved in gm.saved_calls() if saved.version != "2")
        ...     [saved.version for saved in gm.saved_calls()]
        ['2']
    """
    tables: list[int] = []
    for item in argument_types.iterator("calls", "a list", calls):
        if not isinstance(item, SavedCalls):
            raise TypeError(f"prune_calls takes items of gm.saved_calls(), not {item!r}")
        tables += item._tables
    ask({"remove": tables})

"""The names by which a plan may refer to parts of this package. Lookup uses only the name, never
the module.
"""

from __future__ import annotations

import functools
from typing import Any

from gristmill._calls.function import Function
from gristmill._codec import classes, keys
from gristmill._codec.conversions import Target
from gristmill._codec.readings import Reading
from gristmill._codec.schemas import Column
from gristmill._connectors import files, fragments, sink
from gristmill._operators import (
    batches,
    chains,
    choosing,
    columns,
    combine,
    declared,
    each,
    ends,
    groups,
    joins,
    limits,
    numbering,
    ordering,
    readings,
    reshaping,
    restoring,
    saved_tables,
    skipped,
    sums,
    surveys,
    totals,
    views,
)
from gristmill._script import context, generators
from gristmill._task.writer import UserFunction


def empty_cache(parameters: dict[str, Any]) -> UserFunction:
    """Creates an `lru_cache` without a function. `fill_cache` supplies the function later."""
    decorate = functools.lru_cache(**parameters)
    cache: Any = decorate(lambda *arguments, **named: cache.__wrapped__(*arguments, **named))
    return cache  # type: ignore[no-any-return]


def fill_cache(cache: UserFunction, function: UserFunction) -> None:
    functools.update_wrapper(cache, function)


OPERATORS = (
    each.Read,
    each.Values,
    each.Sorted,
    each.Map,
    each.Filter,
    each.FlatMap,
    each.MapValues,
    each.Keyed,
    each.SortKeyed,
    each.KeyedValues,
    each.Ranges,
    each.Paired,
    each.Item,
    each.WithOne,
    each.WithPath,
    each.Unkeyed,
    each.AsLines,
    each.AsFolders,
    each.Sample,
    ends.Store,
    ends.ForCaller,
    ends.ByColumns,
    ends.AsRows,
    groups.Reduce,
    groups.Join,
    skipped.Skipped,
    sums.Fold,
    combine.Combine,
    combine.Aggregate,
    combine.First,
    combine.Summary,
    combine.Count,
    limits.Head,
    limits.Replay,
    limits.Limit,
    batches.Batches,
    batches.MapBatches,
    batches.Unpack,
    batches.Cast,
    chains.Call,
    views.Open,
    views.Close,
    ends.WithKeys,
    columns.WithColumn,
    columns.Select,
    columns.Drop,
    columns.Rename,
    each.Unseen,
    each.Complete,
    joins.Side,
    joins.JoinRows,
    batches.Marked,
    batches.Groups,
    batches.Examples,
    views.Release,
    files.OpenFiles,
    fragments.Scan,
    sink.Write,
    each.Shard,
    totals.Totals,
    sums.Summands,
    batches.MapGroups,
    columns.Fill,
    reshaping.Explode,
    reshaping.Unnest,
    reshaping.CastColumns,
    numbering.CountTask,
    numbering.RowIndex,
    numbering.SplitByNumber,
    choosing.SplitByColumns,
    choosing.SplitByFunction,
    choosing.LeftPairs,
    declared.DeclaredRows,
    declared.DeclaredCells,
    declared.DeclaredBatches,
    declared.RequiredParts,
    declared.Conform,
    saved_tables.SavedTables,
    readings.KeyedByMeaning,
    readings.GroupedByMeaning,
    readings.RankedByMeaning,
    readings.Meaning,
    readings.MatchingKey,
    readings.Candidate,
    readings.Winner,
    readings.SharedKey,
    surveys.Texts,
    surveys.FittingReadings,
    surveys.KeyKinds,
    surveys.Dictionaries,
    restoring.FrameRows,
    restoring.WithoutArrays,
)
# Functions that are passed to operators as arguments.
ARGUMENTS = (
    combine.with_value,
    combine.with_best,
    combine.best_values,
    combine.reduced,
    combine.by_first,
    combine.same,
    combine.first,
    combine.one,
    groups.group,
    groups.first_of_group,
    groups.reduce_group,
    sums.sum_group,
    keys.frozen,
    ordering.least,
    ordering.greatest,
    ordering.largest,
    Target,
    Function,
    Column,
    Reading,
)
# Objects that pickled user functions may reference, besides the package's public names.
USED_BY_FUNCTIONS = (
    classes.class_of,
    generators.shared,
    empty_cache,
    fill_cache,
    context.Params,
    context.Interpreter,
)
NAMED: tuple[Any, ...] = (*OPERATORS, *ARGUMENTS, *USED_BY_FUNCTIONS)
NAMES: dict[str, object] = {value.__name__: value for value in NAMED}

"""Links a task's operators into a chain.

Operators that call functions get a window, which offloads calls to other interpreters.
"""

from __future__ import annotations

import functools
from typing import Any, Callable, Iterable, Iterator, Mapping, NamedTuple, Optional, Sequence, Tuple

from gristmill._calls.actors import ActorConfig, Actors, index_of
from gristmill._calls.attempts import BY_FUNCTION, Attempts, skip_of, skipped_in
from gristmill._calls.function import Function
from gristmill._calls.helpers import Helpers, Stage
from gristmill._calls.lane import Lane
from gristmill._calls.row_actors import RowActors
from gristmill._calls.saved import Policy, SavedCalls, table_for
from gristmill._calls.tables import Table
from gristmill._calls.verdicts import Verdict
from gristmill._calls.watch import Watch, lenient_watch
from gristmill._calls.window import Window
from gristmill._codec.batches import Empty
from gristmill._codec.declared_results import Returns
from gristmill._operators.base import Each, Operator, fields_needed
from gristmill._operators.batches import columns_for
from gristmill._operators.declared import Declared
from gristmill._operators.flows import StageCount
from gristmill._operators.handover import positions_of_copies, with_copies
from gristmill._operators.limits import Head
from gristmill._operators.row_loop import add_column, filter_rows
from gristmill._operators.turns import Turn, may_cost
from gristmill._operators.views import Close
from gristmill._script import process
from gristmill._script.context import Skip
from gristmill._script.subscripts import Proof
from gristmill._task.frames import Up
from gristmill._task.selections import Selection
from gristmill._task.shuffle import Grouping
from gristmill._task.task import Limit, Task
from gristmill._task.writer import Record, Records, UserFunction, Writer


class Call(Each):
    """Calls a function that has options."""

    resizes = True
    # Whether its records come straight from the task's frames.
    is_first = False
    verdict: Verdict | None = None

    def __init__(self, function: Function) -> None:
        self.function = function
        self.functions = (function.call,)
        self.is_batched = function.is_batched
        if not function.needs_actors:
            self.batch_format = function.format
        self.skips = function.skips
        self.depends_on_task_boundaries = bool(function.is_stateful)
        self.may_share_results = function.method != "filter"
        self.function_with_options = function
        self.takes_views = function.method in ("filter", "with_column")
        self.calls = self.takes_views
        self.takes_selections = self.takes_views
        self.maps_rows = function.method in ("map", "flat_map")

    def arranged(self, columns: Mapping[str, Any], is_strict: bool) -> dict[str, Any]:
        if self.function.column is None:
            return dict(columns)
        return {**columns, self.function.column: []}

    def proof(self, others: Sequence[object] = ()) -> Proof:
        return self.function.proof(others)

    def columns_read(self, is_cautious: bool) -> set[str] | None:
        """The columns that its function must get, or None for all."""
        # Not even literal names count: plain functions beside it have saved calls by whole rows.
        if is_cautious and self.function.reads is None:
            return None
        return fields_needed(self.proof(), is_cautious)

    def needs(self, later: set[str] | None, is_cautious: bool) -> set[str] | None:
        reads = self.columns_read(is_cautious)
        if self.maps_rows:
            return reads
        if later is None or reads is None:
            return None
        return reads | (later - {self.function.column})

    def begin(self) -> None:
        description = self.task.description
        may_restart = not (description.opens_files or description.delivers)
        function = self.function
        results_of = function.checked_results_of
        self.attempts = Attempts(
            function, lambda: function.call, results_of, self.task.scope, may_restart
        )
        self.attempts.complete_skip = self.complete_skip
        self.callers = [self.attempts]
        self.keeps_tables = self.is_batched and self.out.keeps_tables
        self.keeps_cells = function.column is not None and self.out.keeps_rows

    def complete_skip(self, skip: Skip) -> Skip:
        """Gives the current record, which was skipped, the columns that were not sent."""
        reason, content, _ = skip
        if self.verdict:
            self.verdict.fail(reason[len(BY_FUNCTION) :])
        if not (self.cursor and self.cursor.is_narrow):
            return skip

        file, record = skipped_in(content.encode("ascii", "replace"))
        whole_row = self.cursor.whole_row(self, record)
        if whole_row is record:
            return skip
        return skip_of(self.function, reason[len(BY_FUNCTION) :], file, whole_row)

    def apply(self, records: Records) -> Records:
        if self.is_batched:
            return self.apply_to_batches(records)

        position = self.task.position if self.is_first else None
        return self.attempts.apply(records, position)

    def apply_to_selections(self, selections: Iterable[Selection]) -> Iterable[Selection]:
        function = self.attempts.value_function()
        if self.function.column is None:
            return filter_rows(self, selections, function)
        return add_column(self, selections, function, self.function.column)

    def recover(self, error: BaseException, record: Record) -> list[Any]:
        return self.attempts.recovered_values(error, record)

    def apply_to_batches(self, batches: Records) -> Iterator[Record]:
        for batch in batches:
            if type(batch) is not Empty:
                yield from self.attempts.apply((batch,))
            elif not self.function.arguments:
                yield from columns_for(self.function, batch.batch, self.task.scope)


# A digest of an operator's functions, and the fields that they provably read.
Identity = Tuple[str, Optional[Sequence[str]]]


class Chain(NamedTuple):
    operators: Sequence[Operator]
    # The actor configuration of a Dataset. None for a job file.
    actor_config: ActorConfig | None = None
    # With a checkpoint: the identity of each operator that calls functions, and the fields that it
    # reads.
    identities: Mapping[int, Identity] = {}
    # What takes the place of `SavedCalls` for a stage that imports calls, by its first position.
    importers: Mapping[int, Callable[..., SavedCalls]] = {}
    policy: Policy = Policy()
    # For a job file: watches its functions for state.
    watch: Watch | None = None


class Work(NamedTuple):
    """Everything that a job file or a plan specifies for a task."""

    chain: Chain
    grouping: Grouping = Grouping()
    # The key that is paired with each record of an input file, if the chain takes pairs.
    key: str | None = None


def stages(operators: Sequence[Operator]) -> list[list[int]]:
    """Splits the operators into stages, and returns the positions in each stage.

    A stage ends after an operator that changes the number of records. A function with options
    always starts a new stage.
    """
    positions: list[list[int]] = []
    for position, operator in enumerate(operators):
        if position > 0 and share_stage(operators[position - 1], operator):
            positions[-1].append(position)
        else:
            positions.append([position])
    return positions


def share_stage(previous: Operator, operator: Operator) -> bool:
    if not isinstance(previous, Each) or not isinstance(operator, Each):
        return False
    if previous.resizes or previous.is_beginning:
        return False
    return not operator.function_with_options


def fused(operators: Sequence[Each], records: Records) -> Records:
    for operator in operators:
        records = operator.apply(records)
    return records


def fused_on_selections(
    operators: Sequence[Each], selections: Iterable[Selection]
) -> Iterable[Selection]:
    for operator in operators:
        selections = operator.apply_to_selections(selections)
    return selections


def watch_of(chain: Chain) -> Watch | None:
    """None for a Dataset whose calls are all made in order, in the user's own process, and may
    keep state there.
    """
    if not chain.actor_config:
        return chain.watch

    watched = chain.actor_config.watched
    return watched.of_tasks if process.is_supervised or watched.undeclared else None


def chained(chain: Chain, task: Task, out: Writer) -> Writer:
    """Builds the chain that writes to `out`, and returns its first link."""
    watch = watch_of(chain)
    if watch:
        task.final_checks.append(functools.partial(watch.end_task, task))

    gets_copies = set(positions_of_copies(chain.operators, out))
    for positions in reversed(stages(chain.operators)):
        if positions[-1] + 1 in gets_copies:
            out = with_copies(out)
        out = start_stage(chain, positions, task, out)
    return out


def start_stage(chain: Chain, positions: list[int], task: Task, next_link: Writer) -> Writer:
    """Starts the operators at these positions, and returns the link that feeds them."""
    link: Writer = next_link
    started: list[Each] = []
    for position in reversed(positions):
        link = chain.operators[position].started(task, link)
        if isinstance(link, Each):
            started.insert(0, link)

    if not any(operator.functions for operator in started):
        return link

    window = window_for(chain, positions, task, started, next_link)
    if chain.actor_config:
        task.flows.append(StageCount(window, positions[0], started).flows)
    link = window
    if task.limit:
        link = with_limit(window, task, task.limit, may_cost(started[0].function_with_options))
    link.keeps_cells = started[0].keeps_cells
    return link


def with_limit(window: Window, task: Task, limit: Limit, is_costly: bool) -> Writer:
    """Keeps a window from making calls that a later limit does not need."""
    if is_costly and task.cursor:
        *row_operators, close = task.cursor.operators
        if isinstance(close, Close) and not any(isinstance(link, Head) for link in row_operators):
            close.send_in_time_for(limit)
    return window if limit.has_turn else Turn(window, limit, is_costly)


def window_for(
    chain: Chain, positions: list[int], task: Task, started: list[Each], next_link: Writer
) -> Window:
    """The window in which the started operators of a stage call their functions."""
    earlier = chain.operators[: positions[0]]
    is_fresh = not any(
        operator.may_share_results for operator in earlier if isinstance(operator, Each)
    )
    call = started[0] if isinstance(started[0], Call) else None
    is_stateful = call.function.is_stateful if call else None
    actor_config = chain.actor_config
    functions = functions_called(started)
    if actor_config and actor_config.watched.has_stateful(functions):
        is_stateful = True

    saved_calls = None
    buffers = call is not None and call.function.buffers
    if not (is_stateful or buffers):
        saved_calls = saved_calls_for(chain, positions, task, started[0].is_batched)
    elif is_stateful and actor_config:
        # The state lives and dies with this attempt, so that a retry starts from the beginning.
        actor_config = actor_config._replace(local_actors={})
        if process.is_supervised:
            task.streams.write(Up.SPENT)

    if call and actor_config:
        number = index_of(call.function, actor_config.functions)
        if call.skips:
            call.verdict = call.attempts.verdict = Verdict(task, call.function, number)

        needs_actors = number in actor_config.remote or runs_in_actors(call.function, task)
        if needs_actors or is_isolated(task, actor_config, earlier):
            kind = RowActors if call.function.saves_rows else Actors
            actors = kind(task, next_link, call.function, actor_config, saved_calls, is_fresh)
            actors.complete_skip = call.complete_skip
            actors.verdict = call.verdict
            call.callers = [actors]
            return actors

        call.attempts.new_lane = functools.partial(Lane, task.streams, "task", number)
        if call.function.arguments:
            instances = actor_config.own_instances
            call.attempts.get_call = functools.partial(instances.of, number, call.function)

    if call:
        if not (saved_calls or call.attempts.may_fail):
            # A misfit fails the job either way, so leave the check to the conversion.
            call.attempts.results_of = call.function.results_of
        task.scope.may_need_actors = True
        follows_beginnings = all(operator.is_beginning for operator in earlier)
        call.is_first = bool(earlier) and follows_beginnings

    # Use no helpers with a limit: they would call the function on records that are not needed.
    has_seeds = actor_config is not None and bool(actor_config.seeds)
    must_run_alone = bool(task.limit or has_seeds or is_stateful)
    may_share = task.description.shares and not must_run_alone

    watch = watch_of(chain)
    if not watch:
        may_have_state = is_stateful is None and saved_calls
        watch = lenient_watch(functions if may_have_state else ())

    stage = stage_of(chain.operators, positions, started, watch)
    if must_run_alone:
        stage = stage._replace(apply_to_selections=None)
    helpers = Helpers(task, next_link, stage, may_share, saved_calls, is_fresh)
    helpers.keeps_tables = started[0].keeps_tables
    if call:
        helpers.complete_skip = call.complete_skip
        helpers.verdict = call.verdict
        helpers.use(call.attempts)
        call.callers = [*call.callers, helpers]
    return helpers


def functions_called(operators: Sequence[Operator]) -> list[UserFunction]:
    functions: list[UserFunction] = []
    for operator in operators:
        if isinstance(operator, Each):
            functions.extend(operator.functions)
    return functions


def calls_functions(operator: Operator) -> bool:
    return isinstance(operator, Each) and bool(operator.functions)


def fingerprint_of(
    operators: Sequence[Operator], positions: list[int], keys: Mapping[int, str]
) -> str | None:
    """Joins the keys of a stage's operators. None unless all its functions have one."""
    parts = []
    for position in positions:
        operator = operators[position]
        if calls_functions(operator):
            key = keys.get(position)
        else:
            key = f"{type(operator).__name__}{operator.arguments}"

        if not key:
            return None
        parts.append(key)
    return " ".join(parts)


def saved_calls_for(
    chain: Chain, positions: list[int], task: Task, is_batched: bool
) -> SavedCalls | None:
    """The saved calls of a stage, or None unless all its functions have identities."""
    call = chain.operators[positions[0]]
    digests = {position: digest for position, (digest, _) in chain.identities.items()}
    fingerprint = fingerprint_of(chain.operators, positions, digests)
    if not fingerprint:
        return None

    import hashlib

    digest = hashlib.blake2b(fingerprint.encode(), digest_size=16).hexdigest()
    saved_calls = chain.importers.get(positions[0], SavedCalls)
    returns = returns_in(chain.operators[positions[-1] + 1 :])
    if not isinstance(call, Call):
        method = "batches" if is_batched else "records"
        table = Table(digest, "", None, method, column=None, fields=None, is_declared=False)
        return saved_calls(task, table, None, chain.policy, returns)

    _, fields = chain.identities[positions[0]]
    table = table_for(call.function, digest, fields)
    return saved_calls(task, table, call.function, chain.policy, returns)


def returns_in(later: Sequence[Operator]) -> Returns | None:
    """The types that a function has declared, given the operators after it."""
    for operator in later:
        if isinstance(operator, Declared):
            return Returns(operator.columns, operator.is_whole_row, operator.rule)
        if calls_functions(operator):
            break
    return None


def runs_in_actors(function: Function, task: Task) -> bool:
    if function.needs_actors or not function.arguments:
        return function.needs_actors
    return bool(function.is_stateful) or not task.description.builds_instances


def is_isolated(task: Task, actor_config: ActorConfig, earlier: Sequence[Operator]) -> bool:
    """Whether a function with options runs in actors even if its options do not need them."""
    keeps_views = all(operator.takes_views for operator in earlier if calls_functions(operator))
    may_get_files = task.description.opens_files and keeps_views
    if may_get_files:
        return False

    # With seeded random numbers, run a function with options in actors, which seed each call
    # separately. Otherwise the numbers that a call draws would depend on the calls before it.
    return bool(task.description.isolates or actor_config.seeds)


def stage_of(
    operators: Sequence[Operator], positions: list[int], started: list[Each], watch: Watch
) -> Stage:
    earlier = operators[: positions[0]]
    function = started[0].function_with_options
    return Stage(
        functools.partial(fused, started),
        functools.partial(fused_on_selections, started),
        functions_called(started),
        watch,
        has_options=bool(function),
        is_batched=started[0].is_batched,
        is_first=not functions_called(earlier),
        is_last=positions[-1] == len(operators) - 1,
    )

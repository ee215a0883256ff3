"""Runs the jobs of one action: first the jobs that fill the caches that the action reads, then the
action's own job.
"""

from __future__ import annotations

import contextlib
import copy
import functools
import hashlib
import json
import os
import shutil
import sys
from collections import Counter
from dataclasses import dataclass, field, replace
from typing import TYPE_CHECKING, Any, Iterable

from gristmill._calls.function import Function
from gristmill._calls.verdicts import drop_verdicts
from gristmill._checkpoint import named_files
from gristmill._client import call_counts, checkpoints, tables
from gristmill._client.cluster import Cluster
from gristmill._client.doubts import doubts_keys
from gristmill._client.errors import DataError, JobError, TaskError
from gristmill._client.paths import located
from gristmill._client.places import Place, flags, refuse_nesting
from gristmill._client.profile import Profile
from gristmill._client.session import LOCK, Report, discard, session_for, shared
from gristmill._client.stored import Stored, collecting_classes
from gristmill._client.stream import Stream
from gristmill._operators import combine, ends, limits
from gristmill._operators.base import Operator
from gristmill._plan import gpus, physical, stateful
from gristmill._plan.captions import Caption, caption_of
from gristmill._plan.captures import FunctionCapture, References
from gristmill._plan.cells import shows_cells
from gristmill._plan.graph import STORED, VALUES, Files, Flow, Step, stored_in
from gristmill._plan.jobs import jobs_before, read_to_the_end, sampled_from, stored_for_columns
from gristmill._plan.late_values import settle_variables
from gristmill._plan.limited import limited_of
from gristmill._plan.lowering import Lowering
from gristmill._plan.needs import Needs, needs_of
from gristmill._plan.nodes import (
    Counted,
    Head,
    Node,
    ReadStored,
    Schema,
    captures_of,
    files_of,
    nodes_of,
    reads_files,
    sources_of,
)
from gristmill._plan.planner import Planner
from gristmill._plan.probing import Prober
from gristmill._plan.schema import Depth, Resolver
from gristmill._plan.sharing import Shared
from gristmill._script import logs, settings, user_warnings
from gristmill._script.failures import FilesShareTask, KeepsState, Unstorable
from gristmill._task.intake import take_intake
from gristmill._worker import plan

if TYPE_CHECKING:
    from gristmill._plan.mirrors import Mirror
    from gristmill._plan.saving import Saving

# Maximum records that `on_error` may skip per job, unless the place sets `skip_bad_records`.
MAX_SKIPPED = 1000
# The same if `max_failures` bounds them instead. Matches cluster/src/control/limits.rs.
MAX_SKIPPED_WITH_SHARE = 100_000
# Libraries that are known to survive a fork. Local interpreters share one import of each.
FORKABLE_LIBRARIES = {"numpy", "pandas", "pyarrow"}


@dataclass
class Action:
    place: Place
    # The function passed to the action itself, as in `reduce(f)`.
    capture: FunctionCapture | None = None
    # The reports of all jobs that contributed to the last result, keyed by `id`. Only reports with
    # counters or skipped records are kept.
    reports: dict[int, Report] = field(default_factory=dict)
    # The functions whose results are stored, because their Dataset is used twice.
    shared_functions: list[FunctionCapture] = field(default_factory=list)
    # Whether one task may read several small files.
    joins_files: bool = True
    # Whether jobs with a limit run their tasks sequentially.
    is_serial: bool = False
    # Reports that are not printed yet, because a second job still has to replay their events.
    unprinted: list[Report] = field(default_factory=list)
    profile: Profile = field(default_factory=Profile)
    # The id of its last job on a cluster.
    job: str | None = None
    # The number of records that its last job has written.
    rows: int = 0
    # Whether the last job streams its records while it runs, if the place supports that.
    streams: bool = False
    # The sources for which the last job reads only the files that have not been added to its output
    # table yet.
    only_new: list[Files] = field(default_factory=list)
    # Set if that table also follows changes of these files, and of the script.
    mirror: Mirror | None = None
    # The work that it has in common with other actions.
    shared: Shared = field(default_factory=Shared)
    # The functions that must keep no state, because they get only the rows of those files.
    stateless: set[FunctionCapture] = field(default_factory=set)
    # The table whose partitions the last job replaces.
    replaced_table: str | None = None
    # Whether this program commits a sink after the last job.
    feeds_sink: bool = False
    # Whether keys of unknown types are inspected before they are joined or ordered.
    inspects_keys: bool = False
    # Whether its write has the option `allow_empty`, which also holds for the jobs before the last.
    allows_empty: bool = False
    # Whether it only looks at the columns of a source.
    is_probe: bool = False

    def counters(self) -> dict[str, int]:
        return sums_of(self.reports.values())

    def bad_records(self) -> int:
        return sum(report["bad_records"] for report in self.reports.values())

    def skipped(self) -> list[tuple[str, object]]:
        """The files that list bad records, each with the object that prevents its deletion."""
        return [report["list"] for report in self.reports.values() if report["bad_records"]]

    def run(
        self,
        last: Node,
        sink: tuple[Operator, ...],
        output: list[str] | None = None,
        take: int | None = None,
    ) -> Stored:
        """Runs a plan through `sink`, which emits pairs.

        They go to the destination in the `output` flags, or else to the returned `Stored`.
        """
        refuse_nesting()
        self.allows_empty = "--allow-empty" in (output or ())
        with LOCK:
            settle_variables(last)
            captures = [
                capture for node in nodes_of(last) for capture in captures_of(node.operation)
            ]
            try:
                return self.run_until_settled(last, sink, output, take)
            finally:
                if self.place._is_attached:
                    # The functions may have changed their own variables.
                    for capture in captures:
                        capture.remember()
                else:
                    stateful.renew_generators(captures)

    def run_until_settled(
        self, last: Node, sink: tuple[Operator, ...], output: list[str] | None, take: int | None
    ) -> Stored:
        """Starts again whenever a job fails only because of how it was planned."""
        own_state = stateful.ProgramState(last, self.capture) if self.place._is_attached else None
        while True:
            stateful.run_in_one_task(last)
            try:
                return self.run_all(last, sink, output, take)
            except JobError as error:
                cause = error._caused_by
                if cause == KeepsState.caused_by:
                    stateful.refuse_found_state(self.stateless, error._details)
                    stateful.declare_found_state(last, self.capture, error._details)
                elif cause == FilesShareTask.caused_by and self.joins_files:
                    self.joins_files = False
                elif doubts_keys(error) and not self.inspects_keys and self.may_add_jobs():
                    self.inspects_keys = True
                else:
                    if cause == Unstorable.caused_by:
                        self.explain_storing(last, error)
                    raise

                if own_state:
                    own_state.refuse_rerun(error)

    def explain_storing(self, last: Node, error: JobError) -> None:
        """Adds to an error why the job has stored records, if the user has not asked for that."""
        reasons = stateful.reasons_for_storing(last)
        for capture in self.shared_functions[:1]:
            reasons.append(
                f"the results of {capture.name} are stored, because their Dataset is used twice; "
                "if the function may run twice, build that Dataset once for each use"
            )
        error.args = ("\n".join([str(error), *reasons]),)

    def run_all(
        self, last: Node, sink: tuple[Operator, ...], output: list[str] | None, take: int | None
    ) -> Stored:
        resolver = self.resolver()
        may_stop = take is not None or self.streams
        lowering = Lowering(resolver, read_to_the_end(last, may_stop), shows_cells(last, sink))
        # Check all names of columns before the first job calls a function.
        lowering.flow_of(last, stored={})

        for_columns = stored_for_columns(last, resolver.unresolved) | resolver.to_inspect
        if for_columns and not self.may_add_jobs():
            for_columns = set()
        waiting = jobs_before(last, for_columns | self.shared.nodes)[::-1]
        sampled = sampled_from(list(nodes_of(last))) | self.shared.sampled

        # The nodes that are stored only for this action, or for those that share them.
        borrowed = dict(self.shared.stored)
        needed = set(nodes_of(last, ends=borrowed))
        while waiting:
            node = waiting.pop()
            if node in borrowed and node in for_columns:
                resolver.read_from(node, replace(borrowed[node], schema=resolver.to_keep(node)))
            if node in borrowed or node not in needed:
                continue

            flow = lowering.flow_of(node, borrowed)
            table_versions = self.table_versions(node, borrowed)
            if isinstance(node.operation, Head):
                stored = self.run_limited(flow, (STORED,), node.operation.n)
            elif isinstance(node.operation, Counted):
                stored = stored_in(flow) or self.run_job(flow, (STORED,), output=None, take=None)
            else:
                if not (node.is_cached or node in for_columns):
                    self.shared_functions += captures_of(node.operation)
                keeps_tasks = node in sampled and not node.is_cached
                stored = self.run_job(flow, (STORED,), None, take=None, keeps_tasks=keeps_tasks)
                stored.keeps_tasks = keeps_tasks

            stored.table_versions = table_versions
            read = ReadStored(stored, is_table=flow.is_table)
            if node.is_cached:
                read = replace(read, hides_files=reads_files(node), sources=sources_of(node))
                node.replace_by(replace(read, schema=lowering.schema_of_cache(node)))
                resolver.forget()
                continue

            borrowed[node] = read
            if node in self.shared.nodes:
                self.shared.stored[node] = read
            if node in for_columns:
                resolver.read_from(node, replace(read, schema=resolver.to_keep(node)))

        if output and self.replaced_table:
            versions = stored_versions(last, borrowed)
            since = versions.get(tables.name_of(self.place, self.replaced_table))
            output = [*output, *flags(since_version=since)]

        flow = lowering.flow_of(last, borrowed, take)
        if take is None:
            return self.run_job(flow, sink, output, take=None, streams=self.streams)
        return self.run_limited(flow, sink, take)

    def table_versions(self, last: Node, borrowed: dict[Node, ReadStored]) -> dict[str, int]:
        """The tables that a result will stem from, if it may later replace partitions of one."""
        if not last.is_cached and not self.replaced_table:
            return {}

        paths = []
        for files in files_of(last):
            for path in files.paths:
                paths.append(path if self.place._cluster else located(path, files.folder))
        return {**tables.versions_of(self.place, paths), **stored_versions(last, borrowed)}

    def may_add_jobs(self) -> bool:
        """Whether results may be stored by a job of their own, to find their columns.

        A table records the new files of one job, and a detached action must not wait.
        """
        return not (self.only_new or self.place._detaches)

    def schema_of(self, last: Node) -> Schema:
        """Finds what is known about a plan's columns, without calling a function."""
        refuse_nesting()
        with LOCK:
            resolver = self.resolver()
            Lowering(resolver, read_to_the_end(last, may_stop=False)).flow_of(last, stored={})
            return resolver.schema_of(last, Depth.ALL)

    def resolver(self) -> Resolver:
        # If a mirror's inferred types change, so does its plan, and it is computed anew.
        read_once = [] if self.mirror else self.only_new
        prober = Prober(self.probe, not self.place._cluster, read_once)
        return Resolver(prober, self.inspects_keys)

    def probe(self, flow: Flow, sink: Operator, take: int | None) -> Stored:
        """Runs a job that finds the columns of a source. The action's own job prints the notes."""
        place = copy.copy(self.place)
        place._checkpoint = None
        place._is_quiet = True
        action = Action(place, joins_files=self.joins_files, is_probe=True)
        stored = action.run_job(flow, (sink,), output=None, take=take)
        self.place._unchecked = place._unchecked
        return stored

    def run_limited(self, flow: Flow, sink: tuple[Operator, ...], take: int) -> Stored:
        """Runs a job that needs only its first `take` records.

        Later records cause no failures, counter updates or skips.
        """
        is_local = not (self.place._cluster or self.place._is_attached)
        is_locally_parallel = is_local and "--threads=1" not in self.place._flags

        # Unreadable records and crashes are seen only by the program, which reports them for every
        # task that it starts, even beyond the limit. So run tasks one at a time if bad records may
        # be skipped.
        if is_locally_parallel and skips_bad_records(self.place):
            self.is_serial = True
        try:
            stored = self.run_job(flow, sink, output=None, take=take)
        except (DataError, TaskError) as error:
            ran_in_parallel = is_locally_parallel and not self.is_serial
            # If the first task finds enough records, a function's state does not matter.
            is_state = error._caused_by == KeepsState.caused_by
            has_known_cause = error._caused_by or error.__cause__ or is_accident(error)
            if not ran_in_parallel or (has_known_cause and not is_state):
                raise
            if not is_state:
                print(
                    "gristmill: repeating the job with one thread, "
                    f"because its error may lie beyond {take} records: {error}",
                    file=sys.stderr,
                )
            self.is_serial = True
            stored = self.run_job(flow, sink, output=None, take=take)

        if not stored.has_events:
            return stored

        parts = Flow(stored, (VALUES, ends.Store("rows")))
        merged = Step("repartition", (parts,), parts=1)
        replayed = Flow(merged, (VALUES, limits.Replay(), limits.Head(take)))
        return self.run_job(replayed, sink[-1:], output=None, take=take)

    def run_job(
        self,
        flow: Flow,
        sink: tuple[Operator, ...],
        output: list[str] | None,
        take: int | None,
        streams: bool = False,
        keeps_tasks: bool = False,
    ) -> Stored:
        cluster = self.place._checked()
        saves_calls = bool(self.place._checkpoint)
        gpu_ids = [] if cluster else self.place._gpu_ids()
        planner = Planner(flow, sink, saves_calls, keeps_tasks, gpu_ids)
        self.shared_functions += planner.shared_functions
        caption = caption_of(planner, flow, sink, take, self.place._name) if cluster else None

        if output:
            folder = None
            arguments = output
        else:
            storage = cluster or shared()
            folder = storage.path("result")
            arguments = ["--pairs", f"--output={folder}", *flags(allow_empty=self.allows_empty)]

        self.reports = {}
        stream = None
        if streams and self.can_stream(cluster):
            stream = Stream(planner.inputs)

        with collecting_classes() as collected_classes:
            input_flags = self.add_inputs(planner, cluster, collected_classes)
            arguments = [*arguments, *input_flags]
            detaches = bool(output) and self.place._detaches
            if cluster and detaches:
                sources = planner.inputs.values()
                cluster.keep([source for source in sources if isinstance(source, Stored)])

            shows_parts = bool(output) or sink[-1] is STORED
            report, saving = self.run_plan(
                planner,
                caption,
                take,
                shows_parts,
                collected_classes,
                [*arguments, *flags(detach=detaches)],
                stream,
            )

        self.job = report.get("job")
        if stream:
            stream.complete = functools.partial(self.complete, saving, arguments, folder)
            return stream

        stored = Stored(collected_classes, self.reports)
        final_report = None if detaches else report
        self.complete(saving, arguments, folder, stored, final_report)
        return stored

    def can_stream(self, cluster: Cluster | None) -> bool:
        if self.place._is_attached:
            return False
        return cluster is None or cluster.can_stream()

    def add_inputs(
        self, planner: Planner, cluster: Cluster | None, needed_classes: dict[str, type]
    ) -> list[str]:
        """Returns the flags for a job's inputs.

        Adds the classes of stored inputs to `needed_classes`, and their reports to this action.
        """
        arguments = []
        for name, source in planner.inputs.items():
            if isinstance(source, Stored):
                paths = [source.folder_on(cluster) + "/"]
                needed_classes.update(source.classes)
                self.reports.update(source.reports)
            elif cluster:
                paths = source.paths
            else:
                paths = [located(path, source.folder) for path in source.paths]

            arguments += [f"--input={name}={path}" for path in paths]
            if source in self.only_new:
                arguments += flags(only_new=name)
        return arguments

    def complete(
        self,
        saving: Saving | None,
        arguments: list[str],
        folder: str | None,
        stored: Stored,
        report: Report | None,
    ) -> None:
        """Processes a job's report, and registers the result `folder` with `stored`.

        A detached job has no report.
        """
        cluster = self.place._cluster
        if saving:
            checkpoints.completed.add(saving.folder)
            checkpoints.completed_jobs[saving.identity] += 1

        if report is None:
            return

        self.job = report.get("job")
        self.rows = report["records"]
        self.profile._add(report)
        stored.origin = saving.identity if saving else ""
        stored.record_code = saving.record_code if saving else None
        event_count = report["counters"].pop(limits.HAS_EVENTS, 0)
        stored.has_events = bool(event_count)
        report["counters"].pop(combine.COUNTED_RECORDS, None)
        call_counts.print_summary(report["counters"])
        drop_verdicts(report["counters"])
        stored.intake = take_intake(report["counters"])
        self.unprinted.append(report)
        if report["counters"] or report["bad_records"]:
            flag = next(word for word in arguments if word.startswith("--output="))
            output = flag[len("--output=") :]
            is_remote = cluster or "://" in output
            if not is_remote:
                output = os.path.abspath(output)

            bad_list = None
            if report["bad_records"]:
                list_path = f"{output.rstrip('/')}/{report['bad_list']}"
                bad_list = (list_path, stored)
            summary = {
                "counters": report["counters"],
                "bad_records": report["bad_records"],
                "list": bad_list,
            }
            self.reports[id(summary)] = summary

        if folder:
            stored.add(cluster, folder)

        if not (stored.has_events or self.place._is_quiet):
            print_summary(self.unprinted, has_no_result=bool(folder))
            self.unprinted = []

    def run_plan(
        self,
        planner: Planner,
        caption: Caption | None,
        take: int | None,
        shows_parts: bool,
        needed_classes: dict[str, type],
        arguments: list[str],
        stream: Stream | None,
    ) -> tuple[Report, Saving | None]:
        place = self.place
        functions_with_options = planner.functions_with_options()
        for function in functions_with_options:
            named_files.check(function.depends_on)

        captures = list(planner.functions)
        if self.capture:
            captures.append(self.capture)
        callbacks = [call for function in functions_with_options for call in function.callbacks]
        references = References([*(capture.function for capture in captures), *callbacks])
        seeds = references.seeds(place._seed)
        needs = needs_of(planner, place._cluster) if place._cluster else Needs()
        if not (place._cluster or place._is_attached):
            for group in planner.gpu_groups(by_workers=False):
                gpus.check_room(group, len(planner.gpu_ids))

        saving = None
        if place._checkpoint:
            from gristmill._plan.saving import saving_of

            draws = bool(references.generators) and place._seed is None
            saving = saving_of(
                planner, place._checkpoint, seeds, draws, place._is_attached, place._variables
            )
        fields: dict[str, Any] = dict(
            chains=planner.chains,
            seeds=seeds,
            functions=functions_with_options,
            instances=planner.instances,
        )
        if place._cluster:
            numbered = enumerate(functions_with_options)
            fields["remote"] = [n for n, function in numbered if planner.is_remote(function)]
        if place._watches_state:
            fields["watched"] = stateful.watched(
                planner, captures, place._is_attached, self.stateless
            )
        if saving and place._checkpoint:
            fields["saves_arguments"] = place._checkpoint.saves_arguments
            fields["identities"] = saving.call_identities
            fields["imports"] = saving.imports
            fields["retries_failed"] = saving.settings["retries_failed"]
        local_saving = None if place._cluster else saving
        shows_tasks = bool(seeds) or planner.shows_tasks(shows_parts)
        may_skip = any(operator.skips for operator in planner.operators())
        is_strict = may_skip and not skips_bad_records(place)
        samples = bool(seeds) or any(
            operator.uses_random_numbers for operator in planner.operators()
        )
        tasks = local_saving.tasks if local_saving else {"fingerprints": {}, "dependencies": {}}

        # A local checkpoint also saves whole tasks, so give each file its own task. Do not do so if
        # the result depends on task boundaries, or if individual calls are saved.
        may_change_tasks = not (functions_with_options or shows_tasks)
        needs_task_per_file = bool(local_saving) and may_change_tasks
        job_settings = physical.Settings(
            joins_files=self.joins_files and not needs_task_per_file,
            shows_tasks=shows_tasks,
            is_strict=is_strict,
            feeds_sink=self.feeds_sink,
            reports_count=bool(place._cluster),
            take=take,
            samples=samples,
            saving=saving.settings if saving else None,
            fingerprints=tasks["fingerprints"],
            dependencies=tasks["dependencies"],
        )
        limited = limited_of(planner, place._cluster)
        description = {
            **planner.description(bool(place._cluster), is_seeded=bool(seeds)),
            **job_settings,
            **limited.settings,
        }
        description["version"] = plan.VERSION
        if not place._cluster:
            imports = {*planner.imports(), *(references.packages & FORKABLE_LIBRARIES)}
            description["imports"] = sorted(imports)
            description["gpus"] = planner.gpu_ids
        description["reads"] = list(map(self.with_intake, planner.reads, planner.inputs.values()))
        if caption:
            description["caption"] = caption
        plan_flags = flags(
            plan=json.dumps(description, separators=(",", ":")),
            checkpoint=saving.folder if saving else limited.folder,
            skip_bad_records=max_skipped(functions_with_options) if is_strict else None,
            # A backup attempt would repeat calls that may cost money.
            no_backups=bool(place._cluster and functions_with_options),
            step_require=needs.capabilities,
            step_concurrency=needs.concurrency,
        )
        if self.mirror and any(source in self.only_new for source in planner.inputs.values()):
            opened_log = saving.opened_log if saving else None
            plan_flags += self.mirror.flags(planner, place, seeds, opened_log)

        is_serial = self.is_serial and take is not None
        report = self.ship(
            fields, references, needed_classes, [*plan_flags, *arguments], is_serial, stream, saving
        )
        return report, saving

    def with_intake(self, read: dict[str, Any], source: Files | Stored) -> dict[str, Any]:
        """Adds to the settings of an input what it counts as, unless its records decide that."""
        if self.is_probe:
            return {**read, "intake": "records"}
        if isinstance(source, Stored) and source.intake:
            return {**read, "intake": source.intake}
        return read

    def ship(
        self,
        fields: dict[str, Any],
        references: References,
        needed_classes: dict[str, type],
        arguments: list[str],
        is_serial: bool,
        stream: Stream | None,
        saving: Saving | None,
    ) -> Report:
        """Sends a plan to the interpreters of the action's place, and runs the job."""
        # Imported lazily: a job's interpreter may import this module, and lacks cloudpickle.
        from gristmill._plan import sent_values, shipping

        # Writing a plan deletes other plans' large values from the same folder. So use the folder
        # of a session that has no running stream.
        place = self.place
        session = session_for([] if place._cluster else arguments)
        path = session.path("job") + ".plan"
        with contextlib.ExitStack() as cleanups:
            if stream:
                stream.cleanups.callback(discard, path)
            else:
                cleanups.callback(discard, path)
            if place._is_attached:
                from gristmill._client import attached

                open(path, "wb").close()
                own_plan = plan.Plan(**fields, local_actors={})
                if saving:
                    from gristmill._calls import file_events

                    observing = file_events.in_calling_program(
                        saving.opened_log, own_plan.functions()
                    )
                    cleanups.enter_context(observing)
                serve = attached.of_plan(own_plan)
                return place._run([*arguments, path], serve)

            process = None if place._cluster else plan.Process.current()

            # Command-line arguments may hold secrets, so a cluster gets them only if the functions
            # mention `argv`.
            sends_argv = not place._cluster or "argv" in references.names
            argv = sys.argv if sends_argv else [""]
            recursion_limit = sys.getrecursionlimit()
            values = sent_values.values_read(references)
            if place._cluster:
                values = sent_values.changed_by_program(values)
            variables: dict[str, object] = {"sent": list(map(tuple, values))}
            if saving:
                variables["opened"] = saving.opened_log
            caller = plan.Caller(
                tuple(process) if process else None,
                argv,
                settings.changed(),
                user_warnings.filters(),
                recursion_limit,
                variables,
                logs.levels(),
            )
            large_files = shipping.write(path, caller, fields, needed_classes, references.roots)
            # A resident interpreter may still hold what it has read from a file of `depends_on`.
            # It may also hold the state that has failed a job.
            changes = named_files.change_count, stateful.found_count
            if not place._cluster:
                # Further modules need no new interpreters.
                surroundings = process and process._replace(other_modules={})
                # Use no sandbox: this is the caller's own code, which already runs without one.
                local_flags = flags(sandbox="off", attempts=1, timeout=0, resident=True)
                return place._run(
                    [*local_flags, *arguments, path],
                    state=(surroundings, caller.settings, changes),
                    is_serial=is_serial,
                    stream=stream,
                )

            modules = shared().path("modules")
            cleanups.callback(shutil.rmtree, modules, ignore_errors=True)
            shipping.link_modules(modules)
            state = shipping.pickled((place._cluster.folder, caller.settings, changes))
            state_digest = hashlib.sha1(state).hexdigest()
            cluster_flags = flags(file=large_files, modules=modules, warm=state_digest)
            return place._run([*cluster_flags, *arguments, path], stream=stream)


def stored_versions(last: Node, borrowed: dict[Node, ReadStored]) -> dict[str, int]:
    """The oldest version of each table that the stored results within a plan stem from."""
    versions: dict[str, int] = {}
    for node in nodes_of(last):
        operation = borrowed.get(node, node.operation)
        if isinstance(operation, ReadStored):
            for table, version in operation.stored.table_versions.items():
                versions[table] = min(version, versions.get(table, version))
    return versions


def is_accident(error: JobError) -> bool:
    """Whether the program has refused the result of a job whose tasks have all succeeded."""
    return not error._advice_names.isdisjoint(("allow_empty", "allow_failures"))


def max_skipped(functions: list[Function]) -> int:
    if all(function.max_failures is not None for function in functions if function.skips):
        return MAX_SKIPPED_WITH_SHARE
    return MAX_SKIPPED


def skips_bad_records(place: Place) -> bool:
    return any(flag.startswith("--skip-bad-records=") for flag in place._flags)


def sums_of(reports: Iterable[Report]) -> dict[str, int]:
    sums: Counter[str] = Counter()
    for report in reports:
        sums.update(report["counters"])
    return dict(sorted(sums.items()))


def print_summary(reports: list[Report], has_no_result: bool) -> None:
    """Prints the number of skipped records.

    Also prints the counters if the action returns no `Result`.
    """
    skipped = sum(report["bad_records"] for report in reports)
    if skipped:
        noun = "records" if skipped > 1 else "record"
        owner = "Dataset" if has_no_result else "Result"
        print(
            f"gristmill: skipped {skipped} bad {noun}; .skipped of the {owner} has them",
            file=sys.stderr,
        )

    counters = sums_of(reports)
    if counters and has_no_result:
        text = ", ".join(f"{name} {n}" for name, n in counters.items())
        print(f"gristmill: {text}", file=sys.stderr)

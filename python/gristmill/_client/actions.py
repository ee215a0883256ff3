"""Runs the jobs of one action: those that fill the caches which it reads, and then its own."""

from __future__ import annotations

import hashlib
import os
import shutil
import sys
from collections import Counter
from dataclasses import dataclass, field
from typing import Any

from gristmill._client import attached
from gristmill._client.captures import Given, References
from gristmill._client.cluster import Cluster
from gristmill._client.errors import JobError
from gristmill._client.graph import STORED, Files, Flow, Operator, jobs_before
from gristmill._client.paths import located
from gristmill._client.places import Place, current, flags, refuse_nesting
from gristmill._client.planner import Planner
from gristmill._client.profile import Profile
from gristmill._client.session import LOCK, discard, shared
from gristmill._client.stored import Report, Stored, meeting_classes
from gristmill._worker import fingerprints, logs, plan, settings, user_warnings
from gristmill._worker.calls import Called

# The records that a job may skip by `on_error`, unless its place has `skip_bad_records`.
SKIPPED = 1000
# The slots that a cluster is expected to grow to.
MIN_SLOTS = 4


@dataclass
class Action:
    # The function that the action itself was given.
    given: Given | None = None
    place: Place = field(default_factory=current)
    # The reports of all jobs behind the last result that have counted or skipped something, by their identities.
    reports: dict[int, Report] = field(default_factory=dict)
    # Whether a flow that several others read is stored, and whether one was.
    shares: bool = True
    has_shared: bool = False
    # Whether small files share tasks.
    joins_files: bool = True
    profile: Profile = field(default_factory=Profile)
    # The id of its last job on a cluster.
    job: str | None = None

    def counters(self) -> dict[str, int]:
        sums: Counter[str] = Counter()
        for report in self.reports.values():
            sums.update(report["counters"])
        return dict(sorted(sums.items()))

    def bad_records(self) -> int:
        return sum(report["bad_records"] for report in self.reports.values())

    def skipped(self) -> list[tuple[str, object]]:
        """The folders with lists of bad records, each with what must stay for it."""
        return [report["folder"] for report in self.reports.values() if report["bad_records"]]

    def run(self, last: Flow, sink: tuple[Operator, ...], output: list[str] | None = None, take: int | None = None) -> Stored:
        """Passes the records of a flow through `sink`, which gives pairs: to the flags of an `output`, or else into the result."""
        refuse_nesting()
        with LOCK:
            while True:
                try:
                    return self.run_all(last, sink, output, take)
                except JobError as error:
                    if error._caused_by == "shares" and self.shares and self.has_shared:
                        self.shares = False
                    elif error._caused_by == "joins_files" and self.joins_files:
                        self.joins_files = False
                    else:
                        raise

    def run_all(self, last: Flow, sink: tuple[Operator, ...], output: list[str] | None, take: int | None) -> Stored:
        # The flows that are stored only for this action, each with what it was before.
        borrowed: list[tuple[Flow, dict[str, Any]]] = []
        waiting = jobs_before(last, self.shares)[::-1]
        try:
            while waiting:
                flow = waiting.pop()
                if not flow.is_cached:
                    self.has_shared |= flow.take is None
                    borrowed.append((flow, dict(vars(flow))))
                flow.replace_by(self.run_job(flow, (STORED,), None, flow.take))
            return self.run_job(last, sink, output, take)
        finally:
            for flow, before in borrowed:
                vars(flow).update(before)

    def run_job(self, flow: Flow, sink: tuple[Operator, ...], output: list[str] | None, take: int | None) -> Stored:
        cluster = self.place._checked()
        planner = Planner(flow, sink, self.shares)
        self.has_shared |= planner.has_shared
        folder = None if output else (cluster or shared()).path("result")
        arguments, self.reports = output or ["--pairs", f"--output={folder}"], {}
        with meeting_classes() as met:
            for name, source in planner.inputs.items():
                if isinstance(source, Files):
                    paths = source.paths if cluster else [located(path, source.folder) for path in source.paths]
                else:
                    paths = [source.on(cluster) + "/"]
                    met.update(source.classes)
                    self.reports.update(source.reports)
                arguments = [*arguments, *(f"--input={name}={path}" for path in paths)]
            detaches = bool(output) and self.place._detaches
            if cluster and detaches:
                cluster.keep([source for source in planner.inputs.values() if isinstance(source, Stored)])
            report = self.run_plan(planner, take, met, [*arguments, *flags(detach=detaches)])
        self.job = report.get("job")
        for given in planner.repeated:
            why = "a sample reads its records" if self.shares else "its records cannot be stored"
            advice = (
                "call cache() on that Dataset" if self.shares else "let it return values that can be pickled, and call input_file in it"
            )
            user_warnings.warn(
                f"{given.name} runs twice for each record, because its Dataset is used twice and {why}; to run it once, {advice}"
            )
        if detaches:
            return Stored(met)
        self.profile._add(report)
        stored = Stored(met, self.reports)
        if report["counters"] or report["bad_records"]:
            written = next(word for word in arguments if word.startswith("--output="))[len("--output=") :]
            kept = (written if cluster or "://" in written else os.path.abspath(written), stored) if report["bad_records"] else None
            report = {"counters": report["counters"], "bad_records": report["bad_records"], "folder": kept}
            self.reports[id(report)] = report
        if folder:
            stored.add(cluster, folder)
        tell(report, bool(folder))
        return stored

    def run_plan(self, planner: Planner, take: int | None, needed: dict[str, type], arguments: list[str]) -> Report:
        # An interpreter of a job may import this module, and lacks cloudpickle.
        from gristmill._client import shipping

        place, path = self.place, shared().path("job") + ".plan"
        for given in planner.functions:
            given.check()
        references = References(given.function for given in [*planner.functions, *filter(None, [self.given])])
        actors, checkpoint = planner.actors(), place._next_checkpoint()
        own, kept = plan.Plan(planner.steps, references.seeds(), actors=actors), {}
        if checkpoint:
            script = vars(sys.modules["__main__"])
            main = fingerprints.Main(script.get("__file__"), script if place._is_attached else None, pickled=shipping.pickled)
            common = {"the release": plan.VERSION, **{f"the seed of {name}": seed for name, seed in own.seeds.items()}}
            kept = fingerprints.of_functions(dict(planner.tasks()), common, main)
            own = own._replace(fingerprints=kept["fingerprints"])
        if place._cluster:
            own, kept = own._replace(most_tasks=most_tasks(actors, place._cluster)), {}
            # A backup attempt would repeat paid calls.
            arguments = [*flags(no_backups=bool(actors), max_running_tasks=own.most_tasks or None), *arguments]
        # This machine also keeps whole tasks. So each file keeps its own, unless the results would show that, or there are actors.
        joins_files = self.joins_files and (not kept or bool(own.seeds or actors) or planner.shows_tasks())
        is_strict = any(one.skips for one in actors) and not any(word.startswith("--skip-bad-records=") for word in place._flags)
        arguments = [*flags(checkpoint=checkpoint, skip_bad_records=SKIPPED if is_strict else None), *arguments, path]
        arguments.insert(0, planner.flag(own, take, joins_files, is_strict, kept))
        try:
            if place._is_attached:
                open(path, "wb").close()
                return place._run(arguments, attached.of_plan(own))
            process = None if place._cluster else (os.getcwd(), list(map(os.path.abspath, sys.path)), dict(os.environ))
            # They may hold secrets, so a cluster gets them only if it needs them.
            argv = sys.argv if process or "argv" in references.names else [""]
            limit = sys.getrecursionlimit()
            caller = plan.Caller(process, argv, settings.changed(), user_warnings.filters(), limit, references.checksums(), logs.levels())
            large = shipping.write(path, caller, own, needed)
            if not place._cluster:
                # The caller has run the same code without a sandbox already.
                return place._run(
                    [*flags(sandbox="off", attempts=1, timeout=0, resident=True), *arguments], state=(process, caller.settings)
                )
            modules = shared().path("modules")
            try:
                shipping.link_modules(modules)
                state = hashlib.sha1(shipping.pickled((place._cluster.folder, caller.settings))).hexdigest()
                return place._run([*flags(file=large, modules=modules, warm=state), *arguments])
            finally:
                shutil.rmtree(modules, ignore_errors=True)
        finally:
            discard(path)
            # In this interpreter, the functions may have changed their own variables.
            for given in planner.functions if place._is_attached else ():
                given.remember()


def most_tasks(actors: list[Called], cluster: Cluster) -> int:
    """How many tasks may run at a time, so that each has a share of every `concurrency`. 0 if none was chosen."""
    bounds = [one.concurrency // (one.interpreters or 1) for one in actors if one.is_bounded and one.concurrency]
    return min(*bounds, max(cluster.slots(), MIN_SLOTS)) if bounds else 0


def tell(report: Report, has_no_result: bool) -> None:
    """Prints what a job has skipped, and what it has counted if no `Result` has that."""
    if skipped := report["bad_records"]:
        print(
            f"gristmill: skipped {skipped} bad record{'s' * (skipped > 1)}; .skipped of the {'Dataset' if has_no_result else 'Result'} has them",
            file=sys.stderr,
        )
    if report["counters"] and has_no_result:
        print("gristmill: " + ", ".join(f"{name} {n}" for name, n in report["counters"].items()), file=sys.stderr)

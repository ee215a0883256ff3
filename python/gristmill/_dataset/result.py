"""The `Result` that a write returns. For a detached job, it is fetched on first use."""

from __future__ import annotations

import functools
import os
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, Mapping, Sequence

from gristmill._calls.verdicts import drop_verdicts
from gristmill._client import call_counts, places
from gristmill._client.paths import Path
from gristmill._client.profile import Profile
from gristmill._client.progress import Progress
from gristmill._client.user_tracebacks import without_our_frames
from gristmill._dataset import reprs
from gristmill._task.intake import take_intake

if TYPE_CHECKING:
    from gristmill._dataset.dataset import Dataset


@dataclass(frozen=True, repr=False)
class Result:
    """What a job has written and counted. The writers of a Dataset and `run` return one.

    Examples:
        >>> result = gm.from_list(["1", "two"]).map(int, on_error="skip").write_json("numbers")
        >>> result
        Result(path='numbers', rows=1, bad_records=1)
        >>> result.output.collect()
        [{'value': 1}]
    """

    output: Dataset[Any]
    """Reads the job's output. If the job has added to a table, that is the whole table."""
    counters: Mapping[str, int]
    """The sums of `counter`, by "GROUP:NAME"."""
    bad_records: int
    """The number of records that were skipped."""
    profile: Profile = field(default_factory=Profile, repr=False, compare=False)
    """Where the job of a Dataset has spent its time."""
    _skipped: Sequence[tuple[str, object]] = field(default=(), repr=False, compare=False)
    job: str | None = field(default=None, compare=False)
    """The id of the job, if it ran on a cluster."""
    path: str | None = field(default=None, compare=False)
    """The folder of the output. It is None for `run` without an output."""
    rows: int | None = field(default=None, compare=False)
    """The number of records that the job has written. If it has added to a table, these are only
    the added ones.
    """

    def _facts(self) -> dict[str, Any]:
        facts: dict[str, Any] = {"path": self.path, "rows": self.rows}
        for name in ("bad_records", "counters", "job"):
            value = getattr(self, name)
            if value:
                facts[name] = value
        return facts

    def __repr__(self) -> str:
        return reprs.result_text(self._facts())

    def _repr_html_(self) -> str:
        return reprs.result_html(self._facts())

    @property
    def skipped(self) -> Dataset[dict[str, Any]]:
        """The records that the job has skipped, as in `Dataset.skipped`.

        Examples:
            >>> result = gm.from_list(["1", "two"]).map(int, on_error="skip").write_json("numbers")
            >>> result.skipped.first()["record"]
            'two'
        """
        from gristmill._dataset.dataset import skipped_in

        return skipped_in(self._skipped)


class Detached(Result):
    """The result of a job that may still be running.

    Every attribute except `job` and `path` blocks until the job ends.
    """

    def __init__(self, place: places.Place, job: str, path: str) -> None:
        # The dataclass is frozen, so plain assignments would raise.
        vars(self).update(job=job, path=path, _place=place)

    @without_our_frames
    def __getattribute__(self, name: str) -> Any:
        if name not in ("job", "path") and name in Result.__annotations__:
            return getattr(self._ended, name)
        return super().__getattribute__(name)

    def _facts(self) -> dict[str, Any]:
        has_waited = "_ended" in vars(self)
        if has_waited:
            return super()._facts()
        return {"path": self.path, "job": self.job}

    @functools.cached_property
    def _ended(self) -> Result:
        place = vars(self)["_place"]
        return result_at(place, str(self.job))


@without_our_frames
def result_of(job: str) -> Result:
    """Waits for a job on the connected cluster, and returns its result or raises its error. Ctrl-C
    leaves the job running.

    Args:
        job: The id in `Result.job`, also from another program.

    Examples:
        >>> with gm.connect("production", python="python3", detach=True):
        ...     job = gm.from_list(["rye"]).write_text("ann/items").job
        >>> with gm.connect("production", python="python3"):
        ...     gm.result_of(job).output.collect()
        ['rye']
    """
    return result_at(places.current(), job)


def result_at(place: places.Place, job: str) -> Result:
    if not place._cluster:
        raise RuntimeError("only a job on a cluster can be found again; call connect first")

    with Progress(place._shows_progress) as progress:
        report = place._cluster.follow(job, progress)

    call_counts.print_summary(report["counters"])
    profile = Profile()
    profile._add({**report, **progress.measurements()})

    flags = {}
    for argument in report["arguments"]:
        name, _, value = argument.partition("=")
        flags[name] = value

    is_partitioned = "--partition-by" in flags or "--split-by-key" in flags
    output = written(report["output"], flags.get("--output-format"), is_partitioned)

    drop_verdicts(report["counters"])
    take_intake(report["counters"])

    skipped = []
    if report["bad_records"]:
        list_path = f"{report['output']}/{report['bad_list']}"
        owner = None
        skipped.append((list_path, owner))
    return Result(
        output,
        report["counters"],
        report["bad_records"],
        profile,
        skipped,
        report["job"],
        path=report["output"],
        rows=report["records"],
    )


def written(folder: Path, output_format: object, is_partitioned: bool = False) -> Dataset[Any]:
    """Returns a Dataset that reads a job's output."""
    from gristmill._dataset.dataset import files

    readers = {
        "jsonl": ("json", "json"),
        "csv": ("csv", "csv:,,header=1"),
        "parquet": ("parquet", None),
    }
    kind, format_ = readers.get(str(output_format), ("text", "lines"))
    folder_with_slash = os.path.join(os.fsdecode(folder), "")
    return files(kind, folder_with_slash, format_, is_output=not is_partitioned)

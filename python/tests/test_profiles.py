"""What a job shows of its work: its steps, its progress, its times, and the logs of its functions."""

from __future__ import annotations

import logging
import os
import re
import sys
import time
from pathlib import Path

import gristmill as gm
import pytest
from conftest import PATIENCE, choose
from gristmill._client.progress import Progress
from gristmill._task import profile as sampler
from gristmill._task.streams import Streams


@pytest.mark.one_version
@pytest.mark.parametrize("where", ["local", "cluster"])
@pytest.mark.parametrize("options", [{}, {"retries": 1}, {"concurrency": 2}], ids=str)
def test_the_profile_has_the_slow_function_first_of_five(where: str, options: dict[str, int], request: pytest.FixtureRequest) -> None:
    def planted(n: int) -> int:
        time.sleep(0.01)
        return n

    with choose(where, request):
        numbers = gm.from_list(range(200), parts=2).map(abs).map(lambda n: n + 1).map(planted, **options).filter(lambda n: n > 0)
        groups = numbers.map(lambda n: ("<hot>" if n > 50 else n, n)).group_by_key()
        assert groups.count() == 51
    # On a busy machine, the start of the interpreters may take longer.
    name, *_ = (name for name in groups.profile.seconds if name == "abs" or "(test_profiles.py" in name)
    assert name.startswith("planted (test_profiles.py, line")
    line = f"test_profiles.py, line {planted.__code__.co_firstlineno + 1}"
    assert "concurrency" in options or line in groups.profile.lines(name)
    assert groups.profile.hottest_keys == [("<hot>", 150)] and groups.profile.records[-1][0] == "1-group_by_key"
    assert name in repr(groups.profile) and "&lt;hot&gt;" in groups.profile._repr_html_()


def test_explain_shows_the_steps_and_what_runs_together(capsys: pytest.CaptureFixture[str]) -> None:
    class Embed:
        def __call__(self, rows: list[str]) -> list[str]:
            return rows

    words = gm.read_text("missing").flat_map(str.split).map_batches(Embed, interpreters=2).cache()
    words.count_by_value().map(repr).explain()
    assert capsys.readouterr().out.splitlines() == [
        "job 1:",
        "step 1-map",
        "  read_text missing -> flat_map split -> map_batches Embed in 2 interpreters of its own",
        "job 2:",
        "step 1-count_by_value",
        "  stored records -> combine",
        "  shuffle -> count_by_value -> map repr",
    ]
    with pytest.raises(gm.InputNotFoundError):
        words.count()


@pytest.mark.parametrize("options", [{}, {"retries": 1}], ids=str)
def test_progress_counts_records(options: dict[str, int], monkeypatch: pytest.MonkeyPatch) -> None:
    seen, deadline = os.path.abspath("seen"), time.monotonic() + PATIENCE

    def update(_: Progress, line: str, answers: list[str]) -> None:
        if re.search(r"map [\d,]+ records, [\d,.]+/s, [\d:]+( s)? left", line):
            Path(seen).touch()

    def waits_halfway(n: int) -> bool:
        while n % 2500 == 1250 and not os.path.exists(seen) and time.monotonic() < deadline:
            time.sleep(0.05)
        return os.path.exists(seen)

    monkeypatch.setattr(Progress, "update", update)
    has_seen = gm.from_list(range(5000), parts=2).map(waits_halfway, **options).collect()
    assert has_seen[1250] and has_seen[3750]


@pytest.mark.parametrize("options", [{}, {"concurrency": 2}], ids=str)
def test_logs_reach_the_handlers_of_the_caller(place: str, options: dict[str, int], caplog: pytest.LogCaptureFixture) -> None:
    def talks(n: int) -> int:
        logging.getLogger("mine").debug("hidden")
        logging.getLogger("mine").info("the same\nfor %s", "all", extra={"n": n})
        try:
            return 1 // n
        except ZeroDivisionError:
            logging.getLogger("other").exception("failed")
            return 0

    caplog.set_level(logging.INFO, "mine")
    assert gm.from_list([0, 1, 1], parts=1).map(talks, **options).collect() == [0, 1, 1]
    mine = sorted((record.n, record.getMessage(), record.funcName) for record in caplog.records if record.name == "mine")
    assert mine == [(n, "the same\nfor all", "talks") for n in (0, 1, 1)]
    assert caplog.text.count("ZeroDivisionError") == 1


def test_a_generator_may_yield_while_its_stack_is_sampled() -> None:
    class Frame:
        """Loses its caller after the first look at it, as the frame of a generator does when it yields."""

        f_globals = {"__name__": "gristmill._operators.each"}
        f_code = compile("", "each.py", "exec")

        def __init__(self, *callers: Frame) -> None:
            self.callers = iter(callers)

        @property
        def f_back(self) -> Frame | None:
            return next(self.callers, None)

    assert sampler.found_in(Frame(Frame())) == (sampler.OTHER, "")


def test_a_sampled_frame_does_not_lock_a_sent_buffer(monkeypatch: pytest.MonkeyPatch) -> None:
    """The sampler may still hold the frame of `send` after it has returned."""
    sampled_frames = []

    def write(descriptor: int, data: memoryview) -> int:
        sampled_frames.append(sys._getframe(1))
        return len(data)

    buffer = bytearray(b"rows")
    with open(os.devnull) as file, monkeypatch.context() as patch:
        streams = Streams(file.fileno(), -1)
        patch.setattr(os, "write", write)
        streams.send(buffer)
    buffer.clear()

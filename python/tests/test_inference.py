"""A model on one machine: its batches arrive ahead, it sees its own GPUs, and its waits are shown.

test_workers.py has models on other workers.
"""

from __future__ import annotations

import os
import re
import time
from pathlib import Path
from typing import Any

import gristmill as gm
import pytest
from conftest import wait_until

pytestmark = pytest.mark.one_version


class Arrival:
    """Leaves a file when an interpreter unpickles it."""

    def __init__(self, number: int) -> None:
        self.number = number

    def __setstate__(self, state: dict[str, int]) -> None:
        vars(self).update(state)
        Path(f"arrived-{self.number}-{os.getpid()}").touch()


def test_the_next_batch_is_unpacked_during_the_call() -> None:
    def model(batch: list[Arrival]) -> list[int]:
        (arrival,) = batch
        # The second batch is submitted only once the first has shown the size of a result.
        if 1 <= arrival.number < 3:
            wait_until(Path(f"arrived-{arrival.number + 1}-{os.getpid()}").exists)
        time.sleep(0.05)
        return [arrival.number]

    numbers = gm.from_list(range(4), parts=1).map(Arrival)
    assert numbers.map_batches(model, size=1, interpreters=1).collect() == [0, 1, 2, 3]


@pytest.mark.parametrize("retries", [0, 1])
def test_no_batch_overtakes_one_that_has_failed(retries: int) -> None:
    def model(batch: list[int]) -> list[int]:
        time.sleep(0.05)
        with open("calls", "a+") as calls:
            calls.write(str(batch[0]))
        if Path("calls").read_text() == "0123":
            raise ValueError("a bad batch")
        return batch

    rows = gm.from_list(range(8), parts=1)
    made = rows.map_batches(model, size=1, interpreters=1, retries=retries)
    if retries:
        assert made.collect() == list(range(8))
    else:
        with pytest.raises(ValueError, match="a bad batch"):
            made.collect()
    assert Path("calls").read_text() == ("012334567" if retries else "0123")


def test_a_model_with_a_pool_starts_before_all_rows_are_prepared() -> None:
    def prepare(number: int) -> int:
        if number == 299:
            wait_until(Path("called").exists)
        return number

    def model(batch: list[int]) -> list[int]:
        Path("called").touch()
        return batch

    rows = gm.from_list(range(300), parts=1).map(prepare)
    assert rows.map_batches(model, size=1, pool="gpu").count() == 300


def test_only_a_function_that_needs_its_task_ends_a_step(capsys: pytest.CaptureFixture[str]) -> None:
    def steps(dataset: gm.Dataset[Any]) -> list[str]:
        dataset.explain()
        return re.findall(r"(?m)^step .*|\w+ runs on .*", capsys.readouterr().out)

    rows = gm.from_list(["a"])
    remote = ["step 1-map", "len runs on workers with gpu"]
    assert steps(rows.map(len, require="gpu")) == ["step 1-map, on workers with gpu"]
    assert steps(rows.map(str).map(len, require="gpu").map(abs)) == remote
    assert steps(rows.map(len, num_gpus=1).map(abs)) == remote
    assert steps(rows.map(str).union(rows).map(len, require="gpu"))[1:] == remote[1:]
    assert steps(rows.map(str).map(len, require="gpu", concurrency=2)) == [
        "step 1-map",
        "step 2-map, on workers with gpu",
    ]


@pytest.mark.parametrize("checkpoint", [None, "kept"])
def test_batches_are_full_across_the_ends_of_tasks(checkpoint: str | None) -> None:
    os.mkdir("photos")
    for number in range(50):
        Path(f"photos/{number:02}").write_bytes(bytes(200_000))

    sizes = gm.read_files("photos").map(len).map_batches(lambda rows: [len(rows)], size=16, pool="gpu")
    with gm.local(checkpoint=checkpoint):
        assert sizes.collect() == [16, 16, 16, 2]


class Device:
    """Waits until all its instances are built, and adds the GPUs that it sees to each row."""

    def __init__(self, name: str, count: int) -> None:
        self.gpus = os.environ["CUDA_VISIBLE_DEVICES"]
        self.name = name
        self.count = count
        with open(name, "a") as built:
            built.write(f"{self.gpus}\n")

    def __call__(self, row: dict[str, Any]) -> dict[str, Any]:
        time.sleep(0.03)
        if row["n"] == 5:
            wait_until(lambda: len(built_on(self.name)) >= self.count)
        return row


def built_on(name: str) -> list[str]:
    return sorted(Path(name).read_text().split())


@pytest.mark.parametrize(
    ("options", "first", "second"),
    [
        ([{"num_gpus": 1}, {"num_gpus": 1}], ["4", "6"], ["5", "7"]),
        ([{"num_gpus": 0.5}, {"num_gpus": 0.5, "interpreters": 1}], ["4", "5", "6", "7"], ["4"]),
        ([{"num_gpus": 1, "interpreters": 3}, {"num_gpus": 1}], ["4", "5", "6"], ["7"]),
        ([{"num_gpus": 3}, {"num_gpus": 0.1}], ["4,5,6"], ["7"]),
    ],
)
def test_each_interpreter_sees_its_own_gpus(
    monkeypatch: pytest.MonkeyPatch, options: list[dict[str, Any]], first: list[str], second: list[str]
) -> None:
    monkeypatch.setenv("CUDA_VISIBLE_DEVICES", "4,5,6,7,8")
    rows = gm.from_list([{"n": n} for n in range(40)], parts=1)
    rows = rows.map(Device, args=["first", len(first)], stateful=False, **options[0])
    rows = rows.map(Device, args=["second", 1], stateful=False, **options[1])
    with gm.local(gpus=4):
        assert rows.count() == 40

    # A function that keeps up with its rows starts no further interpreters.
    assert built_on("first") == first
    assert built_on("second") == second[: len(built_on("second"))]


class Kept:
    def __init__(self) -> None:
        self.gpu = os.environ["CUDA_VISIBLE_DEVICES"]

    def __call__(self, _: object) -> str:
        return self.gpu


def test_a_kept_model_moves_when_another_needs_its_gpu() -> None:
    rows = gm.from_list([1])
    with gm.local(gpus=[0, 1]):
        assert rows.map(Kept, num_gpus=1, keep=True).collect() == ["0"]
        assert rows.map(abs, num_gpus=1).map(Kept, num_gpus=1, keep=True).collect() == ["1"]


def test_too_few_gpus_are_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("CUDA_VISIBLE_DEVICES", "-1")
    rows = gm.from_list([1])
    with pytest.raises(gm.UsageError, match=r"abs: num_gpus needs a GPU.*gm.local\(gpus=1\)"):
        rows.map(abs, num_gpus=1).count()
    with pytest.raises(ValueError, match="from 0 to 0, as CUDA_VISIBLE_DEVICES has no more"):
        gm.local(gpus=1)
    with pytest.raises(ValueError, match="a fraction of 1, or a whole number"):
        rows.map(abs, num_gpus=1.5)

    with gm.local(gpus=["GPU-a"]):
        for greedy in rows.map(abs, num_gpus=0.6).map(str, num_gpus=0.6), rows.map(abs, num_gpus=1, interpreters=2):
            with pytest.raises(gm.UsageError, match="need 2 GPUs at once, but there are 1"):
                greedy.count()
        assert rows.map(abs, num_gpus=1).cache().map(str, num_gpus=1).collect() == ["1"]


@pytest.mark.slow
@pytest.mark.parametrize("slow", ["decode", "model", "store"])
def test_the_profile_names_the_bottleneck(slow: str) -> None:
    def decode(number: int) -> int:
        time.sleep(0.1 * (slow == "decode"))
        return number

    def model(batch: list[int]) -> list[int]:
        time.sleep(0.1 * (slow == "model"))
        return batch

    def store(number: int) -> int:
        time.sleep(0.1 * (slow == "store"))
        return number

    rows = gm.from_list(range(40), parts=1).map(decode).map_batches(model, size=1, interpreters=1)
    with gm.local(threads=1):
        profile = rows.map(store).write_text("out").profile

    assert profile.functions[-1].startswith(f"the bottleneck is {slow} ")
    assert "the bottleneck is" in repr(profile)

"""Secrets that jobs name: who gets them, and where their values never go."""

from __future__ import annotations

import json
import logging
import os
import traceback
import warnings
from pathlib import Path
from typing import Any, Iterator

import gristmill as gm
import pytest
from conftest import PYTHON, acting_as, command, files_in, serving, succeeds, wait_until

pytestmark = pytest.mark.one_version
# No escaping changes this part. It is random, because jobs ship this file.
CORE = os.urandom(8).hex()
VALUE = f'sk-"live"-{CORE}'


@pytest.fixture(scope="module")
def home(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Path]:
    """The folder of a node with the secrets KEY, which `ann` may use, and OTHER. Their file is beside it."""
    folder = tmp_path_factory.mktemp("secrets")
    (folder / "key").write_text(f"{VALUE}\n")
    (folder / "home").mkdir()
    flags = [f"--secret=KEY,file={folder}/key,role=user", f"--secret=OTHER,file={folder}/key,role=operator"]
    with serving(folder / "home", "keys", "--store=files", *flags):
        yield folder / "home"


def connect(**options: Any) -> gm.Place:
    return gm.connect("keys", python=PYTHON, **options)


def test_only_the_jobs_that_name_a_secret_get_it(home: Path) -> None:
    def readable(path: Path) -> bytes:
        try:
            return path.read_bytes()
        except OSError:
            return b""

    def length(**options: Any) -> int:
        with connect(**options):
            return gm.from_list([0]).map(lambda _: len(os.environ.get("KEY", ""))).sum()

    assert [length(secrets="KEY"), length(), length(secrets=["KEY"])] == [len(VALUE), 0, len(VALUE)]
    # The interpreters of those jobs wait for the next.
    variables = [path for path in Path("/proc").glob("[0-9]*/environ") if CORE.encode() in readable(path)]
    assert variables
    with connect():
        assert gm.from_list([home.parent / "key", *variables]).map(lambda path: len(readable(path))).sum() == 0
    for name in ("OTHER", "UNKNOWN"):
        with pytest.raises(gm.JobError, match=f"no secret {name} for the role user"):
            length(secrets=name)


@pytest.mark.slow
def test_a_value_that_code_prints_raises_or_skips_is_stored_nowhere(home: Path, capfd: pytest.CaptureFixture[str]) -> None:
    def leak(_: int) -> int:
        key = os.environ["KEY"]
        print("calling with", key, flush=True)
        gm.counter("errors", f"of {key}")
        raise ValueError(f"{key} is refused")

    with connect(secrets="KEY"):
        with pytest.raises(ValueError, match=r"^\*+ is refused") as raised:
            gm.from_list([0]).map(leak).count()
        skipped = gm.from_list([0]).map(leak, on_error="skip", max_failures=1).write_json("ann/skipped").skipped.collect()
    with connect(secrets="KEY", checkpoint="ann/counted"):
        gm.from_list([0]).map(lambda _: gm.counter("calls", os.environ["KEY"]), retries=1).count()
    told = "".join([*traceback.format_exception(raised.type, raised.value, raised.tb), *capfd.readouterr(), repr(skipped)])
    assert "*** is refused" in repr(skipped) and "calling with ***" in told and CORE not in told

    (home / "files/ann/line").write_text("a line\n")
    script = ["--mapper", "sh -c 'echo reporter:counter:a,$KEY,1 >&2; echo with $KEY >&2; exit 3'", "--max-attempts=1"]
    failed = command("submit", "streaming", "ann/line", "-o", "ann/none", *script, "--secret=KEY", "--context=keys")
    assert "with ***" in failed.stderr and CORE not in failed.stderr
    assert [path for path in files_in(home) if path.is_file() and CORE.encode() in path.read_bytes()] == []


def test_a_new_value_needs_no_restart_and_keeps_a_checkpoint(home: Path) -> None:
    def lengths(numbers: list[int]) -> list[int]:
        return gm.from_list(numbers).map(lambda _: len(os.environ["KEY"]), retries=1).collect()

    with connect(secrets="KEY", checkpoint="ann/saved"):
        assert lengths([1]) == [len(VALUE)]
        (home.parent / "key").write_text("another key")
        try:
            assert [lengths([1]), lengths([2])] == [[len(VALUE)], [len("another key")]]
        finally:
            (home.parent / "key").write_text(VALUE)


def test_mistakes_with_secrets_are_refused_at_once(home: Path) -> None:
    (home / "files/ann").mkdir(exist_ok=True)
    (home / "files/ann/words").write_text("a b\n")
    assert "cannot use secrets" in command("submit", "wordcount", "ann/words", "-o", "ann/w", "--secret=KEY", "--context=keys").stderr
    assert "ann/w" not in succeeds("jobs", "--context=keys", "--output=json")
    for flags, why in [
        (["--secret=KEY"], "add ,file=FILE"),
        (["--secret=KEY,file=missing"], "cannot read missing"),
        ([f"--secret=KEY,file={home.parent}/key", f"--sandbox-read={home.parent}"], "lets all jobs read its folder"),
    ]:
        done = command("serve", "--data=node", "--listen=127.0.0.1:0", "--processes=isolated", *flags)
        assert (done.returncode, why in done.stderr) == (2, True), done.stderr


def test_no_part_of_a_value_survives_in_a_truncated_text_or_a_heavy_key(home: Path, recwarn: pytest.WarningsRecorder) -> None:
    def cut_at(limit: int) -> str:
        return os.environ["KEY"].rjust(limit + 3, "x")

    def leak(_: str) -> None:
        print(cut_at(4096), flush=True)
        logging.warning(cut_at(16_000))
        warnings.warn(cut_at(4000), stacklevel=1)
        raise ValueError

    with connect(secrets="KEY"):
        assert gm.from_list([200]).map(cut_at).map(leak, on_error="skip", max_failures=1).write_json("ann/cut").bad_records == 1
        texts = gm.from_list([0, 60] * 4, parts=2).map(cut_at)
        for shuffled in (texts.distinct(), texts.sort_by(str, reverse=True), texts.map(lambda text: (text, 1)).group_by_key()):
            result = shuffled.map(len).write_text("ann/lengths", overwrite=True)
            assert {key for key, _ in result.profile.hottest_keys} <= {"***"}

    kept = [path for path in files_in(home) if {"raft", "history", "logs", "_bad"}.intersection(path.parts)]
    assert [path for path in kept if path.is_file() and CORE[:8].encode() in path.read_bytes()] == []


def test_a_denied_submission_is_audited(home: Path) -> None:
    def refusals() -> str:
        with acting_as("admin"):
            events = map(json.loads, succeeds("audit", "--context=keys", "--output=json").splitlines())
        return " ".join(event["refused"] or "" for event in events if (event["user"], event["action"]) == ("ann", "Jobs/Submit"))

    for arguments in (["ann/in", "--secret=FORBIDDEN"], ["admin/private"]):
        assert command("submit", "streaming", *arguments, "--output=ann/denied", "--mapper=cat", "--context=keys").returncode != 0
    wait_until(lambda: "may not read admin/private" in refusals())
    assert "no secret FORBIDDEN" in refusals()

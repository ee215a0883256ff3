"""Interpreters and stored datasets live as long as the program that has started them, and no longer."""

from __future__ import annotations

import importlib
import json
import os
import signal
import time
from pathlib import Path

import gristmill as gm
import pytest
from conftest import CONNECT, script, succeeds, wait_until


def is_running(pid: int) -> bool:
    try:
        return Path(f"/proc/{pid}/stat").read_text().rpartition(") ")[2][0] != "Z"
    except OSError:
        return False


def test_interpreters_stay_between_actions_and_captured_values_do_not() -> None:
    table = {n: n for n in range(50_000)}
    with gm.local(threads=1):
        places = [gm.from_list([n]).map(lambda _, n=n: (os.getpid(), table.pop(7), n)).collect()[0][:2] for n in range(3)]
        assert len(set(places)) == 1 and places[0][0] != os.getpid()
        table[7] = -1
        assert gm.from_list([7]).map(lambda n: table[n]).collect() == [-1]


def test_functions_see_the_folder_the_variables_and_the_modules_of_their_caller(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.syspath_prepend(os.getcwd())
    for version in ("1", "22"):
        Path("edited.py").write_text(f"import os\ndef f(name): return {version}, open(name).read(), os.environ['SHOP']")
        Path("data").write_text(version)
        monkeypatch.setenv("SHOP", version)
        edited = importlib.reload(importlib.import_module("edited"))
        assert gm.from_list(["data"] * 4).map(edited.f).collect() == [(int(version), version, version)] * 4


def test_prints_of_functions_are_shown(capsys: pytest.CaptureFixture[str]) -> None:
    gm.from_list(["hello"]).map(print).count()
    assert "hello" in capsys.readouterr().err


SLOW = "gm.from_list([1]).cache().map(lambda _: open('pid', 'w').write(str(os.getpid())) and time.sleep(600)).count()"


def started() -> int:
    return int(wait_until(lambda: os.path.exists("pid") and Path("pid").read_text()))


def test_ctrl_c_cancels_only_the_job() -> None:
    # A shell starts its background jobs with SIGINT ignored.
    prepared = "import os, signal, time\nsignal.signal(signal.SIGINT, signal.default_int_handler)"
    with script(f"{prepared}\ntry: {SLOW}\nexcept KeyboardInterrupt: print(gm.from_list([5]).collect())") as caller:
        interpreter = started()
        caller.send_signal(signal.SIGINT)
        assert caller.communicate()[0] == "[5]\n"
    assert not is_running(interpreter)


@pytest.mark.parametrize("forks", [False, True])
def test_nothing_outlives_a_killed_caller(forks: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    os.mkdir("tmp")
    monkeypatch.setenv("TMPDIR", os.path.abspath("tmp"))
    child = "os.fork() or (time.sleep(600), os._exit(0))" if forks else "0"
    with script(
        f"import os, time\nprint(__import__('gristmill._client.session')._client.session.shared().process.pid, {child}, flush=True)\n{SLOW}"
    ) as caller:
        (session, forked), interpreter = map(int, caller.stdout.readline().split()), started()
        caller.kill()
    try:
        wait_until(lambda: not is_running(session) and not is_running(interpreter))
        assert os.listdir("tmp") == []
    finally:
        if forked:
            os.kill(forked, signal.SIGKILL)


def test_a_killed_caller_leaves_nothing_on_a_cluster(store: Path) -> None:
    def states() -> list[str]:
        return [job["state"] for job in json.loads(succeeds("jobs", "--context=test", "-o", "json"))]

    abandoned = store / "ann/gristmill-sessions/abandoned/list-1/part-00000"
    abandoned.parent.mkdir(parents=True)
    abandoned.touch()
    os.utime(abandoned, (0, time.time() - 8 * 24 * 3600))
    with script(f"import time\nprint({CONNECT}._cluster.folder, flush=True)\ngm.from_list([600]).map(time.sleep).count()") as caller:
        folder = store / caller.stdout.readline().strip()
        wait_until(lambda: "running" in states())
        assert list(folder.rglob("part-*")) and not abandoned.exists()
        caller.kill()
    wait_until(lambda: "cancelled" in states() and not list(folder.rglob("part-*")))

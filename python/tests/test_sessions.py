"""Interpreters and stored datasets live as long as the program that has started them, and no longer."""

from __future__ import annotations

import _thread
import asyncio
import contextlib
import importlib
import json
import os
import queue
import shutil
import signal
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import gristmill as gm
import pytest
from conftest import CONNECT, PATIENCE, files_in, script, succeeds, wait_until


def is_running(pid: int) -> bool:
    try:
        return Path(f"/proc/{pid}/stat").read_text().rpartition(") ")[2][0] != "Z"
    except OSError:
        return False


def test_interpreters_stay_between_actions_and_captured_values_do_not() -> None:
    table = {n: n for n in range(50_000)}
    with gm.local(threads=1):
        places = [gm.from_list([n]).map(lambda _, n=n: (os.getpid(), table.pop(7), n), stateful=False).collect()[0][:2] for n in range(3)]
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


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGKILL])
def test_a_caller_that_ends_during_concurrent_calls_leaves_no_file(number: int, monkeypatch: pytest.MonkeyPatch) -> None:
    os.mkdir("tmp")
    monkeypatch.setenv("TMPDIR", os.path.abspath("tmp"))
    prepared = "import os, signal, time\nsignal.signal(signal.SIGINT, signal.default_int_handler)"
    with script(f"{prepared}\n{SLOW.replace('600))', '600), concurrency=8)')}") as caller:
        started()
        caller.send_signal(number)
        wait_until(lambda: os.listdir("tmp") == [])


def test_the_error_of_a_killed_program_names_the_signal() -> None:
    session = "__import__('gristmill._client.session')._client.session.shared().process.pid"
    with script(f"import os, time\nprint({session}, flush=True)\ntry: {SLOW}\nexcept gm.JobError as error: print(error)") as caller:
        program = int(caller.stdout.readline())
        started()
        os.kill(program, signal.SIGKILL)
        assert caller.stdout.readline().endswith(" was killed (signal 9), perhaps by the kernel for want of memory\n")


def test_what_a_function_has_loaded_is_freed_by_later_actions() -> None:
    job = """
import functools, os, time, weakref

@functools.cache
def model():
    loaded = set()
    weakref.finalize(loaded, os.makedirs, "freed", exist_ok=True).atexit = False
    return loaded

gm.local(threads=1)
for _ in range(5):
    gm.from_list([1]).map(lambda _: len(model())).collect()
print(os.path.exists("freed"))
"""
    with script(job) as caller:
        assert caller.communicate()[0] == "True\n"


def test_a_killed_caller_leaves_nothing_on_a_cluster(store: Path) -> None:
    def states() -> list[str]:
        return [job["state"] for job in json.loads(succeeds("jobs", "--context=test", "-o", "json"))]

    with script(f"import time\nprint({CONNECT}._cluster.folder, flush=True)\ngm.from_list([600]).map(time.sleep).count()") as caller:
        folder = store / caller.stdout.readline().strip()
        wait_until(lambda: "running" in states())
        assert any(path.match("part-*") for path in files_in(folder))
        caller.kill()
    wait_until(lambda: "cancelled" in states() and not any(path.match("part-*") for path in files_in(folder)))


def test_no_file_that_others_can_open_and_no_store_has_the_environment(store: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def holders(folder: Path, mode: int) -> list[Path]:
        found = []
        for path in files_in(folder):
            # The cluster removes the files of the job meanwhile.
            with contextlib.suppress(FileNotFoundError):
                way = [part for part in (path, *path.parents) if folder in part.parents]
                if all(part.stat().st_mode & mode for part in way) and path.is_file() and b"only-a-sample" in path.read_bytes():
                    found.append(path)
        return found

    os.mkdir("tmp")
    monkeypatch.setenv("TMPDIR", os.path.abspath("tmp"))
    monkeypatch.setenv("SAMPLE_TOKEN", "only-a-sample")
    count = "gm.from_list([1]).map(lambda _: environ.get('HOME')).count()"
    with script(f"import time\nfrom os import environ\n{count}\n{CONNECT}\nprint({count}, flush=True)\ntime.sleep(600)") as caller:
        assert caller.stdout.readline() == "1\n"
        assert holders(Path("tmp"), 0o005) == holders(store, 0o777) == []


def test_a_mishap_spoils_no_later_action() -> None:
    cached, pid = gm.from_list([1, 2]), gm.from_list([0]).map(lambda _: os.getpid())
    with pytest.raises(gm.UsageError, match="not UTF-8"):
        gm.read_text(os.fsdecode(b"caf\xe9")).count()
    os.mkdir(b"caf\xe9")
    os.chdir(b"caf\xe9")
    with gm.local(threads=1):
        [idle] = pid.collect()
        os.kill(idle, signal.SIGKILL)
        wait_until(lambda: not os.path.exists(f"/proc/{idle}"))
        assert cached.collect() == [1, 2]
        [one] = pid.collect()
    # The limit of an interpreter's memory depends on the threads.
    with gm.local(threads=2):
        assert pid.collect() != [one]
    shutil.rmtree(gm._client.session.shared().folder)
    assert gm.from_list([3]).collect() == [3]


def test_a_cache_that_has_lost_a_part_is_refused(place: str, store: Path) -> None:
    cached = gm.from_list(range(8), parts=4).map(str).cache()
    assert cached.count() == 8
    for cluster, folder in cached._node.operation.stored.folders.items():
        os.unlink(os.path.join(store if cluster else "", folder, "part-00000"))
    with pytest.raises(gm.InputNotFoundError, match="are gone"):
        cached.count()


def test_a_child_runs_jobs_although_it_was_forked_during_one() -> None:
    slow = "gm.from_list([1]).map(lambda _: open('pid', 'w').write('1') and time.sleep(2)).count"
    fork = "child = multiprocessing.get_context('fork').Process(target=gm.from_list([1]).count)"
    wait = "while not os.path.exists('pid'): time.sleep(0.01)\nchild.start()\nchild.join(100)\nprint(child.exitcode)\nchild.kill()"
    with script(f"import multiprocessing, os, threading, time\n{fork}\nthreading.Thread(target={slow}).start()\n{wait}") as caller:
        assert caller.stdout.readline() == "0\n"


def test_with_chooses_a_place_for_its_own_thread_or_task() -> None:
    def is_here() -> bool:
        return gm.from_list([0]).map(lambda _: os.getpid()).collect() == [os.getpid()]

    async def within() -> bool:
        with gm.in_process():
            await asyncio.sleep(0)
            return is_here()

    async def beside() -> bool:
        return is_here()

    async def both() -> list[bool]:
        return list(await asyncio.gather(within(), beside()))

    found: list[bool] = []
    with gm.in_process():
        thread = threading.Thread(target=lambda: found.append(is_here()))
        thread.start()
        thread.join()
    assert found == [True] and asyncio.run(both()) == [True, False]


@pytest.mark.each_version
@pytest.mark.slow
def test_interpreters_load_the_package_as_bytecode_and_survive_a_damaged_cache(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("XDG_CACHE_HOME", os.path.abspath("cache"))
    code = """def loaded(_):
    import importlib.machinery, gristmill._worker.input as own
    class Loader(importlib.machinery.SourceFileLoader):
        source_to_code = None
    return Loader(own.__name__, own.__file__).get_code(own.__name__).co_filename == own.__file__
print(gm.from_list([0]).map(loaded).collect())"""
    for _ in range(2):
        with script(code) as caller:
            assert caller.communicate()[0] == "[True]\n"
        (kept,) = Path("cache/gristmill/python").iterdir()
        kept.write_bytes(kept.read_bytes()[:100_000] + bytes(1000))


def test_a_dataset_keeps_the_place_of_its_with_statement_in_any_thread() -> None:
    def is_here() -> Any:
        return gm.from_list([{"n": 0}]).map(lambda _: {"pid": os.getpid()})

    earlier = is_here()
    with gm.in_process(), ThreadPoolExecutor(1) as pool:
        data = is_here()
        assert pool.submit(lambda: data.map(dict).collect()).result() == [{"pid": os.getpid()}]
        # Libraries call from threads that Python has not started.
        found: queue.Queue[Any] = queue.Queue()
        _thread.start_new_thread(lambda: found.put(earlier.collect()), ())
        assert found.get(timeout=PATIENCE) == [{"pid": os.getpid()}]
    assert data.collect() != [{"pid": os.getpid()}]


def test_functions_have_the_limits_of_their_caller() -> None:
    code = """import resource
kinds = [getattr(resource, name) for name in dir(resource) if name.startswith("RLIMIT_")]
resource.setrlimit(resource.RLIMIT_NOFILE, (1500, 1500))
limits = lambda _: list(map(resource.getrlimit, kinds))
print([own == limits(0) for options in ({}, {"interpreters": 1}) for own in gm.from_list([0]).map(limits, **options)])"""
    with script(code) as caller:
        assert caller.communicate()[0] == "[True, True]\n"


@pytest.mark.slow
def test_ctrl_c_during_a_slow_close_leaves_no_file(monkeypatch: pytest.MonkeyPatch) -> None:
    os.mkdir("tmp")
    monkeypatch.setenv("TMPDIR", os.path.abspath("tmp"))
    code = """import signal, time
signal.signal(signal.SIGINT, signal.default_int_handler)
class Slow:
    def __call__(self, n): return n
    def close(self):
        print("closing", file=open("closing", "w"), flush=True)
        time.sleep(600)
gm.from_list([1]).map(Slow).count()"""
    with script(code) as caller:
        wait_until(Path("closing").exists)
        caller.send_signal(signal.SIGINT)
        caller.wait()
    assert os.listdir("tmp") == []

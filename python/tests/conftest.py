"""The places that tests run their jobs in."""

from __future__ import annotations

import contextlib
import json
import os
import random
import re
import shutil
import subprocess
import sys
import time
from collections import defaultdict
from pathlib import Path
from typing import Any, Callable, Iterator

import environment  # noqa: F401
import gristmill as gm
import pytest
from gristmill._client import places
from gristmill._client.places import CLUSTERS

PROGRAM = os.environ["GRISTMILL_PROGRAM"]
# Longest wait for anything that must happen, in seconds.
PATIENCE = 120
PLACES = ["local", "in_process", "cluster"]
# Chooses the shares of tests and cases that a run has. CI has a new one each day.
SEED = int(os.environ.get("GRISTMILL_SEED", 0))
# The share of each test's cases that --quick runs.
QUICK_SHARE = 0.1


def chance_for(purpose: object) -> random.Random:
    """A generator that differs with the seed and the version of Python."""
    return random.Random(f"{SEED} {sys.version_info[1]} {purpose}")


def pytest_configure(config: pytest.Config) -> None:
    if not shutil.which(PROGRAM):
        raise pytest.UsageError(f"{PROGRAM} is missing; build it once with: cargo test --workspace --no-run")

    config.addinivalue_line("markers", "one_version: a slow test of the engine's behaviour, which runs with only one version of Python")
    config.addinivalue_line("markers", "each_version: a test of something that differs among the versions of Python")
    config.addinivalue_line("markers", "all_cases: each of its cases runs, whatever --cases says")
    config.addinivalue_line("markers", "slow: takes more than about 1.5 s of processor time, so --quick skips it")


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--quick", action="store_true", help="skip slow tests, and run few cases of the others")
    parser.addoption("--cases", type=float, default=1.0, help="run this share of each test's cases, and at least one")
    parser.addoption("--slow", type=float, default=1.0, help="run this share of the slow tests")
    parser.addoption("--share", type=float, help="for a further version of Python: run those of `each_version`, and this share of others")


def pytest_terminal_summary(terminalreporter: Any) -> None:
    terminalreporter.write_line(f"Python {sys.version.split()[0]}, GRISTMILL_SEED={SEED}")


def is_in_share(test: pytest.Function, share: float) -> bool:
    if test.get_closest_marker("one_version"):
        return False
    return bool(test.get_closest_marker("each_version")) or chance_for(test.originalname).random() < share


def is_left_out_as_slow(test: pytest.Function) -> bool:
    is_chosen = chance_for(f"slow {test.originalname}").random() < test.config.getoption("slow")
    return bool(test.get_closest_marker("slow")) and not is_chosen


def share_of_cases(test: pytest.Function) -> float:
    if test.config.getoption("quick"):
        return QUICK_SHARE
    if test.get_closest_marker("all_cases"):
        return 1.0
    return test.config.getoption("cases")


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Function]) -> None:
    """Skips the tests and cases that the options leave out."""
    share = config.getoption("share")
    cases_by_name = defaultdict(list)
    for test in items:
        if config.getoption("quick") and test.get_closest_marker("slow"):
            test.add_marker(pytest.mark.skip("slow"))
        elif is_left_out_as_slow(test):
            test.add_marker(pytest.mark.skip("left to another seed"))
        elif share is not None and not is_in_share(test, share):
            test.add_marker(pytest.mark.skip("left to another version of Python"))
        else:
            cases_by_name[test.nodeid.partition("[")[0]].append(test)

    for name, cases in cases_by_name.items():
        count = max(1, round(len(cases) * share_of_cases(cases[0])))
        chosen = set(chance_for(name).sample(cases, count))
        for case in cases:
            if case not in chosen:
                case.add_marker(pytest.mark.skip("left to another seed"))


def command(*arguments: str, input: str = "") -> subprocess.CompletedProcess[str]:
    return subprocess.run([PROGRAM, *arguments], input=input, capture_output=True, text=True)


def succeeds(*arguments: str, input: str = "") -> str:
    done = command(*arguments, input=input)
    assert done.returncode == 0, done.stderr
    return done.stdout


@contextlib.contextmanager
def script(code: str) -> Iterator[subprocess.Popen[str]]:
    """Runs a program that has imported the package. It is killed at the end, so that a failed test does not wait for it."""
    with subprocess.Popen([sys.executable, "-c", f"import gristmill as gm\n{code}"], stdout=subprocess.PIPE, text=True) as process:
        try:
            yield process
        finally:
            process.kill()


def wait_until(condition: Callable[[], Any]) -> Any:
    deadline = time.monotonic() + PATIENCE
    while not (found := condition()):
        assert time.monotonic() < deadline
        time.sleep(0.02)
    return found


def files_in(folder: Path | str) -> dict[Path, os.stat_result]:
    """The files below a folder that another process is changing. `Path.rglob` and `stat` raise if an entry vanishes meanwhile."""
    found = {}
    for parent, _, names in os.walk(folder):
        for name in names:
            with contextlib.suppress(FileNotFoundError):
                found[Path(parent, name)] = os.stat(Path(parent, name))
    return found


@pytest.fixture(autouse=True)
def folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    # A test may choose a place without a `with` statement.
    monkeypatch.setattr(places, "PLACES", [])


@contextlib.contextmanager
def acting_as(user: str) -> Iterator[None]:
    """Programs that start meanwhile have this user's logins. Otherwise they have those of `ann`."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("GRISTMILL_CREDENTIALS", str(Path(os.environ["GRISTMILL_CONFIG"]).with_name(f"{user}.json")))
        yield


def add_user(user: str, context: str = "test", role: str = "user") -> None:
    with acting_as("admin"):
        succeeds("user", "add", user, f"--role={role}", f"--context={context}", "--password-stdin", input="a password to begin\n")
    with acting_as(user):
        succeeds("login", f"--context={context}", "--password-stdin", user, input="a password to begin\na secret of their own\n")


def forget_logins(address: str) -> None:
    """A new cluster may get the port of an earlier test's cluster, and would refuse the tokens that are saved for it."""
    for file in Path(os.environ["GRISTMILL_CONFIG"]).parent.glob("*.json"):
        # Other files of the program are in this folder too.
        saved = json.loads(file.read_text())
        if "clusters" in saved and address in saved["clusters"]:
            with acting_as(file.stem):
                succeeds("logout", f"--at={address}")


@contextlib.contextmanager
def node(folder: Path, *more: str, address: str = "127.0.0.1:0") -> Iterator[tuple[subprocess.Popen[bytes], str]]:
    """A process of `serve`, and its address."""
    (folder / "password").touch(0o600)
    (folder / "password").write_text("the first password\n")
    flags = f"--listen {address} --data node --processes network" + " --admin-password-file password" * ("--no-login" not in more)
    # The worker's own interpreter is then that of the tests, with their packages.
    variables = {**os.environ, "PATH": os.pathsep.join([os.path.dirname(sys.executable), os.environ["PATH"]])}
    words = [PROGRAM, "serve", *flags.split(), *more]
    is_new = not (folder / "node").exists()
    with open(folder / "log", "w") as log, subprocess.Popen(words, cwd=folder, stderr=log, env=variables) as server:
        try:
            address = wait_until(lambda: re.search(r"127\.0\.0\.1:[1-9]\d*", (folder / "log").read_text()))[0]
            if is_new:
                forget_logins(address)
            yield server, address
        finally:
            server.terminate()


@contextlib.contextmanager
def serving(folder: Path, context: str, *more: str) -> Iterator[tuple[subprocess.Popen[bytes], str]]:
    """A `node` as this context, at which `admin` and `ann` are logged in."""
    others = set(CLUSTERS)
    with node(folder, *more) as (server, address):
        try:
            succeeds("context", "add", context, address)
            login = ["login", f"--context={context}", "--password-stdin", "admin"]
            with acting_as("admin"):
                wait_until(lambda: command(*login, input="the first password\nthe second password\n").returncode == 0)
            add_user("ann", context)
            yield server, address
        finally:
            for flags_of_cluster in set(CLUSTERS) - others:
                CLUSTERS.pop(flags_of_cluster).session.close()


@pytest.fixture(scope="session", autouse=True)
def contexts(tmp_path_factory: pytest.TempPathFactory) -> None:
    folder = tmp_path_factory.mktemp("contexts")
    os.environ.update(GRISTMILL_CONFIG=str(folder / "config.json"), GRISTMILL_CREDENTIALS=str(folder / "ann.json"))


@pytest.fixture(scope="session")
def store(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Path]:
    """The cluster of the context `test`. Gives the folder of its store."""
    folder = tmp_path_factory.mktemp("cluster")
    with serving(folder, "test", "--store=files", "--capability=tests"):
        yield folder / "files"


# The workers' own interpreter. The environment of the tests is large, and would be packed for each job.
PYTHON = f"python3.{sys.version_info[1]}"
CONNECT = f"gm.connect('test', python='{PYTHON}')"


def choose(name: str, request: pytest.FixtureRequest, **arguments: Any) -> gm.Place:
    if name == "cluster":
        request.getfixturevalue("store")
    return gm.connect("test", python=PYTHON, **arguments) if name == "cluster" else getattr(gm, name)(**arguments)


@pytest.fixture(params=PLACES)
def place(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> Iterator[str]:
    """Chooses each place in turn. Gives a folder in which files have the same path for tests and for jobs."""
    if request.param == "cluster":
        monkeypatch.chdir(request.getfixturevalue("store"))
    os.makedirs(f"ann/{tmp_path.name}")
    with choose(request.param, request):
        yield f"ann/{tmp_path.name}"

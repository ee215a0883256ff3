"""Random histories of a project with a checkpoint: edits, with interruptions and outages between some of them.

    histories.py FROM TO [cluster]      runs the seeds from FROM to TO, both included, and prints a line for each

After each edit the script runs, mostly in the process of the run before. Its result must equal that of plain Python, and its function
may be called only for arguments that are new, have failed or were in flight. The function calls a service in this process. The service
counts the calls, refuses some, interrupts the job at a chosen call, and puts a new token into each answer, so that equal records have
different answers.
"""

from __future__ import annotations

import compileall
import contextlib
import json
import os
import random
import re
import select
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import time
from collections import Counter, defaultdict
from dataclasses import replace
from pathlib import Path
from typing import Any, Iterator, NamedTuple

from conftest import PATIENCE, PYTHON, serving
from environment import PACKAGE
from projects import COSTLY_EDITS, EDITS, TEXTS, Project, drawn_project, edited
from script_runner import END

EDITS_PER_HISTORY = 6
COSTLY_SHARE = 0.25
INTERRUPTED_SHARE = 0.1
OUTAGE_SHARE = 0.15
RERUN_SHARE = 0.15
RERUN = "run again"
RENAME = "rename the script"
TOKEN = re.compile(r"#(\d+)")


class Step(NamedTuple):
    edit: str
    project: Project
    # The share of its new calls after which the job is interrupted, or None if it runs to its end.
    interruption: float | None = None
    # The texts of the rows whose calls the service refuses.
    outage: tuple[str, ...] = ()


def drawn_history(seed: str) -> list[Step]:
    chance = random.Random(seed)
    project = drawn_project(chance)
    steps = [Step("write the script", project)]
    if chance.random() < INTERRUPTED_SHARE:
        steps = [Step("write the script", project, interruption=chance.random())]

    for _ in range(EDITS_PER_HISTORY):
        if chance.random() < INTERRUPTED_SHARE:
            name, project = edited(project, chance, COSTLY_EDITS)
            steps.append(Step(name, project, interruption=chance.random()))

        if chance.random() < OUTAGE_SHARE:
            name, project = edited(project, chance, COSTLY_EDITS)
            steps.append(Step(f"{name}, during an outage", project, outage=drawn_outage(project, chance)))
            steps.append(Step("the service is back", project))

        if chance.random() < RERUN_SHARE:
            steps.append(Step(RERUN, project))
        name, project = edited(project, chance, COSTLY_EDITS if chance.random() < COSTLY_SHARE else EDITS)
        steps.append(Step(name, project))
    return steps


def drawn_outage(project: Project, chance: random.Random) -> tuple[str, ...]:
    # A batch or a task that fails for one row is tried again, with the rows before that one.
    may_be_partial = "on_error" in project.options and not project.is_batched
    return tuple(chance.sample(TEXTS, 2) if may_be_partial and chance.random() < 0.7 else TEXTS)


class Violation(Exception):
    """A broken promise. The first line of the message says which."""


class Run(NamedTuple):
    # The arguments of the calls that the service has answered.
    calls: Counter[str]
    # The records or their number, or None if the job was interrupted or has failed.
    result: Any
    refusals: int


class Runner:
    """The process of script_runner.py, which histories share."""

    process: subprocess.Popen[bytes] | None = None

    def start(self, path: Path) -> subprocess.Popen[bytes]:
        if not self.process:
            words = [sys.executable, str(Path(__file__).with_name("script_runner.py"))]
            streams = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
            self.process = subprocess.Popen(words, start_new_session=True, bufsize=0, **streams)
        self.process.stdin.write(f"{path.absolute()}\n".encode())
        return self.process

    def close(self) -> None:
        if self.process:
            with self.process, contextlib.suppress(ProcessLookupError):
                os.killpg(self.process.pid, signal.SIGKILL)
        self.process = None


class Service:
    """Answers the calls of one script at a time."""

    def __init__(self) -> None:
        self.listener = socket.create_server(("127.0.0.1", 0))
        # The argument of each answered call. Its position is the token in the answer.
        self.arguments: list[str] = []
        # See `Step.outage`, and the number of calls that it has refused so far.
        self.outage: tuple[str, ...] = ()
        self.refusals = 0

    @property
    def port(self) -> int:
        return self.listener.getsockname()[1]

    def change_port(self) -> None:
        """Refuses the calls of all earlier scripts."""
        with self.listener:
            self.listener = socket.create_server(("127.0.0.1", 0))

    def serve(self, script: subprocess.Popen[bytes], prompt: str, most_calls: int | None, kills: bool) -> str:
        """Returns the script's output, once it has ended. After `most_calls`, kills the script or refuses its calls."""
        end = None if most_calls is None else len(self.arguments) + most_calls
        output = b""
        unanswered = []
        while True:
            ready, _, _ = select.select([self.listener, script.stdout], [], [], PATIENCE)
            if not ready:
                raise Violation(f"the script hangs\n{output.decode()}")

            if self.listener not in ready:
                chunk = os.read(script.stdout.fileno(), 1 << 16)
                output += chunk
                if not chunk or (END.encode() in output and output.endswith(b"\n")):
                    break
                continue

            connection, _ = self.listener.accept()
            connection.settimeout(PATIENCE)
            if len(self.arguments) != end:
                self.answer(connection, prompt)
            elif kills:
                # Keep the connection open, because a refused call might be skipped for good.
                unanswered.append(connection)
                os.killpg(script.pid, signal.SIGKILL)
            else:
                connection.close()

        for connection in unanswered:
            wait_for_end(connection)
        return output.decode()

    def answer(self, connection: socket.socket, prompt: str) -> None:
        # The caller is gone if its job has reached a limit.
        with connection, connection.makefile(encoding="utf-8") as lines, contextlib.suppress(ConnectionError):
            argument = lines.readline().strip()
            if argument.lower().startswith(self.outage):
                self.refusals += 1
            elif argument:
                token = len(self.arguments)
                self.arguments.append(argument)
                connection.sendall(f"{prompt}#{token}\n".encode())


def wait_for_end(connection: socket.socket) -> None:
    with connection, contextlib.suppress(ConnectionError):
        while connection.recv(1 << 16):
            pass


class Ledger:
    """What a checkpoint must hold of the calls of one function."""

    def __init__(self) -> None:
        self.saved: Counter[str] = Counter()
        # The calls of jobs that stopped early. All but `most_lost` of them are saved too.
        self.doubtful: Counter[str] = Counter()
        self.most_lost = 0

    def new_among(self, arguments: Counter[str]) -> Counter[str]:
        return arguments - self.saved - self.doubtful

    def record(self, arguments: Counter[str], calls: Counter[str], used: Counter[str], most_in_flight: int) -> None:
        """Checks and adds the `calls` of a job over `arguments`. The job has certainly received answers for those in `used`."""
        repeated = calls - self.new_among(arguments)
        count = sum(repeated.values())
        if repeated - self.doubtful or count > self.most_lost:
            excuse = f"at most {self.most_lost} of {dict(self.doubtful)} were in flight"
            raise Violation(f"repeated calls\n{count} of {sum(calls.values())} calls were not new: {dict(repeated)}; {excuse}")

        known = self.saved + self.doubtful + calls - repeated
        self.saved = (self.saved | used) & known
        self.doubtful = known - self.saved
        self.most_lost = min(self.most_lost - count + most_in_flight, sum(self.doubtful.values()))


def without_tokens(records: list[Any]) -> list[str]:
    return [TOKEN.sub("", json.dumps(record)) for record in records]


def tokens_in(result: Any) -> Counter[int]:
    return Counter(map(int, TOKEN.findall(json.dumps(result))))


def check_partial_result(project: Project, result: Any) -> None:
    """An outage may cost records, but gives no wrong ones."""
    expected = Counter(without_tokens(project.unlimited_result()))
    is_right = result <= sum(expected.values()) if project.action == "count" else not Counter(without_tokens(result)) - expected
    if not is_right:
        raise Violation(f"wrong result\ngot      {result}\nexpected some of {dict(expected)}")


def check_result(project: Project, result: Any) -> None:
    unlimited = without_tokens(project.unlimited_result())
    expected = unlimited[: project.later_limit]
    if project.action == "count":
        is_right = result == len(expected)
    elif project.is_ordered:
        is_right = without_tokens(result) == expected
    else:
        strangers = Counter(without_tokens(result)) - Counter(unlimited)
        is_right = len(result) == len(expected) and not strangers
    if not is_right:
        raise Violation(f"wrong result\ngot      {result}\nexpected {expected}")

    if any(count > 1 for count in tokens_in(result).values()):
        raise Violation(f"equal records share an answer\n{result}")


class History:
    """Runs the steps of a seed in a new folder below the current one, which on a cluster must be the store."""

    def __init__(self, seed: str, is_on_cluster: bool, runner: Runner) -> None:
        self.seed = seed
        self.runner = runner
        self.is_on_cluster = is_on_cluster
        self.home = f"ann/histories/{seed}"
        self.service = Service()
        self.ledgers: dict[object, Ledger] = defaultdict(Ledger)
        # A line for each step so far, and the text of the last script.
        self.log: list[str] = []
        self.script = ""
        self.interruptions = 0
        self.outages = 0
        # The project and the service's port in the last run.
        self.last: tuple[Project, int] | None = None
        # The tokens in the last result, if a run without an edit must give the same.
        self.tokens: Counter[int] | None = None

    def check(self) -> None:
        """Raises a `Violation` that tells the whole story."""
        os.makedirs(self.home)
        steps = drawn_history(self.seed)
        try:
            for step in steps:
                self.take(step)
        except Violation as violation:
            headline, _, details = str(violation).partition("\n")
            story = [f"{headline} after '{self.log[-1]}'", details, f"the history of seed {self.seed}:", *self.log, "", self.script]
            self.runner.close()
            raise Violation("\n".join(story)) from None
        finally:
            self.service.listener.close()

    def take(self, step: Step) -> None:
        project = step.project
        if self.last:
            earlier, port = self.last
            if step.edit != RENAME or port != self.service.port:
                # A script that is both edited and renamed is refused, and a new port is an edit.
                project = replace(project, script_name=earlier.script_name)
        self.last = project, self.service.port

        self.log.append(step.edit)
        arguments = Counter(map(project.argument_of, project.paid_rows()))
        ledger = self.ledgers[project.identity(self.service.port)]

        most_calls = None
        # On a cluster a job is interrupted by failing calls, which this option would skip.
        can_interrupt = not (self.is_on_cluster and "on_error" in project.options)
        new_calls = sum(ledger.new_among(arguments).values())
        if step.interruption is not None and can_interrupt and new_calls > 1:
            most_calls = 1 + int(step.interruption * (new_calls - 1))
        if step.edit == RERUN:
            # Saved calls are read only by tasks that run again.
            shutil.rmtree(f"{self.home}/kept/_tasks", ignore_errors=True)
            # Another process has other addresses, and another seed for its hashes.
            self.runner.close()

        project.write_inputs(self.home)
        output_before = self.output()
        self.service.outage = step.outage
        run = self.run(project, most_calls)
        is_interrupted = run.result is None
        if is_interrupted and self.output() != output_before:
            raise Violation("a job that has failed has changed the output")

        if run.refusals and not is_interrupted:
            check_partial_result(project, run.result)
            # A function without a version may also find the calls of an earlier form of its code.
            if project.has_version and not (run.calls or ledger.saved & arguments or ledger.doubtful):
                raise Violation("the job has succeeded, although all of its calls have failed")
        elif not is_interrupted:
            check_result(project, run.result)

        tokens = tokens_in(run.result)
        has_ended = not is_interrupted and not project.later_limit
        is_complete = has_ended and not run.refusals
        if is_complete:
            used = arguments
        elif has_ended:
            used = ledger.saved + run.calls
        else:
            used = Counter(self.service.arguments[token] for token in tokens)

        # A cluster saves calls only every two seconds, which is longer than these jobs take.
        most_in_flight = sum(run.calls.values()) if self.is_on_cluster else project.most_in_flight
        if project.has_options:
            ledger.record(arguments, run.calls, used, 0 if has_ended else most_in_flight)

        # A count might do without the answers.
        uncalled = (used & arguments) - ledger.saved
        if uncalled and project.has_version and project.action != "count" and not run.refusals:
            raise Violation(f"missing calls\nthese arguments had no call of their own: {dict(uncalled)}")

        if step.edit == RERUN and self.tokens not in (None, tokens):
            raise Violation(f"other answers\nthe tokens were {sorted(self.tokens)}, and are now {sorted(tokens)}")
        is_repeatable = project.has_version or (project.has_options and not self.is_on_cluster)
        self.tokens = tokens if is_complete and is_repeatable else None

        self.log[-1] += f": {sum(run.calls.values())} calls"
        if run.refusals:
            self.log[-1] += f", {run.refusals} refused"
            self.outages += 1
        elif is_interrupted:
            self.log[-1] += ", interrupted"
            self.interruptions += 1
        if self.is_on_cluster and not has_ended:
            # Workers stop the job's tasks a moment after the script has ended.
            self.service.change_port()

    def output(self) -> list[bytes]:
        parts = sorted(Path(self.home, "out").glob("part-*"))
        return [line for part in parts for line in part.read_bytes().splitlines()]

    def place_code(self, project: Project) -> str:
        checkpoint = f"{self.home}/kept"
        if self.is_on_cluster:
            return f"gm.connect('test', python='{PYTHON}', network=True, checkpoint={checkpoint!r})"
        return f"gm.local(threads={project.threads}, checkpoint={checkpoint!r})"

    def run(self, project: Project, most_calls: int | None) -> Run:
        if self.is_on_cluster:
            # A cluster refuses "./", which names a path on the caller's machine.
            project = replace(project, spelling=project.spelling.replace("./", ""))

        self.script = project.script(self.home, self.place_code(project), self.service.port)
        for earlier in Path(self.home).glob("*.py"):
            earlier.unlink()
        path = Path(self.home, project.script_name)
        path.write_text(self.script)

        first_token = len(self.service.arguments)
        self.service.refusals = 0
        status, output = self.execute(path, project.named_prompt, most_calls)
        refusals = self.service.refusals
        calls = self.service.arguments[first_token:]

        was_stopped = status == -signal.SIGKILL or re.search(r"Connection(Reset)?Error|BrokenPipeError", output)
        if status != 0 and was_stopped and (refusals or len(calls) == most_calls):
            return Run(Counter(calls), None, refusals)
        if status != 0:
            raise Violation(f"the script failed\n{output}")

        result = json.loads(re.search(r"^result: (.*)", output, re.MULTILINE)[1])
        if project.action == "write":
            result = list(map(json.loads, self.output()))
            # A record that is not a row is written as the column "value".
            result = [row.get("value", row) for row in result]
        return Run(Counter(calls), result, refusals)

    def execute(self, path: Path, prompt: str, most_calls: int | None) -> tuple[int, str]:
        """The exit status and the output of a script."""
        deadline = time.monotonic() + PATIENCE
        while True:
            script = self.runner.start(path)
            output = self.service.serve(script, prompt, most_calls, kills=not self.is_on_cluster)
            output, has_ended, status = output.partition(END)
            if not has_ended:
                status = script.wait()
                self.runner.close()

            # The job of a killed script ends a moment later.
            if "another job uses the checkpoint" not in output or time.monotonic() > deadline:
                return int(status), output


@contextlib.contextmanager
def working_folder(is_on_cluster: bool) -> Iterator[None]:
    """Changes to a temporary folder, or to the store of a new cluster."""
    with tempfile.TemporaryDirectory() as folder, contextlib.ExitStack() as stack:
        os.chdir(folder)
        if is_on_cluster:
            os.environ.update(GRISTMILL_CONFIG=f"{folder}/config.json", GRISTMILL_CREDENTIALS=f"{folder}/ann.json")
            stack.enter_context(serving(Path(folder), "test", "--store=files"))
            os.chdir("files")
        yield


def main(first: str, last: str, place: str = "local") -> None:
    """Prints a line for each seed, and the stories of failures to stderr."""
    is_on_cluster = {"local": False, "cluster": True}[place]
    # Otherwise each script would compile the package anew.
    compileall.compile_dir(f"{PACKAGE}/gristmill", quiet=1)

    seeds = range(int(first), int(last) + 1)
    failures = 0
    with working_folder(is_on_cluster), contextlib.closing(Runner()) as runner:
        for seed in seeds:
            history = History(str(seed), is_on_cluster, runner)
            started = time.monotonic()
            try:
                history.check()
                verdict = "passed"
            except Violation as violation:
                print(violation, file=sys.stderr)
                verdict = "FAILED: " + str(violation).partition("\n")[0]
                failures += 1

            figures = f"{len(history.log)} runs, {history.interruptions} interrupted, {history.outages} in outages"
            figures += f", {time.monotonic() - started:.1f} s"
            print(f"seed {seed}: {verdict} ({figures})", flush=True)

    print(f"{len(seeds) - failures} of {len(seeds)} histories passed")
    sys.exit(failures > 0)


if __name__ == "__main__":
    main(*sys.argv[1:])

"""The `gristmill` subprocess that runs this interpreter's jobs.

Its other side is `src/cli/commands/session.rs`.
"""

from __future__ import annotations

import atexit
import contextlib
import itertools
import json
import os
import select
import shutil
import signal
import socket
import subprocess
import sys
import sysconfig
import tempfile
import threading
import time
from typing import Any, Callable, Mapping, Sequence

from gristmill._client.advice import worded
from gristmill._client.errors import JobError, failure
from gristmill._client.progress import Progress
from gristmill._script import context
from gristmill._script.modules import loaded_user_modules

# A job's JSON report, and a callback that runs the job's tasks in this interpreter.
Report = Mapping[str, Any]
Serve = Callable[[socket.socket], None]
READ_BYTES = 1 << 16
# The status of the program if it does not know its arguments.
USAGE_ERROR = 2


class Lock:
    """A reentrant lock that survives a fork.

    If another thread held it at the time of the fork, the child gets a fresh lock.
    """

    def __init__(self) -> None:
        self.lock = threading.RLock()
        # How often its holder has acquired it.
        self.depth = 0
        os.register_at_fork(after_in_child=self.after_fork)

    def after_fork(self) -> None:
        if self.lock.acquire(blocking=False):
            self.lock.release()
        else:
            self.lock = threading.RLock()
            self.depth = 0
            context.running = None

    def acquire_if_free(self) -> bool:
        """Returns False at once if any thread holds the lock, even this one."""
        if self.depth or not self.lock.acquire(blocking=False):
            return False
        self.depth += 1
        return True

    def release(self) -> None:
        self.depth -= 1
        self.lock.release()

    def __enter__(self) -> None:
        self.lock.acquire()
        self.depth += 1

    def __exit__(self, *_: object) -> None:
        self.release()


# Only one job runs at a time, because each job uses all cores.
LOCK = Lock()


def program() -> str:
    """The path of the program: GRISTMILL_PROGRAM, the one from this package's wheel, or the one in
    PATH.
    """
    package_folder = os.path.dirname(os.path.dirname(__file__))
    beside_package = os.path.join(os.path.dirname(package_folder), "bin")
    folders = [
        sysconfig.get_path("scripts"),
        beside_package,
        sysconfig.get_path("scripts", "posix_user"),
        os.environ.get("PATH", ""),
    ]
    search_path = os.pathsep.join(folder for folder in folders if folder)
    found = os.environ.get("GRISTMILL_PROGRAM") or shutil.which("gristmill", path=search_path)
    if not found:
        raise JobError(
            "the program gristmill is missing; "
            "install the wheel, or set GRISTMILL_PROGRAM to its path"
        )
    return found


def reason_for_end(status: int) -> str:
    """Explains why the program has ended unasked. A negative status is the number of a signal."""
    if status == -signal.SIGKILL:
        return (
            f"{program()} was killed (signal {-status}), perhaps by the kernel for want of memory"
        )
    if status < 0:
        return f"{program()} was ended by signal {-status} ({signal.strsignal(-status)})"
    if status == USAGE_ERROR:
        return f"{program()} refused to start; it must come from the same release as this package"
    return f"{program()} exited with status {status}"


def discard(path: str) -> None:
    """Removes a file if it still exists. The session may have ended and removed it already."""
    with contextlib.suppress(FileNotFoundError):
        os.unlink(path)


def current_folder() -> object:
    """The working directory in serde's encoding of `OsString`, because it may not be UTF-8."""
    return {"Unix": list(os.getcwdb())}


def request_to_run(arguments: list[str]) -> object:
    return {"run": [current_folder(), ["python", *arguments]]}


def report_in(message: Mapping[str, Any]) -> Any:
    """Returns the report in a request's final message, or raises the request's error."""
    if "error" in message:
        raise failure(message)
    return message["report"]


def print_notes(report: Report, progress: Progress) -> Report:
    for note in report["worded_notes"]:
        progress.note(worded(note))
    return report


def current_spec(module_name: str) -> object:
    """The spec of a module, or None if it is not loaded."""
    module = sys.modules.get(module_name)
    return getattr(module, "__spec__", None)


class Session:
    def __init__(self, variables: Mapping[str, str] | None = None) -> None:
        # `start_new_session` shields the subprocess from the terminal's Ctrl-C, which should cancel
        # only the job.
        command = [program(), "__session", tempfile.gettempdir()]
        self.process = subprocess.Popen(
            command,
            bufsize=0,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            env=variables,
            start_new_session=True,
        )
        assert self.process.stdin and self.process.stdout
        self.requests = self.process.stdin
        self.answers = self.process.stdout
        self.owner = os.getpid()
        self.unread = b""
        self.numbers = itertools.count(1)

        # Whether a job may still be running. It is set before the request is sent, because Ctrl-C
        # can interrupt at any point.
        self.may_be_running = False
        self.variables = dict(os.environ if variables is None else variables)

        # Whether an open stream occupies this session, so that it cannot run another job.
        self.has_stream = False
        # The argument of the last `prepare`, the size of `sys.modules` at that time, and the spec
        # of each user module.
        self.prepared: object = None
        self.imported = 0
        self.specs: dict[str, object] = {}

        greeting = json.loads(self.receive())
        self.folder: str = greeting["folder"]
        atexit.register(self.close)

    def is_alive(self) -> bool:
        """Whether the session can run jobs.

        False in a forked child, which must start its own session.
        """
        if self.owner != os.getpid():
            return False
        is_running = self.process.poll() is None
        return is_running and os.path.isdir(self.folder)

    def close(self) -> None:
        atexit.unregister(self.close)
        if self.owner == os.getpid():
            # Closing the pipe is not enough to end the subprocess, because a forked child may still
            # hold it open.
            self.process.terminate()
            self.requests.close()
            self.process.wait()
            self.answers.close()

    def path(self, purpose: str) -> str:
        """A new path in the session's folder."""
        number = next(self.numbers)
        return os.path.join(self.folder, f"{purpose}-{number}")

    def prepare(self, state: object) -> None:
        """Restarts the interpreters if `state` differs from the one that they started with, or if
        a user module was reloaded.
        """
        is_reloaded = any(current_spec(name) is not spec for name, spec in self.specs.items())
        if is_reloaded or state != self.prepared:
            self.send("restart")

        if is_reloaded or len(sys.modules) != self.imported:
            self.imported = len(sys.modules)
            self.specs = {name: sys.modules[name].__spec__ for name, _ in loaded_user_modules()}
        self.prepared = state

    def send(self, request: object) -> None:
        data = json.dumps(request).encode() + b"\n"
        try:
            while data:
                written = os.write(self.requests.fileno(), data)
                data = data[written:]
        except BrokenPipeError:
            # The subprocess has exited. `receive` will report that.
            pass

    def receive(
        self, listener: socket.socket | None = None, milliseconds: int | None = None
    ) -> bytes:
        """Reads the next line.

        Returns b"" if the listener gets a connection first, or after a timeout of `milliseconds`.
        """
        while b"\n" not in self.unread:
            poll = select.poll()
            poll.register(self.answers.fileno(), select.POLLIN)
            if listener:
                poll.register(listener.fileno(), select.POLLIN)

            ready = [descriptor for descriptor, _ in poll.poll(milliseconds)]
            if self.answers.fileno() not in ready:
                return b""

            more = self.answers.read(READ_BYTES)
            if not more:
                self.may_be_running = False
                raise JobError(reason_for_end(self.process.wait()))
            self.unread += more

        line, self.unread = self.unread.split(b"\n", 1)
        return line

    def run(self, arguments: list[str], progress: Progress, serve: Serve | None = None) -> Report:
        """Runs a Python job from the arguments of `run python`, and returns its report.

        With `serve`, its tasks run here.
        """

        def run_with(*extra_flags: str, listener: socket.socket | None = None) -> Report:
            request = request_to_run([*extra_flags, *arguments])
            report = self.ask(request, progress, listener, serve)
            return print_notes(report, progress)

        if not serve:
            return run_with()

        # A socket's path is limited to 107 bytes, so refer to the folder by a short path in /proc.
        folder = os.open(self.folder, os.O_RDONLY)
        name = os.path.basename(self.path("socket"))
        try:
            with socket.socket(socket.AF_UNIX) as listener:
                listener.bind(f"/proc/self/fd/{folder}/{name}")
                listener.listen()
                return run_with(
                    f"--attach=/proc/{os.getpid()}/fd/{folder}/{name}", listener=listener
                )
        finally:
            os.close(folder)
            discard(os.path.join(self.folder, name))

    def ask(
        self,
        request: object,
        progress: Progress,
        listener: socket.socket | None = None,
        serve: Serve | None = None,
    ) -> Any:
        """Sends a request and returns its report.

        An exception while waiting cancels the request.
        """
        try:
            self.begin(request)
            while self.may_be_running:
                line = self.receive(listener)
                has_connection = not line
                if has_connection and listener and serve:
                    connection, _ = listener.accept()
                    with connection:
                        serve(connection)
                    continue
                message = self.handle(line, progress)
        finally:
            self.cancel()
        return report_in(message)

    def begin(self, request: object) -> None:
        self.cancel()
        self.may_be_running = True
        self.send(request)

    def handle(self, line: bytes, progress: Progress) -> Mapping[str, Any]:
        """Parses a message about the running request, shows its notes, warnings and progress, and
        returns it.
        """
        message: Mapping[str, Any] = json.loads(line)
        self.may_be_running = "progress" in message
        for note in message["worded_notes"]:
            progress.note(worded(note))
        for warning in message["warnings"]:
            progress.issue(warning)
        progress.receive(message)
        return message

    def cancel(self) -> None:
        """Cancels the running job, and waits for it to end."""
        if self.may_be_running:
            number = time.monotonic_ns()
            self.send({"cancel": number})
            confirmation = b'{"cancelled":%d}' % number
            while True:
                line = self.receive()
                if line.endswith(confirmation):
                    break
            self.may_be_running = False


_shared: Session | None = None
# Extra sessions: for jobs that start while a stream runs, and for jobs on buckets after the
# environment has changed.
SPARES: list[Session] = []


def shared() -> Session:
    """The main session.

    It keeps interpreters and stored datasets for as long as this process lives.
    """
    global _shared
    with LOCK:
        if _shared is None or not _shared.is_alive():
            _shared = Session()
        return _shared


def session_for(arguments: Sequence[str]) -> Session:
    """Picks the session for a job with these arguments. The caller must hold `LOCK`."""
    # Bucket credentials come from environment variables, which may have changed since a session
    # started.
    uses_buckets = any("://" in argument for argument in arguments)
    variables = dict(os.environ) if uses_buckets else None
    for session in (shared(), *SPARES):
        is_available = not session.has_stream and session.is_alive()
        has_credentials = variables is None or variables == session.variables
        if is_available and has_credentials:
            return session

    idle = [session for session in SPARES if not session.has_stream]
    for session in idle:
        SPARES.remove(session)
        session.close()
    SPARES.append(Session())
    return SPARES[-1]

"""Runs this interpreter as a template, from which the others are forked.

It imports our own modules and the libraries that plans name, but none of the user's code, whose
threads and GPUs would not survive a fork. The other side is runners/src/process/template.rs.
"""

from __future__ import annotations

import array
import contextlib
import gc
import importlib
import json
import os
import signal
import socket
import sys
from typing import Iterable, NamedTuple, NoReturn

from gristmill._script import garbage, generators
from gristmill._task.streams import STDERR, STDIN, STDOUT
from gristmill._worker import plan

# What the first task or actor of each interpreter would import.
MODULES = ("cloudpickle", "gristmill._operators.sums", "gristmill._worker.actor")
LENGTH_BYTES = 4
DESCRIPTORS = 4


class Request(NamedTuple):
    folder: bytes
    environment: dict[bytes, bytes]
    # Standard input, output and error, and the socket of the supervisor.
    streams: list[int]
    link: int


def serve() -> None:
    """Forks for each request. Returns only in a new interpreter."""
    program = f"/proc/{os.getppid()}/exe"
    requests = socket.socket(fileno=os.dup(STDIN))
    signal.pthread_sigmask(signal.SIG_SETMASK, [])
    with garbage.paused_collector():
        import_all(MODULES)
    signal.signal(signal.SIGCHLD, lambda *_: reap(os.WNOHANG))

    while request := receive(requests):
        # An import may print, or crash.
        redirect(request.streams[STDERR])
        with garbage.paused_collector():
            import_libraries(request)
            # A collection would copy the shared pages.
            gc.freeze()

        if os.fork() == 0:
            requests.close()
            fork_supervised(request, program)
            return adopt(request)

        # The program learns that an interpreter has ended when all copies of its streams close.
        with open(os.devnull, "r+b") as null:
            redirect(null.fileno())
        for descriptor in (*request.streams, request.link):
            os.close(descriptor)

    reap(flags=0)
    os._exit(0)


def receive(requests: socket.socket) -> Request | None:
    descriptors = array.array("i")
    control_bytes = socket.CMSG_LEN(DESCRIPTORS * descriptors.itemsize)
    length, messages, _, _ = requests.recvmsg(LENGTH_BYTES, control_bytes, socket.MSG_CMSG_CLOEXEC)
    if not length:
        return None

    ((_, _, data),) = messages
    descriptors.frombytes(data)
    *streams, link = descriptors

    # The program writes the length with the descriptors, but the rest may arrive in pieces.
    size = int.from_bytes(length, "little")
    payload = b""
    while len(payload) < size:
        more = requests.recv(size - len(payload))
        if not more:
            return None
        payload += more

    folder, *variables, _ = payload.split(b"\0")
    environment = dict(variable.partition(b"=")[::2] for variable in variables)
    return Request(folder, environment, streams, link)


def reap(flags: int) -> None:
    with contextlib.suppress(ChildProcessError):
        while os.waitpid(-1, flags)[0]:
            pass


def redirect(descriptor: int) -> None:
    os.dup2(descriptor, STDOUT)
    os.dup2(descriptor, STDERR)


def import_libraries(request: Request) -> None:
    imports = request.environment.pop(b"GRISTMILL_IMPORTS", None)
    if not imports:
        return

    plan_path, libraries = json.loads(imports)
    if all(name in sys.modules for name in libraries):
        return

    own_path = sys.path[:]
    # The job may have been stopped, and its plan removed.
    with contextlib.suppress(FileNotFoundError):
        plan.adopt_process_of(plan_path)
        import_all(libraries)
    sys.path[:] = own_path
    plan.inherited_modules.update(sys.modules)


def import_all(names: Iterable[str]) -> None:
    for name in names:
        # Ignore a failed import: the task that needs the module repeats it, and reports the error.
        with contextlib.suppress(Exception):
            importlib.import_module(name)


def fork_supervised(request: Request, program: str) -> None:
    """Forks, and returns in the child. This process becomes its supervisor."""
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)
    os.setpgid(0, 0)
    child = os.fork()
    if child:
        supervise(child, request.link, program)

    os.setpgid(0, 0)
    os.close(request.link)


def supervise(child: int, link: int, program: str) -> NoReturn:
    os.dup2(link, STDIN)
    with open(os.devnull, "r+b") as null:
        redirect(null.fileno())
    os.execve(program, ["gristmill", "__supervise", str(child)], {})


def adopt(request: Request) -> None:
    """Takes the request's streams, folder and environment, and reseeds the global generators."""
    for number, stream in enumerate(request.streams):
        os.dup2(stream, number)
        os.close(stream)

    os.chdir(request.folder)
    os.environb.clear()
    os.environb.update(request.environment)
    for name in generators.loaded():
        generators.shared(name).seed()

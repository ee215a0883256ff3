"""Adapts an interpreter to the sandbox. It runs at every start, so it imports little.

- A crash prints the stack of Python calls.
- A missing module prints the folders of `sys.path` that cannot be read. Python skips them in
  silence.
- `multiprocessing` gets its locks without /dev/shm, which all processes of the machine share. It
  forks by default, as it did before Python 3.14: other processes cannot share these locks.
"""

from __future__ import annotations

import faulthandler
import os
import sys

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

# The modules of `multiprocessing` that create all locks, and that choose how processes start.
LOCKS = "multiprocessing.synchronize"
CONTEXT = "multiprocessing.context"


def install() -> None:
    faulthandler.enable(2, all_threads=False)
    sys.meta_path.insert(0, MultiprocessingFinder())
    previous_hook = sys.excepthook

    def excepthook(kind: type[BaseException], error: BaseException, traceback: Any) -> None:
        sys.stderr.writelines(line + "\n" for line in denied_folders(error))
        previous_hook(kind, error, traceback)

    sys.excepthook = excepthook


def denied_folders(error: BaseException) -> list[str]:
    """For a missing module, a line for each unreadable folder of `sys.path` that has it."""
    if not isinstance(error, ModuleNotFoundError) or not error.name:
        return []

    name = error.name.partition(".")[0]
    lines = []
    for folder in sys.path:
        package = os.path.join(folder, name)
        if os.path.exists(package) or os.path.exists(package + ".py"):
            try:
                os.scandir(folder or ".").close()
            except PermissionError as denied:
                lines.append(f"cannot import {name}: {denied}")
    return lines


class MultiprocessingFinder:
    """Adapts `LOCKS` and `CONTEXT` when they are imported. Semaphores are replaced only if named
    ones are denied.

    `_multiprocessing` itself stays as it is: joblib tries it, and works without processes if it
    fails.
    """

    def find_spec(self, name: str, path: Any, target: Any = None) -> Any:
        if name not in (LOCKS, CONTEXT):
            return None

        from importlib.machinery import PathFinder

        spec: Any = PathFinder.find_spec(name, path)
        if spec:
            execute = spec.loader.exec_module

            def exec_module(module: Any) -> None:
                execute(module)
                if name == LOCKS:
                    replace_semaphores(module)
                else:
                    prefer_fork(module)

            spec.loader.exec_module = exec_module
        return spec


def prefer_fork(module: Any) -> None:
    module._default_context._default_context = module._concrete_contexts["fork"]


def replace_semaphores(module: Any) -> None:
    from types import SimpleNamespace

    value = maxvalue = 1
    unlink = True
    try:
        probe_name = f"/gristmill-{os.urandom(8).hex()}"
        module._multiprocessing.SemLock(module.SEMAPHORE, value, maxvalue, probe_name, unlink)
    except OSError:
        # Python calls sem_close on each semaphore. Only glibc tolerates that for an unnamed one.
        if "CS_GNU_LIBC_VERSION" in os.confstr_names:
            module._multiprocessing = SimpleNamespace(SemLock=UnnamedSemaphore)


class UnnamedSemaphore:
    """A semaphore of sem_init(3) in anonymous memory. Threads and forked processes share it."""

    name = None

    def __init__(self, kind: int, value: int, maxvalue: int, name: str, unlink: bool) -> None:
        import ctypes
        import mmap
        from _multiprocessing import SemLock

        self.memory = mmap.mmap(-1, mmap.PAGESIZE)
        address = ctypes.addressof(ctypes.c_char.from_buffer(self.memory))
        libc = ctypes.CDLL(None)
        is_process_shared = 1
        status = libc.sem_init(ctypes.c_void_p(address), is_process_shared, ctypes.c_uint(value))
        if status != 0:
            raise ValueError(f"invalid value of a semaphore: {value}")
        self.inner = SemLock._rebuild(address, kind, maxvalue, None)

    # Callers keep these bound methods, which must keep the memory alive.
    def acquire(self, *arguments: Any, **named: Any) -> Any:
        return self.inner.acquire(*arguments, **named)

    def release(self) -> None:
        self.inner.release()

    @property
    def handle(self) -> UnnamedSemaphore:
        """It is pickled for a process that is not forked, and so lacks the memory."""
        return self

    def __reduce__(self) -> str:
        raise PermissionError(13, "Permission denied", "/dev/shm")

    def __getattr__(self, name: str) -> Any:
        return getattr(self.inner, name)

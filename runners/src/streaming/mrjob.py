"""Runs a script of mrjob as `python job.py` would, but takes over where the script calls `MRJob.run`.

Arguments: the script, a mode, and the script's own arguments. Given only the script, it imports mrjob, forks for each task,
and takes the other arguments from the task's environment. The modes:
  describe  prints the job's steps and files as JSON
  task      runs a mapper, combiner or reducer, as Hadoop Streaming would
  combine   runs a mapper, and its combiner in the same process

mrjob 0.7 no longer has `--steps`, so this calls the methods with which `MRJob` instructs its runners
(`MRJob._runner_kwargs` in mrjob/job.py).
"""

from __future__ import annotations

import array
import gc
import importlib
import json
import os
import runpy
import shlex
import shutil
import signal
import socket
import stat
import struct
import subprocess
import sys
import urllib
from collections import defaultdict
from itertools import chain, islice
from types import ModuleType
from typing import Any, Callable, Iterable, Iterator, Tuple

Pair = Tuple[Any, Any]

PARTS = ("mapper", "combiner", "reducer")
# Settings that sort whole lines, and choose the part by the key alone.
SORT_VALUES = {
    "mapreduce.partition.keypartitioner.options": "-k1,1",
    **{f"stream.{side}": "keyonlytext" for side in ("map.output", "reduce.input", "reduce.output")},
}
# Protocols that return strings and numbers as they got them.
EXACT = {"StandardJSONProtocol", "SimpleJSONProtocol", "ReprProtocol", "PickleProtocol"}
# The combiner runs after this many pairs of a string and a number, or this many of their keys; both are checked after each
# batch. For other pairs it runs after this many bytes.
PAIRS, KEYS, BATCH = 4_000_000, 500_000, 100_000
BYTES = 16 << 20
# Maximum number of files beside the script that it finds in the current folder while it is described.
SIBLINGS = 10_000
# Modules that mrjob imports but tasks do not need, with the functions that it takes from them. They take most of its start time.
DEFERRED = {
    "distutils": [],
    "distutils.spawn": ["find_executable"],
    "distutils.version": ["LooseVersion"],
    "urllib.request": ["pathname2url", "urlopen"],
    "yaml": [],
}
PR_SET_PDEATHSIG = 1
DRIVER = (
    "it starts its jobs itself, by make_runner; name the file of the job's class instead, "
    "or run it with python and -r hadoop (docs/guides/hadoop.md)"
)


def describe(job: Any, siblings: Siblings) -> dict[str, Any]:
    """The steps of a job, with everything that their tasks need."""
    from mrjob.conf import combine_jobconfs
    from mrjob.util import expand_path

    options, given = job.options, {**job._non_option_kwargs(), **job._job_kwargs()}
    if options.args or options.output_dir:
        sys.exit("name inputs and the output before --, not after it")
    if options.setup:
        sys.exit("--setup is not supported; use --cmdenv, --files or --py-files")
    files = [*given["upload_files"], *given["upload_dirs"], *(options.py_files or ())]
    arguments = []
    for word in given["extra_args"]:
        if isinstance(word, dict):
            name = word["name"] or os.path.basename(word["path"])
            files.append(f"{word['path']}#{name}")
            word = name
        arguments.append(word)
    variables = dict(options.cmdenv or {})
    if options.py_files:
        variables["PYTHONPATH"] = ":".join(map(os.path.basename, options.py_files))
    steps = []
    for number, step in enumerate(job._steps_desc()):
        if step["type"] != "streaming":
            sys.exit(f"step {number + 1} is of type {step['type']}, which needs Hadoop or Spark")
        settings = combine_jobconfs(SORT_VALUES if given["sort_values"] else {}, given["jobconf"], step.get("jobconf"))
        steps.append(
            {
                **commands(job, number, step, arguments),
                "settings": [f"{name}={value}" for name, value in settings.items()],
                "reads_files": bool(step.get("input_manifest")),
            }
        )
    return {
        "steps": steps,
        "partitioner": given["partitioner"] or ("KeyFieldBasedPartitioner" if given["sort_values"] else None),
        "input_format": given["hadoop_input_format"],
        "output_format": given["hadoop_output_format"],
        "variables": [f"{name}={value}" for name, value in variables.items() if value is not None],
        "files": [expand_path(path.rstrip("/")) for path in files] + own_modules(siblings.folder) + siblings.needed(),
        "archives": [expand_path(path) for path in given["upload_archives"]],
    }


def commands(job: Any, number: int, step: dict[str, Any], arguments: list[str]) -> dict[str, Any]:
    """How the mapper, the combiner and the reducer of a step are started."""
    from mrjob.job import MRJob

    combines = (
        step.get("mapper", {}).get("type") == "script"
        and step.get("combiner") == {"type": "script"}
        and all(getattr(type(job), name) is getattr(MRJob, name) for name in ("run_mapper", "run_combiner", "combine_pairs"))
    )
    started: dict[str, Any] = {}
    for part in PARTS:
        if part not in step or (combines and part == "combiner"):
            continue
        if step[part]["type"] == "command":
            command = step[part]["command"]
            started[part] = {"command": shlex.split(command) if isinstance(command, str) else command}
        else:
            mode = "combine" if combines and part == "mapper" else "task"
            started[part] = {"script": [mode, f"--{part}", f"--step-num={number}", *arguments]}
    return started


def own_modules(folder: str) -> list[str]:
    """The modules and packages beside the script that it has imported."""
    found = set()
    for name, module in list(sys.modules.items()):
        path = getattr(module, "__file__", None) or ""
        first = os.path.relpath(path, folder).split(os.sep)[0] if path.startswith(folder + os.sep) else ""
        # A virtual environment may be in the same folder.
        if first.split(".")[0] == name.split(".")[0]:
            found.add(os.path.join(folder, first))
    return sorted(found)


def run_task(job: Any, combines: bool) -> None:
    number = job.options.step_num
    part = next(part for part in PARTS if getattr(job.options, f"run_{part}"))
    step = job._steps_desc()[number]
    speed_up_json()
    # Tasks make many small objects without cycles, so collect garbage rarely.
    gc.freeze()
    gc.set_threshold(100_000, 20, 100)
    if "pre_filter" in step[part]:
        # Its exit code does not count, as in a pipeline of the shell.
        filtered = subprocess.Popen(step[part]["pre_filter"], shell=True, stdout=subprocess.PIPE).stdout
        assert filtered is not None
        os.dup2(filtered.fileno(), 0)
    if part == "mapper" and step.get("input_manifest"):
        job.options.args = saved_input()
    if combines:
        Combiner(job, number).run()
    else:
        getattr(job, f"run_{part}")(number)


def speed_up_json() -> None:
    """Lets the default protocol call the C functions of `json` directly. Their Python wrappers are slow for short values."""
    from mrjob.protocol import StandardJSONProtocol as Protocol

    loads, dumps = Protocol._loads, Protocol._dumps
    scan, quoted = json.JSONDecoder().scan_once, json.encoder.encode_basestring_ascii  # type: ignore[attr-defined]

    def quick_loads(protocol: Any, data: bytes) -> Any:
        text = data.decode()
        try:
            value, end = scan(text, 0)
        except StopIteration:
            end = -1
        return value if end == len(text) else loads(protocol, data)

    def quick_dumps(protocol: Any, value: Any) -> Any:
        if type(value) is str:
            return quoted(value).encode()
        return b"%d" % value if type(value) is int else dumps(protocol, value)

    Protocol._loads, Protocol._dumps = quick_loads, quick_dumps


def saved_input() -> list[str]:
    """Saves the input in a file, for mapper_raw. Returns its path, and the name of the original."""
    uri = os.environ["mapreduce_map_input_file"]
    stem, extension = os.path.splitext(os.path.basename(uri))
    path = os.path.join(os.environ["TMPDIR"], stem if extension in (".gz", ".bz2", ".xz", ".zst") else stem + extension)
    with open(path, "wb") as file:
        shutil.copyfileobj(sys.stdin.buffer, file)
    return [path, uri]


class Combiner:
    """Runs a mapper and its combiner, without the lines and the sort between them.

    The combiner belongs to a second instance of the job, and gets its pairs as the protocol would return them. Encoding is
    skipped only for pairs that it would not change.
    """

    def __init__(self, mapper: Any, number: int) -> None:
        self.mapper, self.number = mapper, number
        self.job = type(mapper)(["--combiner", *sys.argv[2:]])
        self.step = self.job.steps()[number]
        self.decode, self.encode = self.job.pick_protocols(number, "combiner")

    def run(self) -> None:
        read, encode = self.mapper.pick_protocols(self.number, "mapper")
        pairs: Iterator[Pair] = chain.from_iterable(self.mapped(read))
        protocol = type(getattr(encode, "__self__", None))
        if protocol.__module__ == "mrjob.protocol" and protocol.__name__ in EXACT and not self.mapper.sort_values():
            pairs = self.combine_plain(pairs)
        lines: dict[bytes, list[bytes]] = defaultdict(list)
        size = 0
        for key, value in pairs:
            line = encode(key, value)
            lines[line.partition(b"\t")[0]].append(line)
            size += len(line)
            if size > BYTES:
                self.combine_lines(lines)
                size = 0
        self.combine_lines(lines)

    def mapped(self, read: Callable[[bytes], Pair]) -> Iterator[Iterable[Pair]]:
        """The results of the mapper's calls. `MRJob.map_pairs` would pass each pair through a generator of its own."""
        from mrjob.job import MRJob

        step, lines = self.mapper.steps()[self.number], self.mapper.stdin
        if step["mapper_raw"] or type(self.mapper).map_pairs is not MRJob.map_pairs:
            yield self.mapper.map_pairs((read(line.rstrip(b"\r\n")) for line in lines), step_num=self.number)
            return
        first, mapper, last = (step[name] for name in ("mapper_init", "mapper", "mapper_final"))
        yield first and first() or ()
        for line in lines:
            key, value = read(line.rstrip(b"\r\n"))
            yield mapper(key, value) or ()
        yield last and last() or ()

    def combine_plain(self, pairs: Iterator[Pair]) -> Iterator[Pair]:
        """Combines pairs of a string and a number. Returns the rest, from the first other pair on."""
        groups: dict[str, list[Any]] = defaultdict(list)
        count = 0
        # The outer loop takes the first pair of each batch, and so notices the end.
        for first in pairs:
            for key, value in chain([first], islice(pairs, BATCH)):
                if type(key) is not str or (type(value) is not int and type(value) is not float):
                    self.combine_groups(groups)
                    return chain([(key, value)], pairs)
                groups[key].append(value)
            count += BATCH
            if count >= PAIRS or len(groups) >= KEYS:
                self.combine_groups(groups)
                count = 0
        self.combine_groups(groups)
        return pairs

    def combine_groups(self, groups: dict[str, list[Any]]) -> None:
        if groups:
            self.write(self.combined(groups))
            groups.clear()

    def combined(self, groups: dict[str, list[Any]]) -> Iterator[Pair]:
        first, combine, last = (self.step[name] for name in ("combiner_init", "combiner", "combiner_final"))
        yield from first and first() or ()
        for key in sorted(groups):
            yield from combine(key, iter(groups[key])) or ()
        yield from last and last() or ()

    def combine_lines(self, lines: dict[bytes, list[bytes]]) -> None:
        if lines:
            order: Any = sorted if self.mapper.sort_values() else iter
            pairs = (self.decode(line) for key in sorted(lines) for line in order(lines[key]))
            self.write(self.job.combine_pairs(pairs, step_num=self.number))
            lines.clear()

    def write(self, pairs: Iterator[Pair]) -> None:
        self.job.stdout.writelines(self.encode(key, value) + b"\n" for key, value in pairs)


class Siblings:
    """Links the files beside the script into the current folder, and notes which of them the script opens."""

    def __init__(self, folder: str) -> None:
        self.folder, self.here = folder, os.getcwd()
        self.opened: set[str] = set()
        self.linked = {entry.name for entry in islice(os.scandir(folder), SIBLINGS) if not os.path.lexists(entry.name)}
        for name in self.linked:
            os.symlink(os.path.join(folder, name), name)
        sys.addaudithook(self.audit)

    def audit(self, event: str, arguments: Any) -> None:
        # Imports open files too, and tracebacks their sources.
        if event != "open" or isinstance(arguments[0], int) or os.fsdecode(arguments[0]).endswith((".py", ".pyc")):
            return
        path, flags = os.path.abspath(os.fsdecode(arguments[0])), arguments[2]
        writes = flags & (os.O_WRONLY | os.O_RDWR)
        start = self.here if path.startswith(self.here + os.sep) else self.folder
        name, _, below = os.path.relpath(path, start).partition(os.sep)
        if name not in self.linked:
            return
        if writes and start == self.here and not below:
            # The sandbox protects the original. Each task writes its own file too.
            self.linked.remove(name)
            os.unlink(path)
            if not flags & os.O_TRUNC:
                shutil.copyfile(os.path.join(self.folder, name), path)
        # A virtual environment may be in the same folder.
        elif not writes and os.path.exists(path) and not (below and is_installed(path)):
            self.opened.add(name)

    def needed(self) -> list[str]:
        """The files and folders that the script has read. Tasks load it again, and so need them."""
        return [os.path.join(self.folder, name) for name in sorted(self.opened & self.linked)]


def is_installed(path: str) -> bool:
    return "site-packages" in path or os.path.join("lib", "python") in path


def import_mrjob() -> Any:
    """The class MRJob. While it is imported, stand-ins take the place of the modules in `DEFERRED`."""

    def stand_in(name: str) -> ModuleType:
        def real(attribute: str) -> Any:
            if attribute.startswith("__"):
                raise AttributeError(attribute)
            return getattr(importlib.import_module(name), attribute)

        def deferred(function: str) -> Callable[..., Any]:
            return lambda *arguments, **named: real(function)(*arguments, **named)

        module = ModuleType(name)
        vars(module).update({function: deferred(function) for function in DEFERRED[name]}, __getattr__=real)
        return module

    def of_urllib(name: str) -> Any:
        # Scripts may rely on mrjob's import.
        if name not in ("request", "error"):
            raise AttributeError(f"module 'urllib' has no attribute '{name}'")
        return importlib.import_module(f"urllib.{name}")

    vars(urllib).update(__getattr__=of_urllib)
    names = [name for name in DEFERRED if name not in sys.modules]
    sys.modules.update({name: stand_in(name) for name in names})
    try:
        from mrjob.job import MRJob
    except ImportError as error:
        sys.exit(f"{sys.executable} cannot import mrjob ({error}); install it there, or name another --python")
    for name in names:
        del sys.modules[name]
    return MRJob


def parent_death_signal() -> Callable[[], object]:
    """A function after which a process is killed if its parent ends. Without ctypes it does nothing."""
    try:
        import ctypes
    except ImportError:
        return lambda: None
    prctl = ctypes.CDLL(None).prctl
    return lambda: prctl(PR_SET_PDEATHSIG, ctypes.c_ulong(signal.SIGKILL))


def serve_forks() -> None:
    """Forks for each request of process/fork_server.rs. Returns in the new process, with its streams and environment."""
    requests = socket.socket(fileno=os.dup(0))
    # The first task's streams must close with its process.
    nothing = os.open(os.devnull, os.O_RDWR)
    for number in range(3):
        os.dup2(nothing, number)
    os.close(nothing)
    end_with_parent = parent_death_signal()
    # A collection would copy the shared pages.
    gc.freeze()
    while True:
        streams = array.array("i")
        length, control, _, _ = requests.recvmsg(4, socket.CMSG_LEN(3 * streams.itemsize), socket.MSG_WAITALL)
        if not length:
            os._exit(0)
        streams.frombytes(control[0][2])
        environment = requests.recv(int.from_bytes(length, "little"), socket.MSG_WAITALL)
        pid = os.fork()
        for number, stream in enumerate(streams):
            if not pid:
                os.dup2(stream, number)
            os.close(stream)
        if not pid:
            break
        _, status = os.waitpid(pid, 0)
        requests.sendall(struct.pack("<i", os.WEXITSTATUS(status) if os.WIFEXITED(status) else -os.WTERMSIG(status)))
    requests.close()
    end_with_parent()
    os.environb.clear()
    os.environb.update(variable.partition(b"=")[::2] for variable in environment.split(b"\0")[:-1])


def main(copy: str, *words: str) -> None:
    # In the mode `describe`, the script runs where the user saved it, so that it finds the modules beside it.
    script = os.environ.pop("GRISTMILL_SCRIPT", copy)
    folder, shipped = os.path.dirname(script), os.path.dirname(copy)
    sys.path[:1] = [folder, shipped, os.path.join(shipped, ".wheels")]
    base = import_mrjob()
    # A task that is repeated by hand reads a file.
    if not words and stat.S_ISSOCK(os.fstat(0).st_mode):
        serve_forks()
    mode, *arguments = words or json.loads(os.environ.pop("GRISTMILL_ARGUMENTS"))
    sys.argv = [script, *arguments]
    # The script may print while it is described.
    out = os.dup(1)
    if mode == "describe":
        os.dup2(2, 1)
        siblings = Siblings(folder)
        base.make_runner = lambda _: sys.exit(DRIVER)

    def execute(job: Any) -> None:
        if mode == "describe":
            with open(out, "w") as file:
                json.dump(describe(job, siblings), file)
        else:
            run_task(job, mode == "combine")
        sys.exit()

    base.execute = execute
    try:
        runpy.run_path(script, run_name="__main__")
    except (IndexError, SystemExit) as error:
        # A driver may fail before it starts a job, because it gets no inputs as arguments.
        if mode == "describe" and getattr(error, "code", 2) in (1, 2):
            with open(script, "rb") as file:
                if b"make_runner(" in file.read():
                    sys.exit(DRIVER)
        raise
    sys.exit("it does not start a job; end it with: if __name__ == '__main__': YourJob.run()")


if __name__ == "__main__":
    main(*sys.argv[1:])

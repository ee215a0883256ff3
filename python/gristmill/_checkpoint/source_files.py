"""Dependencies of code beyond the objects that it references: source files, installed packages and
the environment.
"""

from __future__ import annotations

import ast
import functools
import hashlib
import os
import re
import sys
import warnings
from typing import Callable, Container, Iterable, Iterator, NamedTuple

from gristmill._script.modules import STANDARD, is_user_file

# Maximum source files examined in the folders of `sys.path`.
MAX_FILES = 10_000
# The endings of the files of modules.
CODE = (".py", ".pyc", ".so")
# Bytes of a file that are hashed at a time.
BLOCK_SIZE = 1 << 20
# Environment variables of terminals, logins, schedulers, pods and CI. They differ between runs, so
# they are dependencies only if the code mentions them. Variables that assign a job its share of the
# work, such as SLURM_ARRAY_TASK_ID, do not match, and so are always dependencies.
SESSION = re.compile(
    r"_|(OLD)?PWD|SHLVL|COLUMNS|LINES|DISPLAY|STY|WINDOW(ID)?"
    r"|INVOCATION_ID|JOURNAL_STREAM|GPG_TTY|SYSTEMD_EXEC_PID"
    r"|(SSH|TMUX|TERM_SESSION|XDG_SESSION|DBUS|VSCODE|JPY|ITERM|KITTY|GNOME_TERMINAL|WT)(_.*)?"
    r"|HOSTNAME|HOST"
    r"|(SLURMD?|SRUN|SBATCH|PBS|LSB|SGE)_(?!ARRAY_TASK_ID|ARRAY_?I|JOBINDEX|TASK_ID|PROCID|NTASKS)"
    r".*"
    r"|(KUBERNETES|POD|GITHUB|RUNNER|CI)_(?!NODE_).*"
    r"|.*_SERVICE_(HOST|PORT.*)|.*_PORT_\d+_(TCP|UDP).*|GRISTMILL_PROGRAM"
)
# Matches this package's own folders among the installed packages.
GRISTMILL_ENTRY = re.compile(r"gristmill(-[^-]*\.dist-info)?")
WORD = re.compile(r"[^\W\d]\w*")


def digest(data: bytes) -> str:
    return hashlib.blake2b(data, digest_size=16).hexdigest()


def digest_of_file(path: str) -> str:
    hash_ = hashlib.blake2b(digest_size=16)
    with open(path, "rb") as file:
        while block := file.read(BLOCK_SIZE):
            hash_.update(block)
    return hash_.hexdigest()


class Source(NamedTuple):
    """A summary of a Python file that ignores comments and formatting."""

    digest: str
    # The names of its variables and attributes, the words in its strings, and the modules that it
    # imports.
    names: frozenset[str] = frozenset()
    words: frozenset[str] = frozenset()
    imports: frozenset[str] = frozenset()
    has_classes: bool = False


def source_of(path: str) -> Source:
    try:
        if not path.endswith(".py"):
            return Source(digest_of_file(path))
        with open(path, "rb") as file:
            return parsed(file.read())
    except OSError as error:
        return Source(type(error).__name__)


@functools.lru_cache(maxsize=MAX_FILES)
def parsed(text: bytes) -> Source:
    try:
        with warnings.catch_warnings():
            warnings.simplefilter("ignore")
            tree = ast.parse(text)
        dumped = ast.dump(tree)
    except (SyntaxError, ValueError, RecursionError):
        # Treat a file that cannot be parsed as one that may run any code.
        return Source(digest(text), names=frozenset({"exec"}))

    nodes = list(ast.walk(tree))
    names = set()
    imports: set[str] = set()
    for node in nodes:
        if isinstance(node, ast.Name):
            names.add(node.id)
        elif isinstance(node, ast.Attribute):
            names.add(node.attr)
        elif isinstance(node, ast.Import):
            imports.update(alias.name for alias in node.names)
        elif isinstance(node, ast.ImportFrom):
            is_absolute = not node.level
            if is_absolute and node.module:
                imports.add(node.module)

    strings = " ".join(strings_in(nodes))
    return Source(
        digest=digest(dumped.encode("utf-8", "backslashreplace")),
        names=frozenset(names),
        words=frozenset(WORD.findall(strings)),
        imports=frozenset(imports),
        has_classes=any(isinstance(node, ast.ClassDef) for node in nodes),
    )


def strings_in(nodes: Iterable[ast.AST]) -> Iterator[str]:
    return (
        node.value
        for node in nodes
        if isinstance(node, ast.Constant) and isinstance(node.value, str)
    )


def is_generated(folder: str) -> bool:
    """Whether a folder is generated, such as a virtual environment or a build cache, and so holds
    no user sources.
    """
    if folder.endswith("__pycache__"):
        return True
    marks = ("pyvenv.cfg", "CACHEDIR.TAG")
    return any(os.path.exists(os.path.join(folder, mark)) for mark in marks)


def files_below(
    path: str,
    is_left_out: Callable[[str], bool] = lambda folder: folder.endswith("__pycache__"),
    max_files: int = sys.maxsize,
) -> list[str]:
    """The search ends once it has found more than `max_files`."""
    files = [] if os.path.isdir(path) else [path]
    for folder, subfolders, names in os.walk(path, followlinks=True):
        subfolders[:] = [name for name in subfolders if not is_left_out(os.path.join(folder, name))]
        files += [os.path.join(folder, name) for name in names]
        if len(files) > max_files:
            break
    return sorted(files)


def entries_of(folder: str) -> list[os.DirEntry[str]]:
    try:
        return sorted(os.scandir(folder), key=lambda entry: entry.name)
    except OSError:
        return []


def importable(words: Container[str]) -> Iterator[tuple[str, str]]:
    """Yields the name and path of each user file that a dynamic import could load.

    A folder without `__init__.py` may be a namespace package or hold data. It is searched if it was
    imported or is named in `words`.
    """
    # Packages installed with `pip install -e` are found by import hooks, and may not be on
    # `sys.path`. Get their folders from the hooks.
    roots = [os.path.abspath(path) for path in sys.path]
    for name, module in list(sys.modules.items()):
        if name.startswith("__editable__"):
            roots += getattr(module, "MAPPING", {}).values()

    for root in roots:
        if os.path.isfile(root) and is_user_file(root):
            yield os.path.basename(root), root

        folders = [root] if is_user_file(root + os.sep) else []
        while folders:
            folder = folders.pop()
            for entry in entries_of(folder):
                if entry.name.endswith(CODE):
                    yield os.path.relpath(entry.path, root), entry.path
                elif is_searched(entry, words, is_top_level=folder == root):
                    folders.append(entry.path)


def is_searched(entry: os.DirEntry[str], words: Container[str], is_top_level: bool) -> bool:
    """Whether `importable` descends into an entry."""
    if not entry.name.isidentifier() or is_generated(entry.path):
        return False
    if not is_user_file(entry.path + os.sep):
        return False
    if not is_top_level:
        return True

    is_named = entry.name in words or entry.name in sys.modules
    return is_named or os.path.exists(os.path.join(entry.path, "__init__.py"))


def installed(shipped: str | None) -> str:
    """Hashes the sizes and modification times of all installed modules, except ours and those below
    the `shipped` folder.
    """
    folders = []
    distinct_roots = dict.fromkeys(os.path.abspath(path) for path in sys.path)
    for root in distinct_roots:
        if is_user_file(root + os.sep) or "/.harness" in root:
            continue
        is_standard = (root + os.sep).startswith(STANDARD) and not root.endswith("-packages")
        if is_standard:
            continue
        if shipped and root.startswith(shipped):
            continue
        folders.append(root)

    files = []
    while folders:
        folder = folders.pop()
        for entry in entries_of(folder):
            if entry.is_dir(follow_symlinks=False):
                is_ours = GRISTMILL_ENTRY.fullmatch(entry.name)
                if not is_ours and entry.name not in ("__pycache__", "tests"):
                    folders.append(entry.path)
            elif entry.name.endswith((".py", ".so", ".pth", ".egg", "RECORD")):
                status = entry.stat(follow_symlinks=False)
                files.append((entry.path, status.st_size, status.st_mtime_ns))
    return digest(ascii(files).encode())


def variables(words: Container[str]) -> dict[str, str]:
    return {
        name: value
        for name, value in os.environ.items()
        if name in words or not SESSION.fullmatch(name)
    }

"""Records in the files of a dataset (`engine/src/format/records.rs`): lists, cached Datasets, and results."""

from __future__ import annotations

import contextlib
import marshal
import os
import shutil
import weakref
from typing import Any, Iterator, Mapping, Sequence

from gristmill._client.errors import InputNotFoundError
from gristmill._client.session import shared
from gristmill._worker import classes
from gristmill._worker.output import converted
from gristmill._worker.values import Wrong, marshalled, unpickled

Report = Mapping[str, Any]
END, ESCAPE = b"\xf5", b"\xf6"
# Records that are encoded at a time, and bytes that are decoded at a time.
BATCH, BLOCK = 1000, 1 << 20
# An item for each fork of this process and of its ancestors.
FORKS: list[None] = []
os.register_at_fork(before=lambda: FORKS.append(None))


@contextlib.contextmanager
def meeting_classes() -> Iterator[dict[str, type]]:
    """Collects the classes that are pickled meanwhile, and that other interpreters cannot import."""
    before = classes.met
    met = classes.met = {}
    try:
        yield met
    finally:
        classes.met = before


class Stored:
    """Pairs in a folder of this machine, of clusters, or both. The folders are removed with this object."""

    def __init__(self, needed: dict[str, type], reports: dict[int, Report] | None = None) -> None:
        self.classes = needed
        # See `Action.reports`.
        self.reports = reports or {}
        # Whether all records are known to consist of Python's plain types.
        self.is_plain = False
        # The folder in each store; that of this machine has the key None.
        self.folders: dict[Any, str] = {}
        # The size of each part, by its name.
        self.sizes: dict[str, int] = {}
        weakref.finalize(self, remove, self.folders, len(FORKS)).atexit = False

    def add(self, store: Any, folder: str) -> None:
        """Takes the folder that the pairs were written to."""
        self.folders[store], self.sizes = folder, sizes_in(store, folder)

    def on(self, store: Any) -> str:
        """The folder in a store, or on this machine for None. The pairs are copied there if they are elsewhere."""
        if store not in self.folders:
            if store:
                self.folders[store] = store.put(self.on(None))
                return self.folders[store]
            source, folder = next(iter(self.folders.items()))
            self.folders[None] = source.get(folder, shared().path("result"))
        if sizes_in(store, self.folders[store]) != self.sizes:
            raise InputNotFoundError(
                f"files of a cached Dataset are gone from {self.folders[store]}: they were removed, or the program gristmill was killed"
            )
        return self.folders[store]

    def blocks(self) -> Iterator[list[Any]]:
        """Lists in which keys and values alternate."""
        folder = self.on(None)
        for name in sorted(self.sizes):
            with open(os.path.join(folder, name), "rb") as file:
                cut = bytearray()
                while block := file.read(BLOCK):
                    whole, end, rest = block.rpartition(END)
                    if end:
                        yield decoded(bytes(cut) + whole + end)
                        cut.clear()
                    cut += rest

    def values(self) -> Iterator[Any]:
        for items in self.blocks():
            yield from unpickled(items[1::2])


def sizes_in(store: Any, folder: str) -> dict[str, int]:
    if store:
        sizes = store.sizes(folder)
    else:
        sizes = {entry.name: entry.stat().st_size for entry in os.scandir(folder)} if os.path.isdir(folder) else {}
    return {name: size for name, size in sizes.items() if name.startswith("part-")}


def remove(folders: dict[Any, str], forks: int) -> None:
    """After a fork, the other process may still need the folders. They then go with the session."""
    for store, folder in folders.items() if len(FORKS) == forks else ():
        if store:
            store.garbage.append(folder)
        else:
            shutil.rmtree(folder, ignore_errors=True)


def decoded(records: bytes) -> Any:
    items = records.replace(END, b"").replace(ESCAPE + b"\0", END).replace(ESCAPE + b"\1", ESCAPE)
    return marshal.loads(b"[" + (2 * records.count(END)).to_bytes(4, "little") + items)


def encoded(values: list[Any], stored: Stored) -> bytes:
    """Records with the key None."""
    if bytes in map(type, values) or not marshalled(values):
        stored.is_plain = False
        values = converted([item for value in values for item in (None, value)])[1::2]
    dumped = (marshal.dumps(value, 2).replace(ESCAPE, ESCAPE + b"\1").replace(END, ESCAPE + b"\0") for value in values)
    return b"N" + (END + b"N").join(dumped) + END


def of_values(values: Sequence[Any], parts: int) -> Stored:
    """Stores values in this many parts, or in one for each value."""
    parts = max(1, min(parts, len(values)))
    with meeting_classes() as met:
        stored = Stored(met)
        folder = stored.folders[None] = shared().path("list")
        stored.is_plain = True
        os.mkdir(folder)
        for part in range(parts):
            start, end = len(values) * part // parts, len(values) * (part + 1) // parts
            with open(os.path.join(folder, f"part-{part:05}"), "wb") as file:
                try:
                    file.writelines(encoded(list(values[at : min(at + BATCH, end)]), stored) for at in range(start, end, BATCH))
                except Wrong as error:
                    raise TypeError(str(error)) from error.__cause__
    stored.add(None, folder)
    return stored

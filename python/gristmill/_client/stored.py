"""Records in the files of a dataset (`engine/src/format/records.rs`): lists, cached Datasets, and results."""

from __future__ import annotations

import contextlib
import marshal
import os
import shutil
import weakref
from typing import Any, Iterator, Sequence

from gristmill._client.errors import JobError
from gristmill._client.session import shared
from gristmill._worker import classes
from gristmill._worker.output import converted
from gristmill._worker.values import Wrong, marshalled, unpickled

END, ESCAPE = b"\xf5", b"\xf6"
# Records that are encoded at a time, and bytes that are decoded at a time.
BATCH, BLOCK = 1000, 1 << 20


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

    def __init__(self, needed: dict[str, type]) -> None:
        self.classes = needed
        # The folder in each store; that of this machine has the key None.
        self.folders: dict[Any, str] = {}
        weakref.finalize(self, remove, self.folders, os.getpid()).atexit = False

    def on(self, store: Any) -> str:
        """The folder in a store, or on this machine for None. The pairs are copied there if they are elsewhere."""
        if store not in self.folders:
            if store:
                self.folders[store] = store.put(self.on(None))
            else:
                source, folder = next(iter(self.folders.items()))
                self.folders[None] = source.get(folder, shared().path("result"))
        if not store and not os.path.isdir(self.folders[None]):
            raise JobError("the files of a cached Dataset are gone: the program gristmill was killed, or they were removed")
        return self.folders[store]

    def blocks(self) -> Iterator[list[Any]]:
        """Lists in which keys and values alternate."""
        folder = self.on(None)
        for name in sorted(name for name in os.listdir(folder) if name.startswith("part-")):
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


def remove(folders: dict[Any, str], owner: int) -> None:
    for store, folder in folders.items() if os.getpid() == owner else ():
        if store:
            store.garbage.append(folder)
        else:
            shutil.rmtree(folder, ignore_errors=True)


def decoded(records: bytes) -> Any:
    items = records.replace(END, b"").replace(ESCAPE + b"\0", END).replace(ESCAPE + b"\1", ESCAPE)
    return marshal.loads(b"[" + (2 * records.count(END)).to_bytes(4, "little") + items)


def encoded(values: list[Any]) -> bytes:
    """Records with the key None."""
    if bytes in map(type, values) or not marshalled(values):
        values = converted([item for value in values for item in (None, value)])[1::2]
    dumped = (marshal.dumps(value, 2).replace(ESCAPE, ESCAPE + b"\1").replace(END, ESCAPE + b"\0") for value in values)
    return b"N" + (END + b"N").join(dumped) + END


def of_values(values: Sequence[Any], parts: int) -> Stored:
    """Stores values in this many parts, or in one for each value."""
    parts = max(1, min(parts, len(values)))
    with meeting_classes() as met:
        stored = Stored(met)
        folder = stored.folders[None] = shared().path("list")
        os.mkdir(folder)
        for part in range(parts):
            start, end = len(values) * part // parts, len(values) * (part + 1) // parts
            with open(os.path.join(folder, f"part-{part:05}"), "wb") as file:
                try:
                    file.writelines(encoded(list(values[at : min(at + BATCH, end)])) for at in range(start, end, BATCH))
                except Wrong as error:
                    raise TypeError(str(error)) from error.__cause__
    return stored

"""One turn of a user: user.py USER KIND SEED. It exits with 0 if all is as it should be.

It works with the package and the table of operations of either release.
"""

from __future__ import annotations

import itertools
import os
import random
import subprocess
import sys
import time
from typing import Any

import gristmill as gm
from operations import KEEPS, SETS, TRANSFORMATIONS, shown

USER, KIND, SEED = sys.argv[1:]
PROGRAM = os.environ["GRISTMILL_PROGRAM"]
chance = random.Random(SEED)


def pairs() -> list[tuple[int, int]]:
    size = chance.choice([10, 500, 5000])
    return [(chance.randrange(size), chance.randrange(101)) for _ in range(size)]


class Slow:
    def __call__(self, pair: Any) -> Any:
        time.sleep(0.001)
        return pair


def dataset() -> None:
    """Compares a random Dataset with plain Python."""
    wanted, other, is_ordered = pairs(), pairs()[:100], True
    data, second = gm.from_list(wanted, parts=chance.randint(1, 6)), gm.from_list(other)
    for name in chance.choices(list(TRANSFORMATIONS), k=chance.randint(1, 4)):
        operation = TRANSFORMATIONS[name]
        if operation.needs_order and not is_ordered:
            data, wanted, is_ordered = data.sort_by(shown), sorted(wanted, key=shown), True
        data, wanted = operation.on_dataset(data, second), operation.on_list(wanted, other)
        is_ordered = operation.order == SETS or (is_ordered and operation.order == KEEPS)
        if chance.random() < 0.2:
            data = data.map(Slow, **chance.choice([{}, {"concurrency": 8}]))
        print(name, len(wanted))
    if chance.random() < 0.3:
        got = list(data.map(shown).write_text(f"{USER}/out/{chance.randrange(3)}", overwrite=True).output)
    else:
        got = list(map(shown, data.collect()))
    assert got == list(map(shown, wanted)) if is_ordered else sorted(got) == sorted(map(shown, wanted)), "the result is wrong"


def secret() -> None:
    """Lets a secret slip into all that a job reports."""

    def careless(n: int) -> int:
        key = os.environ["SERVICE_KEY"]
        print(f"uses {key}")
        gm.counter("calls", key)
        if n == 3:
            raise ValueError(f"{key} was refused")
        return len(key)

    gm.connect(python="python3", secrets="SERVICE_KEY", checkpoint=f"{USER}/kept")
    assert gm.from_list(range(5)).map(careless, on_error="skip", version=SEED).collect() == [64] * 4
    subprocess.run([PROGRAM, "data", "rm", "--recursive", f"{USER}/kept"], check=True)


def fill(what: str) -> None:
    held = []
    for n in itertools.count():
        if what == "memory":
            held.append(os.urandom(1 << 10) * (16 << 10))
        else:
            with open(f"file-{n}", "wb") as file:
                file.write(bytes(16 << 20))


def excess() -> None:
    """Asks for more than there is. Only its own job or upload may fail."""
    what = chance.choice(["disk", "memory", "uploads"])
    print(what)
    if what == "uploads":
        with open("large", "wb") as file:
            file.truncate(chance.choice([100, 300]) << 20)
        uploads = [subprocess.Popen([PROGRAM, "data", "put", "--overwrite", "large", f"{USER}/large/{n}"]) for n in range(3)]
        if 0 in [upload.wait() for upload in uploads]:
            subprocess.run([PROGRAM, "data", "rm", "--recursive", f"{USER}/large"], check=True)
        return
    try:
        gm.from_list([what] * 4, parts=4).map(fill).count()
    except (gm.JobError, OSError, MemoryError) as error:
        print(repr(error))


gm.connect(python="python3")
{"dataset": dataset, "secret": secret, "excess": excess}[KIND]()

"""Small notes in a checkpoint that say who has used a function's identity so far.

An identity cannot gain a part without losing the calls that were saved under it. So whoever comes
first keeps the plain identity, and a note tells later ones that they need a suffix.
"""

from __future__ import annotations

import contextlib
import fcntl
import json
import os
import tempfile
from typing import Dict, Iterator, List

from gristmill._client.checkpoints import Checkpoint, create_private
from gristmill._client.cluster import Cluster

# The notes of one identity.
Claims = List[Dict[str, str]]
FOLDER = "_claims"
FILE = "claims.json"
# How the names of the marks of `is_first` begin.
MARK = "first-"


@contextlib.contextmanager
def editing(checkpoint: Checkpoint, identity: str) -> Iterator[Claims]:
    """Yields the claims to an identity, and saves any change of that list."""
    folder = os.path.join(checkpoint.folder, FOLDER, identity)
    if checkpoint.cluster:
        with copied_from(checkpoint.cluster, folder) as path, editing_file(path) as claims:
            yield claims
    else:
        with locked(folder), editing_file(os.path.join(folder, FILE)) as claims:
            yield claims


@contextlib.contextmanager
def locked(folder: str) -> Iterator[None]:
    with contextlib.ExitStack() as cleanups:
        # The file system may have no locks. If it cannot be written, the job reports that.
        with contextlib.suppress(OSError):
            create_private(folder)
            lock = cleanups.enter_context(open(os.path.join(folder, "lock"), "ab"))
            fcntl.flock(lock, fcntl.LOCK_EX)
        yield


@contextlib.contextmanager
def copied_from(cluster: Cluster, folder: str) -> Iterator[str]:
    with tempfile.TemporaryDirectory() as local:
        path = os.path.join(local, FILE)
        if FILE in cluster.sizes(folder):
            cluster.get(folder, [FILE], local)

        before = claims_in(path)
        yield path
        if claims_in(path) != before:
            cluster.ask({"put": [folder, [path]]})


@contextlib.contextmanager
def editing_file(path: str) -> Iterator[Claims]:
    before = claims_in(path)
    claims = list(before)
    yield claims
    if claims == before or not os.access(os.path.dirname(path), os.W_OK):
        return

    with open(f"{path}.new", "w") as file:
        json.dump(claims, file)
        file.flush()
        os.fsync(file.fileno())
    os.replace(file.name, path)


def claims_in(path: str) -> Claims:
    try:
        with open(path, "rb") as file:
            return [dict(claim) for claim in json.load(file)]
    except (FileNotFoundError, NotADirectoryError):
        return []
    except (ValueError, TypeError):
        raise ValueError(
            f"a file {FILE} in the checkpoint's folder {FOLDER} is damaged: {path}; delete it, "
            "after which the calls of its function may be repeated"
        ) from None


def is_first(checkpoint: Checkpoint, identity: str, name: str) -> bool:
    """Whether no other name has asked this for an identity.

    A store has no locks. But each leaves a mark before it looks, so at most one sees no other.
    """
    folder = os.path.join(checkpoint.folder, FOLDER, identity)
    if checkpoint.cluster:
        with tempfile.TemporaryDirectory() as local:
            path = os.path.join(local, MARK + name)
            open(path, "wb").close()
            checkpoint.cluster.ask({"put": [folder, [path]]})
        names = list(checkpoint.cluster.sizes(folder))
    else:
        names = []
        with contextlib.suppress(OSError):
            open(os.path.join(folder, MARK + name), "wb").close()
            names = os.listdir(folder)
    return all(other == MARK + name for other in names if other.startswith(MARK))


def suffix_for_docstrings(checkpoint: Checkpoint, identity: str, docstrings: str) -> str:
    """`docstrings` is a digest of those that an identity leaves out."""
    with editing(checkpoint, identity) as claims:
        if not claims:
            claims.append({"docstrings": docstrings})
        return "" if claims[0].get("docstrings") == docstrings else docstrings

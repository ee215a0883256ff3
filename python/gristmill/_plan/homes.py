"""Tells apart the functions of different files that have one name and one `version`.

A function stays the same while it is edited in its file, which is its home. A file that defines it
in the same way joins that *line*, and shares its calls. Any other file begins a new line.
"""

from __future__ import annotations

import os
import sys
from typing import NamedTuple, Sequence

from gristmill._checkpoint import source_files
from gristmill._client.checkpoints import Checkpoint
from gristmill._plan import claims

# The variables in which a script, a notebook of Jupyter, and one of VS Code have their paths.
PATH_VARIABLES = ("__file__", "__session__", "__vsc_ipynb_file__")
# Maximum homes of one identity. The one that has been unchanged for longest is forgotten.
MAX_HOMES = 1000
# The claims that say which files were renamed, for the functions that they have not called since.
RENAMES = "renames"


class Home(NamedTuple):
    """Checkpoints hold these fields."""

    # The file, or "" for an interactive session. `relative` starts at a local checkpoint.
    path: str
    relative: str
    # Digests of the file, and of the function with all that it refers to.
    source: str
    code: str
    # The suffix of its identity, which is empty for the first line.
    line: str = ""
    # The user and the machine. The files of others seem to be gone, but may only be out of sight.
    account: str = ""


def path_of(modules: Sequence[str]) -> str:
    """The home of a function whose named parts are defined in these modules."""
    module = sys.modules.get("__main__" if "__main__" in modules else modules[0])
    for name in PATH_VARIABLES:
        path = getattr(module, "__dict__", {}).get(name)
        if isinstance(path, str) and os.path.isfile(path):
            return os.path.realpath(path)
    return ""


def line_of(checkpoint: Checkpoint, identity: str, path: str, code: str, title: str) -> str:
    """Finds or begins the line of a function. `title` names it and its version in errors."""
    folder = None if checkpoint.cluster else os.path.realpath(checkpoint.folder)
    relative = os.path.relpath(path, folder) if path and folder else ""
    source = source_files.source_of(path).digest if path else ""
    home = Home(path, relative, source, code, account=f"{os.getuid()}@{os.uname().nodename}")

    with claims.editing(checkpoint, identity) as stored:
        homes = [Home(*(claim.get(name, "") for name in Home._fields)) for claim in stored]
        homes = Lines(homes, checkpoint, identity, folder, title).with_home(home)
        if homes[-1]._asdict() not in stored or len(homes) != len(stored):
            stored[:] = [known._asdict() for known in homes[-MAX_HOMES:]]
    return homes[-1].line


class Lines:
    def __init__(
        self,
        homes: list[Home],
        checkpoint: Checkpoint,
        identity: str,
        folder: str | None,
        title: str,
    ) -> None:
        self.homes = homes
        self.checkpoint = checkpoint
        self.identity = identity
        self.folder = folder
        self.title = title

    def location_of(self, home: Home) -> str:
        """A project is usually moved together with its checkpoint."""
        if self.folder and home.relative:
            return os.path.normpath(os.path.join(self.folder, home.relative))
        return home.path

    def is_gone(self, home: Home) -> bool:
        return bool(home.path) and not os.path.exists(self.location_of(home))

    def is_unedited(self, home: Home) -> bool:
        return source_files.source_of(self.location_of(home)).digest == home.source

    def with_home(self, new: Home) -> list[Home]:
        """The homes, with `new` in its line as the last."""
        earlier = self.predecessor_of(new)
        others = [home for home in self.homes if home is not earlier]
        twins = [home for home in others if home.code == new.code]
        if earlier:
            self.check_edit(earlier, new, others)
            line = earlier.line
        elif twins:
            line = twins[-1].line
        else:
            self.check_stranger(new)
            line = source_files.digest(ascii((new.path, new.code)).encode())
            if not others and claims.is_first(self.checkpoint, self.identity, line):
                line = ""
        return [*others, new._replace(line=line)]

    def predecessor_of(self, new: Home) -> Home | None:
        """The same file, as it was in an earlier run. It may have been moved or renamed since."""
        same = [home for home in self.homes if self.location_of(home) == new.path]
        same += [home for home in self.homes if home.path == new.path]
        if same or not new.path:
            return same[0] if same else None

        gone = [home for home in reversed(self.homes) if self.is_gone(home)]
        renamed = self.renamed_among(gone, new) if gone else None
        if renamed:
            return renamed

        if any(home.code == new.code for home in self.homes):
            return None
        name = os.path.basename(new.path)
        own = [home for home in gone if home.account == new.account]
        namesakes = [home for home in own if os.path.basename(home.path) == name]
        return namesakes[0] if len({home.line for home in namesakes}) == 1 else None

    def renamed_among(self, gone: list[Home], new: Home) -> Home | None:
        with claims.editing(self.checkpoint, RENAMES) as renames:
            old_paths = {rename["old"] for rename in renames if rename["new"] == new.path}
            for home in gone:
                if home.path in old_paths:
                    return home
                if home.source == new.source or home.code == new.code:
                    old_paths = {rename["old"] for rename in renames if rename["new"] == home.path}
                    old_paths.add(home.path)
                    others = [rename for rename in renames if rename["old"] not in old_paths]
                    others += [{"old": path, "new": new.path} for path in sorted(old_paths)]
                    renames[:] = others[-MAX_HOMES:]
                    return home
        return None

    def check_edit(self, earlier: Home, new: Home, others: list[Home]) -> None:
        """An edited function must not exchange answers with a file that still has the old one."""
        # The code also differs if only the values of its variables do.
        is_same_script = new.path.endswith(".py") and earlier.source == new.source
        if earlier.code == new.code or is_same_script:
            return

        for home in others:
            if home.line == earlier.line and home.code != new.code and self.is_unedited(home):
                other = self.location_of(home)
                raise ValueError(
                    f"{self.title} shares its saved calls with that of {other}, but differs from "
                    "it now; for answers of its own, give it another version; to keep the calls, "
                    "make the same edit in that file, or delete that file"
                )

    def check_stranger(self, new: Home) -> None:
        for home in self.homes:
            if new.path and self.is_gone(home):
                raise ValueError(
                    f"{self.title} has saved calls from {home.path}, which defined it differently "
                    "and is not here; if this is another function, give it another version; "
                    f"to keep the calls, run this code once as {self.location_of(home)}, and then "
                    "rename it"
                )

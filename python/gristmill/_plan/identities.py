"""Identifies each function with options by what determines its return value for an argument.

The method, the column, the other options, the seeds and the function's place in the job are left
out. A saved call is therefore found whichever job makes it again.
"""

from __future__ import annotations

import functools
from typing import Mapping, NamedTuple

from gristmill._calls.function import Function
from gristmill._calls.saved import name_of
from gristmill._checkpoint import fingerprints, named_files, source_files, versions
from gristmill._checkpoint.calls import CallWalk
from gristmill._checkpoint.records import Producers, RecordCode
from gristmill._client.checkpoints import Checkpoint, digest
from gristmill._client.stored import Stored
from gristmill._operators.base import Operator
from gristmill._operators.declared import Declared
from gristmill._plan import claims, homes
from gristmill._plan.planner import Planner


class CallIdentity(NamedTuple):
    digest: str
    # A short digest of each thing that it depends on, by user-facing name.
    dependencies: dict[str, str]
    # The code that its records may carry.
    record_code: RecordCode
    # Whether another function has had this identity in the checkpoint before.
    has_suffix: bool


class Identities:
    def __init__(
        self,
        planner: Planner,
        main: fingerprints.Main,
        variables: Mapping[str, str],
        checkpoint: Checkpoint,
    ) -> None:
        """`variables` are the environment variables that a cluster gives to the functions."""
        self.planner = planner
        self.main = main
        self.variables = variables
        self.checkpoint = checkpoint

        # The identity of each function with options, by chain and position.
        self.calls: dict[tuple[str, int], CallIdentity] = {}
        # The user's classes and functions that may occur in the job's output records.
        self.results = RecordCode()
        self.trace_records()

    def function_at(self, chain: str, position: int) -> Function:
        function = self.planner.chains[chain][position].function_with_options
        assert function, "only functions with options have identities"
        return function

    def trace_records(self) -> None:
        outputs: dict[str, RecordCode] = {}
        for n, step in enumerate(self.planner.described):
            shuffled = RecordCode()
            for number, source in enumerate(step["sources"]):
                input_ = self.planner.inputs.get(source["name"])
                if isinstance(input_, Stored):
                    record_code = code_in(input_)
                else:
                    record_code = outputs.get(source["name"], RecordCode())
                shuffled = shuffled.union(self.trace_chain(f"{n}/{number}", record_code))

            self.results = self.trace_chain(f"{n}/reduce", shuffled)
            outputs[step["name"]] = self.results

    def trace_chain(self, chain: str, record_code: RecordCode) -> RecordCode:
        for position, operator in enumerate(self.planner.chains[chain]):
            function = operator.function_with_options
            if function:
                self.calls[chain, position] = self.identity_of(function, record_code)
            record_code = record_code.union(code_from(operator))
        return record_code

    def add_to_tasks(self, tasks: dict[str, dict[str, str]]) -> None:
        """Makes a saved task depend on all that its calls depend on. `tasks` is `Saving.tasks`."""
        task_fingerprints = tasks["fingerprints"]
        for (chain, position), identity in self.calls.items():
            function = self.function_at(chain, position)
            parts = task_fingerprints[chain], identity.digest, bool(function.is_stateful)
            task_fingerprints[chain] = digest(*parts)
            tasks["dependencies"].update(dependencies_on_files(function))

    def digests(self, repeats: int) -> dict[tuple[str, int], str]:
        """`repeats` counts the earlier runs of a job that must draw new random numbers."""
        digests = {}
        for (chain, position), identity in self.calls.items():
            if repeats and self.function_at(chain, position).version is None:
                digests[chain, position] = digest(identity.digest, repeats)
            else:
                digests[chain, position] = identity.digest
        return digests

    def identity_of(self, function: Function, record_code: RecordCode) -> CallIdentity:
        if function.version is None:
            walk = self.walk_code(function, record_code)
        else:
            walk = self.walk_version(function)

        files = named_files.digests_of(function.depends_on)
        content = sorted(walk.parts.items()), function.format, function.version, files
        content_digest = source_files.digest(ascii(content).encode())

        suffix = self.suffix_of(function, walk, content_digest)
        if suffix:
            content_digest = source_files.digest(f"{content_digest} {suffix}".encode())

        dependencies = fingerprints.dependencies_of([walk])
        dependencies.update(dependencies_on_files(function))
        return CallIdentity(content_digest, dependencies, record_code, has_suffix=bool(suffix))

    def suffix_of(self, function: Function, walk: fingerprints.Walk, identity: str) -> str:
        """What tells the function from others that have had this identity in the checkpoint."""
        if not isinstance(walk, versions.VersionWalk):
            docstrings = walk.docstrings_read()
            if not docstrings:
                return ""
            texts = sorted((name, sorted(map(str, found))) for name, found in docstrings.items())
            return claims.suffix_for_docstrings(self.checkpoint, identity, digest(texts))

        if not walk.homes:
            return ""

        code_walk = CallWalk(self.main)
        code_walk.depend("the function", callable_of(function))
        code_walk.run()
        code = digest(sorted(code_walk.parts.items()), sorted(code_walk.docstrings.items()))
        title = f"{name_of(function.call)} of version {function.version!r}"
        return homes.line_of(self.checkpoint, identity, homes.path_of(walk.homes), code, title)

    def walk_version(self, function: Function) -> fingerprints.Walk:
        walk = versions.VersionWalk(self.main)
        walk.depend("the function", callable_of(function))
        walk.run()
        walk.add_loop_variables(callable_of(function))
        walk.run()
        return walk

    def walk_code(self, function: Function, record_code: RecordCode) -> fingerprints.Walk:
        walk = CallWalk(self.main)
        walk.depend("the function", callable_of(function))
        walk.run()
        walk.add_record_code(record_code)

        # Whether two variables are one object matters too.
        walk.depend("the objects that variables share", tuple(walk.order or ()))
        for name, value in fingerprints.surroundings().items():
            if name != "the level of logging":
                walk.depend(name, value)
        walk.run()

        if walk.is_opaque or walk.reflects:
            for name, text in self.variables.items():
                walk.depend(f"the variable {name} of the job", text)
            walk.widen(self.script_variables)
        return walk

    @functools.cached_property
    def script_variables(self) -> dict[str, object]:
        """The script's globals that are sent to the job's interpreters."""
        if self.main.namespace is not None:
            return self.main.namespace
        functions = [capture.function for capture in self.planner.functions]
        return versions.ScriptVariables(functions).values


def callable_of(function: Function) -> object:
    args, kwargs = function.arguments or ((), {})
    return function.call, args, sorted(kwargs.items())


def dependencies_on_files(function: Function) -> dict[str, str]:
    return {
        f"the file {path}": named_files.digest_of(path)[: fingerprints.STORED_DIGITS]
        for path in function.depends_on
    }


def code_in(stored: Stored) -> RecordCode:
    """The code that a list or a cached Dataset may carry."""
    if stored.record_code is not None:
        return stored.record_code

    # A job without a checkpoint has not traced its records.
    is_untraced = not stored.origin and not stored.is_plain
    definitions = frozenset([*stored.classes.values(), *stored.classes.imported])
    return RecordCode(definitions, is_open=is_untraced)


def code_from(operator: Operator) -> RecordCode:
    """The code that an operator may add to its records."""
    # It only checks its records against the user's models.
    if isinstance(operator, Declared):
        return RecordCode()

    producers = Producers()
    for argument in operator.arguments:
        call = argument
        is_built = False
        if isinstance(argument, Function):
            call = argument.call
            is_built = argument.arguments is not None
            producers.add_root(argument.arguments, False)

        # Any other class is called for each record, and so makes the records.
        is_step = is_built or (callable(call) and not isinstance(call, type))
        producers.add_root(call, is_step)
    return producers.record_code()

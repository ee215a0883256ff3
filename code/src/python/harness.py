"""Runs the functions of a job. Reads tasks and their input from one stream, and writes their output to another.

A frame consists of the length of its content (32 bits, little-endian), a letter for its kind, and the content.
In:  T task (JSON), L lines, R records (each after its length; for CSV, the first is the separator with the header, and others
     are blocks of rows), M pairs of an earlier step, G groups (a list of keys with lists of values), H groups whose values
     come in pieces (a list, or bytes that are a pickled list), B V E a group in several frames, F the end of a task. In a
     join, a group has a tuple with such a list for each source.
Out: I functions of the file (JSON), P pairs (the part in 32 bits, then a dict from keys to values), Q the same with pickled
     values, W pairs for a later step, O lines of the output, B a bad record (its offset in 64 bits, the length of the reason in
     32 bits, the reason, the record), A a frame of input was processed, K heartbeat, D a task is complete (JSON), X the job's
     code failed (JSON).
M and W are a list in which keys and values alternate; a value of type bytes is a pickled list of the real value.
Other structured content has the format of the module marshal, version 2.
"""

import ast
import builtins
import codecs
import csv
import gc
import inspect
import io
import json
import marshal
import operator
import os
import pickle
import re
import resource
import struct
import sys
import threading
import time
import traceback
import types
import warnings
from collections import defaultdict
from collections.abc import Sequence
from itertools import chain, repeat

import gristmill_steps

HEAD = struct.Struct("<IB")
HASH = struct.pack("<I", 0xFFFFFFFF)
# Maximum pairs held before they are sent, and its initial value; target bytes of a frame of pairs, and of one of lines.
PAIRS, FIRST = 200_000, 10_000
WANTED = 4 << 20
BYTES = 256 << 10
# Highest value of a counter: it has 64 bits.
MOST = 2**63 - 1
# Types that marshal preserves. It silently turns some other types into bytes.
PLAIN = {int, str, float, bool, bytes, type(None)}
NUMBERS = PLAIN - {str, bytes}
# The containers that it preserves too. Values with more levels, or more items or characters on a level, are pickled.
CONTAINERS, LEVELS, MOST_ITEMS = {tuple, list, dict}, 5, 4_000_000
# Seconds between two heartbeats.
ALIVE = 1.0
# Folder for the values of large groups, and maximum bytes of a file there: 1 GiB, or the process's limit if lower.
TEMPORARY = os.path.abspath(os.environ.get("TMPDIR", "."))
MOST_FILE = min(limit for limit in (1 << 30, resource.getrlimit(resource.RLIMIT_FSIZE)[0]) if limit > 0)


class Wrong(Exception):
    """The job's code has returned an invalid value."""


def as_bytes(error):
    """Error handler of a codec: restores bytes that were not valid UTF-8, and encodes lone surrogates."""
    if not isinstance(error, UnicodeEncodeError):
        raise error
    text = error.object[error.start : error.end]
    parts = (bytes([ord(c) & 0xFF]) if 0xDC80 <= ord(c) <= 0xDCFF else c.encode("utf-8", "surrogatepass") for c in text)
    return b"".join(parts), error.end


def as_escapes(error):
    """Error handler of a codec: escapes lone surrogates, for JSON."""
    text = error.object[error.start : error.end]
    return "".join(f"\\\\u{ord(c):04x}" for c in text), error.end


# Cells may have any length.
csv.field_size_limit(sys.maxsize)
# Each of these ends a line, as in Hadoop.
LINE_END = re.compile(rb"\r\n?|\n")
# Parses the JSON value at an offset of a string.
VALUE = json.JSONDecoder().scan_once
codecs.register_error("gristmill", as_bytes)
codecs.register_error("gristmill-json", as_escapes)


class Streams:
    """The streams of frames. The job's code gets other standard streams, so that it cannot disturb them."""

    def __init__(self):
        self.input = os.fdopen(os.dup(0), "rb", 1 << 20)
        self.output, self.lock = os.dup(1), threading.Lock()
        nothing = os.open(os.devnull, os.O_RDONLY)
        os.dup2(nothing, 0)
        os.close(nothing)
        # Output that the code prints goes to the log.
        os.dup2(2, 1)
        sys.stdout.reconfigure(line_buffering=True)

    def read(self):
        head = self.input.read(HEAD.size)
        if len(head) < HEAD.size:
            # The process that sends tasks has ended.
            os._exit(0)
        length, kind = HEAD.unpack(head)
        payload = self.input.read(length)
        if len(payload) < length:
            os._exit(0)
        return chr(kind), payload

    def write(self, kind, *payload):
        length = sum(map(len, payload))
        data = memoryview(b"".join((HEAD.pack(length, ord(kind)), *payload)))
        with self.lock:
            while data:
                data = data[os.write(self.output, data) :]

    def live(self, progress):
        """Sends a heartbeat whenever the task has made progress."""

        def tell():
            before = None
            while True:
                time.sleep(ALIVE)
                now = progress()
                if now is not None and now != before:
                    self.write("K")
                before = now

        threading.Thread(target=tell, daemon=True).start()


class Job:
    """The functions of a file. Older names of functions are accepted too."""

    def __init__(self, path):
        name = os.path.basename(path)
        stem = (name[:-3] if name.endswith(".py") else name).replace(".", "_")
        while stem in sys.modules:
            stem += "_"
        with open(path, "rb") as file:
            source = file.read()
        code = compile(source, name, "exec")
        module = types.ModuleType(stem)
        module.__file__ = path
        # Pickled values refer to classes by the module's name.
        sys.modules[stem] = module
        module.step, module.until = gristmill_steps.step, gristmill_steps.until
        exec(code, module.__dict__)
        self.graph, self.notes = None, []
        if gristmill_steps.has_steps(module.__dict__):
            try:
                self.graph = gristmill_steps.Graph(module.__dict__)
            except TypeError as error:
                raise Wrong(error) from None
        else:
            self.find_functions(module, name)
            self.notes = [f"{name} {mistake}" for mistake in reduce_mistakes(source, self.reduce)]
        setup = self.find(module, "setup")
        if setup:
            setup()

    def find_functions(self, module, name):
        self.map_batch = self.find(module, "map_batch")
        self.map = self.find(module, "map", "map_function", "mapper")
        self.combine = self.find(module, "combine", "combine_function", "combiner")
        self.reduce = self.find(module, "reduce", "reduce_function", "reducer")
        self.partition = self.find(module, "partition", "partition_function", "partitioner")
        self.shuffle = self.find(module, "shuffle_function")
        if not (self.map or self.map_batch):
            raise Wrong(f"{name} has no function map(key, value)")
        self.map = self.map and with_two(self.map, with_value)
        self.reduce = self.reduce and with_two(self.reduce, lambda reduce, key, values: reduce((key, values)))

    def of_pass(self, pass_):
        """The functions of a pass, and the key for the records of its input, unless that is the name of their file."""
        functions, key = self.graph.of_pass(pass_)
        return functions._replace(map=functions.map and with_two(functions.map, with_value)), key

    @staticmethod
    def find(module, *names):
        for name in names:
            found = module.__dict__.get(name)
            # Ignore built-in functions that the file imports, such as functools.reduce.
            if callable(found) and not isinstance(found, types.BuiltinFunctionType) and found not in BUILTINS:
                return found
        return None


BUILTINS = {one for one in vars(builtins).values() if isinstance(one, type)}


def reduce_mistakes(source, reduce):
    """Mistakes about reduce that change the output of a job without an error."""
    with warnings.catch_warnings():
        # The compiler has printed them.
        warnings.simplefilter("ignore")
        statements = ast.parse(source).body
    for function in statements:
        if not isinstance(function, ast.FunctionDef):
            continue
        if function.name == "reduce" and not any(map(gives_value, ast.walk(function))):
            yield "has no return or yield in reduce, so the job writes nothing"
        elif not reduce and abs(len(function.name) - 6) < 2 and len(set(function.name.lower()) ^ set("reduce")) < 2:
            yield f"has {function.name} but no function reduce, so the output of map is written as it is"


def gives_value(node):
    return isinstance(node, (ast.Yield, ast.YieldFrom)) or (isinstance(node, ast.Return) and node.value is not None)


def with_two(function, other):
    """The function with two arguments. If it takes only one, as in older files, `other` calls it."""
    try:
        parameters = inspect.signature(function).parameters.values()
    except (TypeError, ValueError):
        return function
    positional = [p for p in parameters if p.kind in (p.POSITIONAL_ONLY, p.POSITIONAL_OR_KEYWORD)]
    takes_any = any(p.kind == p.VAR_POSITIONAL for p in parameters)
    needed = sum(p.default is p.empty for p in positional)
    if positional and needed <= 1 and not takes_any and (needed or len(positional) == 1):
        return lambda key, value: other(function, key, value)
    return function


def with_value(map_, key, value):
    return map_(value)


def pairs_of(made, what):
    """The returned value of a function as pairs."""
    if isinstance(made, dict):
        return made.items()
    if isinstance(made, tuple) and len(made) == 2 and not all(isinstance(one, (tuple, list)) for one in made):
        return (made,)
    if isinstance(made, (str, bytes)) or isinstance(made, (list, tuple)) and made and isinstance(made[0], (str, bytes)):
        # A string of two letters could be unpacked like a pair.
        raise Wrong(f"{what} must return or yield pairs of a key and a value, not {shown(made)}")
    try:
        return iter(made)
    except TypeError:
        raise Wrong(f"{what} must return or yield pairs of a key and a value, not {shown(made)}") from None


def is_pair(made):
    return isinstance(made, tuple) and len(made) == 2


def outputs(key, made):
    """The result of reduce as pairs. A value that is not a pair gets the group's key."""
    if made is None:
        return
    if is_pair(made):
        yield made
    elif hasattr(made, "__next__"):
        for one in made:
            yield one if is_pair(one) else (key, one)
    else:
        yield key, made


def combined_values(key, values, made):
    """The result of combine as values of the key. It may contain values, or pairs of the key and a value. If the values
    themselves are pairs, a pair is only unpacked if it has the key and another pair."""
    if made is None:
        return
    pairs_in = is_pair(values[0])
    for one in made if hasattr(made, "__next__") else (made,):
        if not is_pair(one):
            yield one
        elif one[0] == key and (is_pair(one[1]) or not pairs_in):
            yield one[1]
        elif pairs_in:
            yield one
        else:
            raise Wrong(f"combine must keep the key, but returned {shown(one)}")


class LargeGroup(Sequence):
    """The values of a group that may be too large for memory. They are in files, one frame of input after the other, and one
    frame at a time is in memory. Only the methods and operators that it takes from lists, such as sort and +, bring all of
    them into memory."""

    # Number of frames that were read back, which shows that a task makes progress.
    read = 0

    def __init__(self):
        # The file, offset and length of each frame; the number of its values, once they were read.
        self.files, self.frames, self.counts = [], [], []
        self.room, self.last, self.values = 0, None, []
        self.whole = None

    def add(self, frame):
        if len(frame) > self.room:
            # Without a name, the file is deleted when it is closed, even if this process is killed.
            path = os.path.join(TEMPORARY, ".gristmill-group")
            self.files.append(open(path, "x+b", buffering=0))
            os.unlink(path)
            self.room = MOST_FILE
        file, left = self.files[-1], memoryview(frame)
        self.frames.append((file, file.tell(), len(frame)))
        self.counts.append(None)
        self.room -= len(frame)
        while left:
            left = left[file.write(left) :]

    def is_large(self):
        return sum(length for _, _, length in self.frames) > WANTED // 4

    def load(self, n):
        """The values of frame n."""
        if self.last != n:
            file, at, length = self.frames[n]
            frame = b""
            while len(frame) < length:
                more = os.pread(file.fileno(), length - len(frame), at + len(frame))
                if not more:
                    raise Wrong("the stored values of a large group were cut short")
                frame += more
            self.last, self.values = None, []
            self.values = list(unpacked(marshal.loads(frame)))
            self.last, self.counts[n] = n, len(self.values)
            LargeGroup.read += 1
        return self.values

    def __iter__(self):
        if self.whole is not None:
            yield from self.whole
            return
        for n in range(len(self.frames)):
            yield from self.load(n)

    def __len__(self):
        if self.whole is not None:
            return len(self.whole)
        return sum(len(self.load(n)) if count is None else count for n, count in enumerate(self.counts))

    def __getitem__(self, index):
        if self.whole is not None:
            return self.whole[index]
        if isinstance(index, slice):
            return [self[at] for at in range(*index.indices(len(self)))]
        at = operator.index(index)
        at += len(self) if at < 0 else 0
        for n, count in enumerate(self.counts) if at >= 0 else ():
            count = len(self.load(n)) if count is None else count
            if at < count:
                return self.load(n)[at]
            at -= count
        raise IndexError("list index out of range")

    def __reduce__(self):
        return list, ([value for value in self],)

    def __radd__(self, other):
        return other + list(self)

    def __getattr__(self, name):
        if not hasattr(list, name):
            raise AttributeError(f"'list' object has no attribute '{name}'")
        if self.whole is None:
            # Not list(self): it calls len() first, which reads all values too.
            self.whole = [value for value in self]
        return getattr(self.whole, name)


def of_list(name):
    """An operator of lists. Python looks for operators only in the class, not with __getattr__."""
    return lambda self, *others: self.__getattr__(name)(*others)


for operation in ("repr", "eq", "lt", "le", "gt", "ge", "add", "iadd", "mul", "rmul", "imul", "setitem", "delitem"):
    setattr(LargeGroup, f"__{operation}__", of_list(f"__{operation}__"))


def is_plain(values, containers=CONTAINERS):
    """Whether marshal preserves all of these values, and they are not too large for it."""
    kinds = set(map(type, values))
    if kinds <= PLAIN:
        return True
    for _ in range(LEVELS):
        if not kinds <= PLAIN | containers:
            break
        # Unlike pickle, marshal repeats an object wherever it is referred to.
        if not kinds <= NUMBERS and sum(map(operator.length_hint, values)) > MOST_ITEMS:
            break
        if kinds <= PLAIN:
            return True
        # The items of all containers. Keys of dictionaries may be missing only if all of them are of type str.
        values = gc.get_referents(*values)
        kinds = set(map(type, values))
    return False


def pickled(values):
    try:
        return pickle.dumps(values, 5)
    except Exception as error:
        raise Wrong(f"a value cannot be pickled: {error}") from error


def plain_key(key):
    """The key, converted to a type that can be sorted and sent."""
    kind = type(key)
    if kind in PLAIN:
        return key
    if kind is tuple:
        return tuple(map(plain_key, key))
    if isinstance(key, str):
        return str.__str__(key)
    if isinstance(key, bytes):
        return bytes(key)
    if isinstance(key, tuple):
        return tuple(map(plain_key, key))
    if isinstance(key, float):
        return float(key)
    if hasattr(key, "__index__"):
        return key.__index__()
    raise Wrong(f"keys must be str, bytes, int, float, None or tuples of these, not {kind.__name__}: {shown(key)}")


def shown(value, most=200):
    try:
        text = repr(value)
    except Exception:  # Raised by a class of the job.
        text = object.__repr__(value)
    return text if len(text) <= most else text[:most] + "..."


def field(value):
    if isinstance(value, str):
        return str.__str__(value)
    if isinstance(value, bytes):
        return text_of(value)
    if isinstance(value, (tuple, list, dict, LargeGroup)):
        try:
            return json.dumps(value, ensure_ascii=False, default=as_plain)
        except (TypeError, ValueError):
            return repr(value)
    return str(value)


def text_of(value):
    return value.decode("utf-8", "surrogateescape")


def as_plain(value):
    """A value of a type that JSON does not have."""
    if isinstance(value, (bytes, bytearray)):
        return text_of(value)
    if isinstance(value, LargeGroup):
        return list(value)
    raise TypeError


def line(key, value):
    """A line of the output: key, tab, value. If one of them is None, only the other."""
    if value is None:
        return ("" if key is None else field(key)) + "\n"
    if key is None:
        return field(value) + "\n"
    return f"{field(key)}\t{field(value)}\n"


class Task:
    """A running task, with output that was not sent yet."""

    def __init__(self, job, streams, told):
        self.job, self.streams = job, streams
        self.name, self.parts, self.map_only = told["name"], told["parts"], told["map_only"]
        # The key with which records are mapped; the number of sources of a join, or 1.
        self.key, self.sides = self.name, 1
        # Keys and values for a later step that were not sent yet, or None if the task writes lines. Their number at which
        # they are sent is small until their size is known.
        self.pairs, self.most_pairs = None, 16
        pass_ = told["pass"]
        if pass_:
            self.job, key = job.of_pass(pass_)
            self.key, self.sides = key or self.name, max(len(pass_["reads"]), 1)
            self.pairs = [] if pass_["writes"] == "dataset" else None
        self.groups, self.n, self.most = defaultdict(list), 0, FIRST
        self.lines, self.bytes = [], 0
        # Bytes of input before the current frame; offsets of its records; its content; records left; current key or record.
        self.before, self.records, self.data, self.left, self.at = 0, None, b"", None, None
        # Parsed format: "csv", "json" or "" for none; for CSV, separator, header, and whether spaces follow separators.
        self.parsed, self.separator, self.header, self.spaced = told["parsed"], None, None, False
        # Number of bad records that may still be skipped; below 0, the job fails, and the rest of the input is ignored.
        self.skip = told["skip"]

    # Mapping.

    def map_lines(self, data):
        text = data.decode("utf-8", "surrogateescape")
        if "\r" in text:
            text = text.replace("\r\n", "\n").replace("\r", "\n")
        values = text.split("\n")
        if not values[-1]:
            values.pop()
        self.records, self.data = None, data
        self.map_values(self.json_values(values) if self.parsed == "json" else values)

    def json_values(self, lines):
        """The values of JSON Lines. Empty lines are left out. Others without a value are reported as bad records."""
        values, kept, bad = [], [], []
        for n, line in enumerate(lines if self.skip >= 0 else ()):
            try:
                value, end = VALUE(line, 0)
                if end < len(line):
                    value = json.loads(line)
            except (StopIteration, ValueError, RecursionError):
                if not line or line.isspace():
                    continue
                try:
                    value = json.loads(line)
                except (ValueError, RecursionError) as error:
                    bad.append((n, f"the line is no JSON value: {error}"))
                    self.skip -= 1
                    if self.skip < 0:
                        break
                    continue
            values.append(value)
            kept.append(n)
        if len(kept) < len(lines):
            starts = line_starts(self.data)
            self.records = [starts[n] for n in kept]
            for n, reason in bad:
                end = starts[n + 1] if n + 1 < len(starts) else None
                reason, record = reason.encode("utf-8", "replace"), self.data[starts[n] : end].rstrip(b"\r\n")
                head = struct.pack("<QI", self.before + starts[n], len(reason))
                self.streams.write("B", head, reason, record)
        return values

    def map_rows(self, data):
        blocks = [data[start : start + length] for start, length in records_of(data)]
        if self.header is None:
            self.separator, header = chr(blocks[0][0]), blocks.pop(0)[1:]
            names = next(self.rows(header), [])
            # Some programs write a space after each separator.
            self.spaced = len(names) > 1 and all(name.startswith(" ") for name in names[1:])
            self.header = [name.strip() for name in names]
        names, wanted = self.header, len(self.header)
        rows = self.rows(b"".join(blocks))
        # As csv.DictReader does, but blank lines and rows of empty cells, which spreadsheets write, are left out.
        rows = (row for row in rows if any(row) and not (len(row) == 1 and row[0].isspace()))
        values = [dict(zip(names, row)) if len(row) == wanted else self.ragged(row) for row in rows]
        self.records, self.data = [], data
        self.map_values(values)

    def rows(self, data):
        text = io.StringIO(data.decode("utf-8", "surrogateescape"), newline="")
        return csv.reader(text, delimiter=self.separator, skipinitialspace=self.spaced)

    def ragged(self, row):
        """A row with more or fewer cells than the header. Further cells are a list under the key None."""
        value, wanted = dict(zip(self.header, row)), len(self.header)
        if len(row) > wanted:
            value[None] = row[wanted:]
        value.update((name, None) for name in self.header[len(row) :])
        return value

    def map_records(self, data):
        starts, values = [], []
        for start, length in records_of(data):
            starts.append(start - 4)
            values.append(data[start : start + length].decode("utf-8", "surrogateescape"))
        self.records, self.data = starts, data
        self.map_values(values)

    def map_pairs(self, pairs):
        values = pairs[1::2]
        if bytes in set(map(type, values)):
            values = [pickle.loads(value)[0] if type(value) is bytes else value for value in values]
        self.records = []
        self.each(pairs[::2], values)
        self.flush()

    def map_values(self, values):
        job, name = self.job, self.key
        if job.map_batch:
            self.left = None
            # A frame may have only a header, or empty lines.
            made = job.map_batch(name, values) if values else None
            self.add(() if made is None else pairs_of(made, "map_batch"))
        elif job.shuffle and not self.map_only:
            self.shuffled(values)
        else:
            self.each(repeat(name), values)
        self.flush()
        self.before += len(self.data)
        self.at = None

    def each(self, keys, values):
        map_, groups = self.job.map, self.groups
        self.left = left = iter(values)
        n = 0
        for key, value in zip(keys, left):
            self.at = value
            made = map_(key, value)
            if made is None:
                continue
            if made.__class__ is not types.GeneratorType:
                made = pairs_of(made, "map")
            if self.map_only:
                self.write(made)
                continue
            for k, v in made:
                groups[k].append(v)
                n += 1
            if n > self.most:
                n = 0
                self.flush()
                groups = self.groups

    def add(self, pairs):
        if self.map_only:
            return self.write(pairs)
        for k, v in pairs:
            self.groups[k].append(v)
            self.n += 1
            if self.n > self.most:
                self.flush()

    def shuffled(self, values):
        """For older files, which group all pairs of a batch with their own shuffle_function."""
        map_, name, all_ = self.job.map, self.name, []
        self.left = iter(values)
        for value in self.left:
            self.at = value
            made = map_(name, value)
            all_.extend(() if made is None else pairs_of(made, "map_function"))
        for k, of_key in pairs_of(self.job.shuffle(all_) or (), "shuffle_function"):
            of_key = of_key if isinstance(of_key, (list, tuple)) else [of_key]
            self.groups[k].extend(of_key)

    def flush(self):
        """Combines and sends the mapped pairs."""
        groups, self.groups, self.n = self.groups, defaultdict(list), 0
        if not groups:
            return self.write_out()
        # An error from here on can come from any record of the batch.
        left, self.left, self.at = self.left, None, None
        combine = self.job.combine
        if combine:
            combined = {}
            for key, values in groups.items():
                self.at = key
                values = list(combined_values(key, values, combine(key, values)))
                if values:
                    combined[key] = values
            groups = combined
        if not is_plain(groups, {tuple}):
            plain = defaultdict(list)
            for key, values in groups.items():
                self.at = key
                plain[plain_key(key)].extend(values)
            groups = plain
        self.part(groups)
        self.left, self.at = left, None

    def part(self, groups):
        """Sends groups, separately for each part if the job has a partition function."""
        partition = self.job.partition
        if not partition or self.parts < 2:
            return self.send(HASH, groups)
        parts = {}
        for key, values in groups.items():
            self.at = key
            part = partition(key, self.parts)
            if type(part) is not int or not 0 <= part < self.parts:
                raise Wrong(f"partition must return a number from 0 to {self.parts - 1}, not {shown(part)}")
            parts.setdefault(part, {})[key] = values
        for part, groups in parts.items():
            self.send(struct.pack("<I", part), groups)

    def send(self, part, groups):
        kind, values = "P", list(chain.from_iterable(groups.values()))
        if not is_plain(values):
            kind = "Q"
            for key in groups:
                self.at = key
                groups[key] = pickled(groups[key])
        payload = marshal.dumps(dict(groups), 2)
        self.most = max(1, min(PAIRS, len(values) * WANTED // len(payload)))
        self.streams.write(kind, part, payload)

    # Reducing.

    def reduce_groups(self, groups):
        for key, values in groups:
            self.reduce(key, values)

    def reduce_pieces(self, groups):
        for key, pieces in groups:
            sides = [list(unpacked(side)) for side in self.each_side(pieces)]
            self.reduce(key, sides if self.sides > 1 else sides[0])

    def each_side(self, values):
        return values if self.sides > 1 else (values,)

    def reduce_stream(self, key, pieces):
        """Reduces a group that arrives in several frames."""
        sides = [LargeGroup() for _ in range(self.sides)]
        kind, payload = "B", b""
        while kind != "E":
            if kind == "V" and self.sides == 1:
                sides[0].add(payload)
            else:
                for side, own in zip(sides, self.each_side(marshal.loads(payload) if payload else pieces)):
                    if own:
                        side.add(marshal.dumps(own, 2))
            kind, payload = self.streams.read()
        # A side with few values is a list, as in any other group.
        sides = [side if side.is_large() or self.sides == 1 else list(side) for side in sides]
        self.reduce(key, sides if self.sides > 1 else sides[0])

    def reduce(self, key, values):
        self.at = key
        reduce = self.job.reduce
        if reduce:
            self.write(outputs(key, reduce(key, values)))
        else:
            self.write((key, value) for value in values)

    def write(self, pairs):
        if self.pairs is not None:
            for key, value in pairs:
                self.pairs += key, value
                self.n += 1
                if len(self.pairs) > self.most_pairs:
                    self.write_pairs()
            return
        for key, value in pairs:
            made = line(key, value)
            self.lines.append(made)
            self.bytes += len(made)
            self.n += 1
            if self.bytes > BYTES:
                self.write_out()

    def write_pairs(self):
        pairs, self.pairs = self.pairs, []
        keys, values = pairs[::2], pairs[1::2]
        # An error can come from any record of the batch.
        at, self.at = self.at, None
        if not is_plain(keys, {tuple}):
            pairs[::2] = map(plain_key, keys)
        if bytes in set(map(type, values)) or not is_plain(values):
            pairs[1::2] = (one if type(one) is not bytes and is_plain([one]) else pickled([one]) for one in values)
        payload = marshal.dumps(pairs, 2)
        self.most_pairs, self.at = min(FIRST, len(pairs) * BYTES // len(payload)), at
        self.streams.write("W", payload)

    def write_out(self):
        if self.pairs:
            self.write_pairs()
        if self.lines:
            self.streams.write("O", "".join(self.lines).encode("utf-8", "gristmill"))
            self.lines, self.bytes = [], 0

    def progress(self):
        """A value that changes with every processed record or group."""
        return self.before, self.n, id(self.at), self.left and self.left.__length_hint__(), LargeGroup.read

    # Failing.

    def done(self):
        """Bytes of input before the record that was being mapped."""
        if self.left is None:
            return self.before
        left = self.left.__length_hint__()
        if self.records is not None:
            index = len(self.records) - left - 1
            return self.before + (self.records[index] if 0 <= index < len(self.records) else 0)
        starts = line_starts(self.data)
        lines = len(starts) - self.data.endswith((b"\n", b"\r"))
        return self.before + starts[max(lines - left - 1, 0)]


def line_starts(data):
    """Offsets at which lines begin. The last one is that of the end, if a line ends there."""
    return [0, *(end.end() for end in LINE_END.finditer(data))]


def records_of(data):
    """Start and length of each record in a frame."""
    at = 0
    while at < len(data):
        (length,) = struct.unpack_from("<I", data, at)
        yield at + 4, length
        at += 4 + length


def unpacked(pieces):
    for piece in pieces:
        yield from pickle.loads(piece) if type(piece) is bytes else piece


def without_ours(told):
    """Removes the frames of our files from a traceback and from those of its causes."""
    seen, ours = set(), (__file__, gristmill_steps.__file__)
    while told is not None and id(told) not in seen:
        seen.add(id(told))
        told.stack = traceback.StackSummary.from_list([frame for frame in told.stack if frame.filename not in ours])
        told = told.__cause__ or told.__context__


def advice(error, task):
    """What to do about an error that comes from the way in which jobs run, or "" for any other."""
    if isinstance(error, ModuleNotFoundError):
        return "; ship a module of your own with --file, and packages with --requirements"
    if isinstance(error, FileNotFoundError):
        return "; a job has only the files that you ship with --file"
    if task and not task.parsed and str(error).startswith(("string indices", "'str' object has no attribute")):
        for format_ in ("csv", "json"):
            if f".{format_}" in task.name.lower():
                return f"; map gets lines of text unless you add --input-format {format_}"
    return ""


def told(error, name, task):
    """The description of an error in the job's code."""
    whole = traceback.TracebackException.from_exception(error)
    without_ours(whole)
    frames, words = whole.stack, []
    what = str(error)
    if not isinstance(error, Wrong):
        last = list(whole.format_exception_only())
        lines = (last[-1] if isinstance(error, SyntaxError) else last[0]).strip().splitlines()
        what = lines[0] if lines else type(error).__name__
        if not frames and isinstance(error, (TypeError, ValueError)) and ("unpack" in what or "unhashable" in what):
            # The code has returned an invalid value, which failed in this file.
            what = f"expected a pair of a hashable key and a value: {error}"
        else:
            words = "".join(whole.format()).splitlines()[-40:]
    ours = [frame for frame in frames if frame.filename == name]
    if ours:
        what += f" ({name}, line {ours[-1].lineno}, in {ours[-1].name})"
    if task and task.at is not None:
        what += f", at {shown(task.at)}"
    return {"what": what + advice(error, task), "words": words, "done": task.done() if task else 0}


def as_json(value):
    return json.dumps(value, ensure_ascii=False).encode("utf-8", "gristmill-json")


def define_module(counts, current_task):
    """Defines the module `gristmill` for the job's code."""
    module = types.ModuleType("gristmill", "Counters, status and steps of a job.")

    def counter(group, name, amount=1):
        """Add to a counter. The sum counts only if the task succeeds."""
        name = f"{group}:{name}".encode("utf-8", "backslashreplace").decode()
        counts[name] = max(-MOST, min(MOST, counts[name] + int(amount)))

    def status(text):
        """Report the progress of the task, as text."""
        sys.stderr.write("reporter:status:" + str(text).replace("\n", " ") + "\n")
        sys.stderr.flush()

    def input_file():
        """The name of the file whose records are being mapped."""
        return current_task().name

    module.counter, module.status, module.input_file = counter, status, input_file
    module.step, module.until = gristmill_steps.step, gristmill_steps.until
    sys.modules["gristmill"] = module


class Again(Streams):
    """Prints the output of a task as text, for the script that repeats a failed task."""

    def write(self, kind, *payload):
        payload = b"".join(payload)
        text = payload.decode("utf-8", "surrogateescape") if kind in "OX" else ""
        if kind in "PQ":
            for key, values in marshal.loads(payload[4:]).items():
                for value in pickle.loads(values) if kind == "Q" else values:
                    text += f"{key!r}\t{value!r}\n"
        elif kind == "W":
            pairs = marshal.loads(payload)
            for key, value in zip(pairs[::2], pairs[1::2]):
                text += f"{key!r}\t{pickle.loads(value)[0] if type(value) is bytes else value!r}\n"
        elif kind == "X":
            told = json.loads(text)
            sys.stderr.write("\n".join(told["words"] + [told["what"]]) + "\n")
            return
        data = text.encode("utf-8", "surrogateescape")
        while data:
            data = data[os.write(self.output, data) :]


def flush():
    for stream in (sys.stdout, sys.stderr):
        try:
            stream.flush()
        except (AttributeError, OSError, ValueError):
            # The job's code has closed it.
            pass


def main(path):
    streams = Again() if os.environ.get("GRISTMILL_AGAIN") else Streams()
    counts = defaultdict(int)
    define_module(counts, lambda: task)
    sys.path.insert(0, os.path.dirname(path))
    site = os.path.join(os.path.dirname(path), ".wheels")
    if os.path.isdir(site):
        sys.path.insert(1, site)
    job = task = None
    pid = os.getpid()
    try:
        job = Job(path)
        # A batch has many small objects without cycles, so collect garbage rarely.
        gc.freeze()
        gc.set_threshold(100_000, 20, 100)
        streams.live(lambda: task and task.progress())
        streams.write("I", as_json({"notes": job.notes, "graph": job.graph and job.graph.describe()}))
        while True:
            kind, payload = streams.read()
            if kind == "T":
                task = Task(job, streams, json.loads(payload))
                continue
            if kind == "L":
                task.map_lines(payload)
            elif kind == "R":
                task.map_rows(payload) if task.parsed == "csv" else task.map_records(payload)
            elif kind == "M":
                task.map_pairs(marshal.loads(payload))
            elif kind == "G":
                task.reduce_groups(marshal.loads(payload))
            elif kind == "H":
                task.reduce_pieces(marshal.loads(payload))
            elif kind == "B":
                task.reduce_stream(*marshal.loads(payload))
            elif kind == "F":
                task.write_out()
                flush()
                streams.write("D", as_json(counts))
                counts.clear()
                task = None
                continue
            if task.pairs:
                task.write_pairs()
            streams.write("A")
    except BaseException as error:
        flush()
        if os.getpid() != pid:
            # This is a child process of the job's code: exit as Python normally does.
            code = error.code if isinstance(error, SystemExit) else 1
            os._exit(code if isinstance(code, int) else 0 if code is None else 1)
        streams.write("X", as_json(told(error, os.path.basename(path), task)))
        os._exit(1)


if __name__ == "__main__":
    main(sys.argv[1])

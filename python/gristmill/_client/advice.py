"""Puts the program's advice into the words of this package.

The program sends a message as a list of parts (`Message` in engine/src/error/message.rs). Only
the parts that are advice are worded here. The others, which may quote the user's text, stay as
they are.
"""

from __future__ import annotations

from typing import Mapping, Sequence

Message = Sequence[Mapping[str, str]]

# Has an entry for each variant of `Advice` in engine/src/error/advice.rs that names a setting.
WORDS = {
    # Reading.
    "skip_bad_records": "skip_bad_records=N, in gm.local or gm.connect, skips up to N",
    "correct_or_skip": "correct the record, or skip bad records with skip_bad_records=N",
    "name_encoding": "if all inputs have another encoding, name it with encoding=...",
    "name_utf16": 'if it is UTF-16, pass encoding="utf-16le" or "utf-16be"',
    "name_encoding_or_use_bytes": "name the encoding of the input with encoding=..., or use bytes",
    "name_header_row": 'name its row, as in options="header=1"',
    "say_if_row_is_header": 'if that row is data, pass options="header=none", otherwise "header=1"',
    "choose_quoting": (
        'use options="quote=none" if quotes are ordinary characters, or '
        'options="escape=backslash" if a backslash escapes them (for run: '
        'input_format="csv,quote=none")'
    ),
    "read_array_whole": "for one record, use read_files",
    "read_media_whole": "leave it out, or use read_files",
    "check_format": "check that the reader fits the file's format",
    "name_no_format": "and only by read_parquet",
    "leave_column_out": "leave it out with columns=[...]",
    "leave_its_column_out": "leave its column out with columns=[...]",
    # Keys.
    "convert_keys": "convert the keys of one side, as in int(key)",
    "store_categories": (
        "to follow their order, install pyarrow and call cache() before this operation, or else "
        "cast the column to str"
    ),
    # Outputs.
    "choose_how_to_write": (
        "choose another name or pass overwrite=True to replace all of it, append=True to add to"
        " it, or replace_partitions=True to replace only the partitions that the job writes"
    ),
    "rename_or_overwrite": "choose another name or pass overwrite=True",
    "overwrite_spares": "overwrite=True leaves it alone",
    "replace_partition": (
        "to replace a partition, write to its table with partition_by=... and "
        "replace_partitions=True"
    ),
    "resubmit_or_overwrite": "run the job again with another output, or with overwrite=True",
    "wait_or_overwrite": "wait for that job, or run it again with overwrite=True",
    "allow_empty": "if that is meant, write with allow_empty=True",
    "allow_failures": "if that is meant, pass max_failures=1 with the function",
    "use_snappy": "use zstd or gzip, or leave compress out for Snappy",
    # Tables.
    "rebuild": "rebuild it with overwrite=True and only_new=True",
    "record_inputs": "add only_new=True to rebuild it, or delete it first",
    "keep_inputs": "use replace_partitions=True, compact it, or rebuild it from its inputs",
    "accept_change": 'add changed="accept" to keep its earlier rows',
    "redo_change": 'add changed="redo" to replace them',
    "redo_by_append": 'correct it with append=True and changed="redo"',
    "settle_partly_read": (
        'add changed="accept" if the table has all of its rows, or else write them with '
        "replace_partitions=True and only_new=True"
    ),
    "follow_removal": (
        'add changed="redo" to follow that, or changed="accept" to keep the earlier rows'
    ),
    "settle_lost_parts": (
        'add changed="redo" if it now has their rows in other parts, or changed="accept" if all'
        " of its other parts are new"
    ),
    "say_if_moved": (
        "add moved=True if these inputs were moved or copied, or moved=False to add them again"
    ),
    "say_if_added": (
        "rebuild it with overwrite=True and only_new=True, or add already_added=True if it has the"
        " rows of all these files, or already_added=False if it has none"
    ),
    "restore_or_drop_deleted": 'bring back what is gone, or add deleted="drop"',
    "rebuild_or_per_run": (
        "use overwrite=True to compute the table from all files, or add per_run=True if that is"
        " meant for the new files of each run alone"
    ),
    "start_mirror": "to replace them all, add overwrite=True once",
    "compare_files": "add moved=True to compare the files",
    "rename_or_name_new": (
        "if it was renamed, give it its earlier name; otherwise name what is new with "
        "new_columns=[...]"
    ),
    "skip_or_restore": 'add dropped="skip" to leave it out, or dropped="restore"',
    "drop_or_restore": 'drop it again, or use dropped="restore"',
    "read_or_drop": (
        'read them too, or if they are gone, drop that partition and add dropped="restore"'
    ),
    # Resources.
    "raise_memory_for_windows": (
        "the windows of all files that are read at once may take half of the memory of gm.local"
        " (on a cluster, of a task's memory); raise memory=..., or lower threads=..."
    ),
    "raise_memory_or_join": "raise memory=..., or join it instead",
    "use_fewer_threads": "fewer threads need less, as in gm.local(threads=2)",
    "raise_task_memory": "memory=... in gm.connect, up to the worker's --code-memory",
    "allow_network": "the sandbox denies the network: add network=True",
}


def words_of(part: Mapping[str, str]) -> str:
    return WORDS.get(part.get("advice", ""), part["text"])


def worded(message: Message) -> str:
    return "".join(map(words_of, message))


def advice_in(message: Message) -> list[str]:
    return [words_of(part) for part in message if part.get("advice") in WORDS]


def invalid_option(flag: str, value: str, why: str) -> str:
    """The message for a value that the program has refused. Its flags are named as our options."""
    option = flag.replace("-", "_")
    return f"invalid value {value!r} for {option}: {why}"

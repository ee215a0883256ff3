//! The frames between this program and an interpreter. The other side is `_task/frames.py`, which a test compares with this file.
//!
//! A frame is the length of its payload (32 bits, little-endian), a byte for its kind, and the payload. Structured payloads use
//! the format of Python's module `marshal`, version 2, with the additions of `tags`, unless their kind specifies JSON.

/// Target size in bytes of a frame of lines or records.
pub(crate) const BATCH: usize = 256 << 10;
/// Bytes of input that an interpreter deserializes at a time. Small enough that the resulting objects stay in the CPU
/// cache.
pub(crate) const CACHED: usize = 16 << 10;
/// Bytes before the payload.
pub(crate) const HEAD: usize = 5;
/// Stands for the number of a lane in the [`Up::Reports`] of an interpreter that works for another.
pub(crate) const NO_LANE: [u8; 4] = [0; 4];
/// Longest payload that is accepted from an interpreter, in bytes.
const MAX_PAYLOAD: usize = 1 << 30;

/// Declares an enum whose variants are numbered from 0, and `of`, which finds a variant by its number.
macro_rules! numbered {
    ($(#[$about:meta])* enum $name:ident { $($(#[$doc:meta])* $variant:ident,)* }) => {
        $(#[$about])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        #[repr(u8)]
        pub(crate) enum $name { $($(#[$doc])* $variant,)* }

        impl $name {
            pub(crate) fn of(number: u8) -> Option<Self> {
                [$(Self::$variant),*].get(usize::from(number)).copied()
            }
        }
    };
}

/// The kinds of frames that the program sends to an interpreter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(crate) enum Down {
    /// Begins a task. The payload describes it in JSON.
    Task,
    /// The local path of the next task's plan. Sent if the task's description has a path from another machine.
    Plan,
    /// Turns the interpreter into an actor. The payload describes it in JSON.
    Actor,
    /// The name and the format of the task's next file, as JSON.
    NextFile,
    /// Lines of text.
    Lines,
    /// Length-prefixed records.
    Records,
    /// Length-prefixed pickled lists of rows, after a header. The header has the number of input bytes that the rows
    /// were parsed from, the number of offsets, and each row's offset in the input. All these numbers have 32 bits.
    Rows,
    /// Like `Rows`, with pickled columns.
    Columns,
    /// Like `Rows`, with a stream in Arrow's IPC format.
    Batch,
    /// Like `Rows`, for a batch that stays in the program: see `input/views.rs`.
    View,
    /// An Arrow stream that the interpreter sends back unchanged, after its own output.
    Echo,
    /// Pairs of an earlier step: a list in which keys and values alternate. A value of type `bytes` is a pickled list
    /// that wraps the real value.
    Pairs,
    /// Like `Pairs`, with a list of matches after each pair.
    Matches,
    /// A list of keys, each with the list of its values. In a join, each key instead has a tuple of such lists, one per
    /// source.
    Groups,
    /// Like `Groups`, but each key's values are split into runs. A run is either a plain list or a pickled list
    /// (`bytes`).
    GroupsInRuns,
    /// Starts a group that spans several frames: its key, and its first runs of values.
    LargeGroup,
    /// Further runs of the large group.
    MoreValues,
    /// Ends the large group.
    GroupEnd,
    /// Attempts for an actor: see `calls/wire.rs`. For a helper, the number of a window (32 bits) precedes them.
    Calls,
    /// The answer to `Ask`, `Tables`, `Take`, `Fetch`, `Read` or `Turn`.
    Answer,
    /// Ends the task or the actor.
    End,
    /// Has an idle interpreter load a plan and import libraries for its tasks. The payload has the path and the names,
    /// as JSON.
    Prepare,
    /// Announces that the pair `(True, None)`, which separates groups, belongs before some rows of the next `Columns`
    /// or `Batch`, or at its end. The payload has the numbers of these rows, of 32 bits each.
    Marks,
    /// For each operator that this program has applied to the task's earlier batches, the number of rows that it has
    /// got, in 64 bits.
    Bypassed,
}

numbered! {
    /// The kinds of frames that an interpreter sends.
    enum Up {
        /// The interpreter has loaded the job. The payload describes the job's file in JSON.
        Loaded,
        /// An actor has built its function.
        Built,
        /// For the shuffle: a part (32 bits), and a dictionary from keys to lists of values.
        Groups,
        /// Like `Groups`, with each list pickled.
        PickledGroups,
        /// For the shuffle: pairs, as in [`Down::Pairs`].
        Shuffled,
        /// Pairs in the same format, for a later step.
        Pairs,
        /// Pairs whose values are numbers to fold. Two bytes precede them: the operation (`+`, `<` or `>`), and the
        /// destination (`Shuffled` or `Pairs`).
        Numbers,
        /// Lines of the output.
        Lines,
        /// Runs of rows of the output.
        Rows,
        /// A table: see `output/returned.rs`.
        Batch,
        /// Rows of the output as a view of a batch: see `output/views.rs`.
        View,
        /// Requests the rows of a view. The payload is a byte that says whether to answer in Arrow's format, then the
        /// view. For JSON input, the payload is only the number of a block (64 bits). The program then holds back all
        /// input until `Resume`.
        Fetch,
        /// Asks for bytes of an open file: its number in the task, an offset and a length, of 64 bits each. The program then
        /// holds back all input until `Resume`.
        Read,
        /// A bad record: its offset (64 bits), the length of the reason (32 bits), the reason, and the record.
        Bad,
        /// A note for the user.
        Note,
        /// A warning, a `logging` record or a task's timings: a line of text, followed by JSON.
        Warning,
        /// The text that a function has passed to `gristmill.status`.
        Status,
        /// The interpreter has made progress. A task adds how far it is, and the figures of its functions, as JSON.
        Heartbeat,
        /// The interpreter has processed a frame of lines, records or rows. Two batch numbers of 64 bits follow: the
        /// first held batch that it still needs, and the next batch to process.
        Processed,
        /// The number of records that a limited task still needs (64 bits).
        Room,
        /// Submits items to a lane, and asks for its results: see `Question` in `calls/wire.rs`. The program then holds
        /// back all input until `Resume`.
        Ask,
        /// The interpreter is ready for more input.
        Resume,
        /// The id of an actor's call (64 bits), then calls to save: see `saved/loans.rs`.
        Save,
        /// The number of a lane (32 bits), then messages about calls: see `calls/wire.rs`. Without any, it closes the
        /// lane. Actors and helpers give [`NO_LANE`].
        Reports,
        /// The task or the actor has ended. The payload holds its counters as JSON.
        Done,
        /// The job's code has failed. The payload describes the failure in JSON.
        Failed,
        /// Asks about the tables of saved calls, in JSON. The program then holds back all input until `Resume`.
        Tables,
        /// Asks for the saved calls of some arguments. The program then holds back all input until `Resume`.
        Take,
        /// Says that the task leaves state behind, so that its interpreter gets no other task.
        Spent,
        /// Asks how many records a limited task still needs once the earlier tasks have ended. The answer has 64 bits.
        /// The program then holds back all input until `Resume`.
        Turn,
        /// The task has sent all output of its first files, and none of the later ones. The payload is the number of
        /// these files (32 bits).
        FileEnd,
        /// Asks for an `Operation` of `input/router.rs`. The payload has the length of its JSON (32 bits), that JSON, and
        /// its rows. The program then holds back all input until `Resume`.
        Operate,
    }
}

numbered! {
    /// The kinds of messages about calls. Each has a call, a count of rows, a number and two payloads.
    enum Topic {
        /// The topics up to `Ended` are a [`Report`](gristmill_dispatch::Report), whose result is the first payload and
        /// whose cost or seconds are the number. Four of them also bring an outcome to a task.
        Started,
        Returned,
        Stuck,
        Priced,
        More,
        Done,
        Retry,
        Halves,
        /// The second payload has the reason.
        Skipped,
        Failed,
        Ended,
        /// Timings and the like, which the task of a call gets at once.
        Remarks,
        /// This and the next two are only an [`Outcome`](gristmill_dispatch::Outcome). Their payloads are JSON.
        Crashed,
        Stopped,
        Own,
        /// Says that calls are repeated, and why.
        Lost,
        /// Says that calls wait for a thread. Its count is that of the threads.
        LacksThreads,
        /// The function cannot be called, so the job fails. JSON follows, as in [`Up::Failed`].
        Broken,
    }
}

/// Appends a frame.
pub(crate) fn append(kind: Down, payload: &[&[u8]], out: &mut Vec<u8>) {
    append_kind(kind as u8, payload, out);
}

/// Appends a frame whose payload `write` appends, without a copy of it.
pub(crate) fn append_with<E>(
    kind: Down,
    out: &mut Vec<u8>,
    write: impl FnOnce(&mut Vec<u8>) -> Result<(), E>,
) -> Result<(), E> {
    let head = out.len();
    append(kind, &[], out);
    let start = out.len();
    write(out)?;

    let len = ((out.len() - start) as u32).to_le_bytes();
    out[head..head + len.len()].copy_from_slice(&len);
    Ok(())
}

/// Appends a frame as an interpreter would send it.
pub(crate) fn append_up(kind: Up, payload: &[&[u8]], out: &mut Vec<u8>) {
    append_kind(kind as u8, payload, out);
}

fn append_kind(kind: u8, payload: &[&[u8]], out: &mut Vec<u8>) {
    let len: usize = payload.iter().map(|part| part.len()).sum();
    out.extend_from_slice(&(len as u32).to_le_bytes());
    out.push(kind);
    for part in payload {
        out.extend_from_slice(part);
    }
}

/// A frame from an interpreter.
pub(crate) struct Frame<'f> {
    pub(crate) kind: Up,
    pub(crate) payload: &'f [u8],
    /// The whole frame, including its header.
    pub(crate) whole: &'f [u8],
}

impl Frame<'_> {
    /// The error message for a frame that the receiver does not expect.
    pub(crate) fn unexpected(&self) -> String {
        format!("it sent an unexpected frame, {:?}", self.kind)
    }
}

/// Parses the first frame of `bytes`; `Ok(None)` if it is incomplete.
pub(crate) fn first(bytes: &[u8]) -> Result<Option<Frame<'_>>, &'static str> {
    let Some(([a, b, c, d, kind], rest)) = bytes.split_first_chunk::<HEAD>() else { return Ok(None) };
    let len = u32::from_le_bytes([*a, *b, *c, *d]) as usize;
    if len > MAX_PAYLOAD {
        return Err("it returned more than 1 GiB in one piece");
    }
    let kind = Up::of(*kind).ok_or("it sent a frame of an unknown kind")?;
    Ok(rest.get(..len).map(|payload| Frame { kind, payload, whole: &bytes[..HEAD + len] }))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Extracts the variant names between the lines `head` and `end`, in lower case and without underscores.
    fn names(source: &str, head: &str, end: &str) -> Vec<String> {
        let lines = source.lines().map(str::trim).skip_while(|line| !line.ends_with(head)).skip(1);
        let name = |line: &str| line.split([',', ' ']).next().unwrap().replace('_', "").to_lowercase();
        lines.take_while(|line| *line != end).filter(|line| line.starts_with(char::is_uppercase)).map(name).collect()
    }

    #[test]
    fn python_has_the_same_kinds_in_the_same_order() {
        let python = include_str!("../../../python/gristmill/_task/frames.py");
        for name in ["Down", "Up", "Topic"] {
            let ours = names(include_str!("frame.rs"), &format!("enum {name} {{"), "}");
            assert!(ours.len() > 2, "{name}");
            assert_eq!(ours, names(python, &format!("class {name}(Numbered):"), ""));
        }
    }

    #[test]
    fn an_unknown_kind_is_an_error() {
        assert_eq!(first(&[0, 0, 0, 0, Up::Failed as u8]).unwrap().unwrap().kind, Up::Failed);
        assert!(first(&[0, 0, 0, 0, Up::Operate as u8 + 1]).is_err());
    }
}

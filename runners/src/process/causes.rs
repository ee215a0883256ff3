//! Diagnoses a failure from the last lines that user code wrote: an access that the sandbox denied, a missing file, or
//! the line of Python that crashed. The kernel does not notify the supervisor of denied accesses, so the code's own
//! error messages are the only evidence. These lines are untrusted, so they are used only to choose the advice. This
//! module also describes which limit a killed process exceeded.

use std::path::{Path, PathBuf};

use gristmill_engine::error::{Advice, Message};
use gristmill_engine::sizes::Size;
use rustix::process::Signal;

use super::Command;
use super::plan::Bound;

/// Error messages for a denied file access (EACCES) and for a denied system call (EPERM).
const DENIED: &str = "Permission denied";
const NOT_PERMITTED: &str = "Operation not permitted";
/// Error messages for an unreachable name server or host.
const UNREACHABLE: [&str; 7] = [
    "failure in name resolution",
    "Name or service not known",
    "not resolve host",
    "unable to resolve host",
    "Couldn't connect to server",
    "UnknownHostException",
    "EAI_AGAIN",
];
/// Words indicating that a denied system call was a network call.
const SOCKETS: [&str; 4] = ["socket", "Socket", "urlopen", "/dev/tcp"];
/// Words indicating that the denied call was for a Unix socket, which `--network` would not allow either.
const LOCAL_SOCKETS: [&str; 3] = ["AF_UNIX", "socketpair", "multiprocessing/connection.py"];
/// SQLite's message for a file that is denied or missing.
const NO_DATABASE: &str = "unable to open database file";
/// Error messages for a failure to start a process or a thread.
const TOO_MANY: [&str; 3] = ["can't start new thread", "pthread_create failed", "Cannot fork"];
/// Error message for a file that has reached its size limit (EFBIG).
const TOO_LARGE: &str = "File too large";
/// Path fragments that identify library files, as opposed to the job's own Python files.
const LIBRARIES: [&str; 5] = ["/lib/python", "/lib64/python", "/.harness/", "/.wheels/", "<frozen "];

/// Advice for the last denied operation that these lines mention, to be appended to an error.
pub(super) fn denial(command: &Command, lines: &[String]) -> Option<Message> {
    let sandbox = command.sandbox.as_ref()?;
    let mentions = |line: &str, words: &[&str]| words.iter().any(|word| line.contains(word));
    let any_line_mentions = |words: &[&str]| lines.iter().any(|line| mentions(line, words));
    let names_socket = any_line_mentions(&SOCKETS) && !any_line_mentions(&LOCAL_SOCKETS);

    for line in lines.iter().rev() {
        if line.contains(DENIED)
            && let Some(path) = path_in(line)
        {
            return Some(path_advice(command, Path::new(path)).into());
        }

        let is_socket_denied = line.contains(NOT_PERMITTED) && names_socket;
        let is_network = mentions(line, &UNREACHABLE) || is_socket_denied;
        if is_network && !sandbox.network {
            let workers = if command.is_foreign { ", for workers with --processes network" } else { "" };
            return Some(Message::from("; ") + Advice::AllowNetwork + workers);
        }

        if line.contains(TOO_LARGE) && command.limits.scratch < u64::MAX {
            let limit = Size(command.limits.scratch);
            let flags = limit_flags(command, "scratch");
            return Some(format!("; a task may write {limit} ({flags})").into());
        }
        if mentions(line, &TOO_MANY) {
            let limit = command.limits.processes;
            return Some(format!("; the sandbox allows {limit} processes and threads (--task-processes)").into());
        }
        if mentions(line, &[DENIED, NOT_PERMITTED, NO_DATABASE]) {
            return Some(sandbox_advice(command).into());
        }
    }
    None
}

/// The flags that raise a task's limit of "memory" or "scratch".
fn limit_flags(command: &Command, resource: &str) -> Message {
    if command.is_foreign && resource == "memory" {
        Advice::RaiseTaskMemory.into()
    } else if command.is_foreign {
        format!("--task-{resource}, up to the worker's --code-{resource}").into()
    } else {
        format!("--task-{resource}").into()
    }
}

/// Describes why a process died from a signal.
pub(super) fn describe_signal(command: &Command, signal: i32) -> Message {
    let name = match signal {
        _ if signal == Signal::XCPU.as_raw() => {
            let seconds = command.limits.cpu.unwrap_or_default();
            return format!("it was killed because a process used {seconds} s of CPU time, the limit (--task-cpu)")
                .into();
        }
        _ if signal == Signal::XFSZ.as_raw() => {
            let limit = Size(command.limits.scratch);
            let flags = limit_flags(command, "scratch");
            return format!("it was killed because a file reached {limit}, the limit of a task ({flags})").into();
        }
        6 => " (SIGABRT)",
        8 => " (SIGFPE)",
        9 if command.is_foreign => {
            " (SIGKILL), as happens when the worker's pod or machine runs out of memory; give it more, or fewer --slots"
        }
        9 => {
            let problem = "it was killed by signal 9 (SIGKILL), as happens when the machine runs out of memory";
            return Message::advised(problem, Advice::UseFewerThreads);
        }
        11 => " (SIGSEGV)",
        13 => " (SIGPIPE)",
        15 => " (SIGTERM)",
        _ => "",
    };
    format!("it was killed by signal {signal}{name}").into()
}

/// Describes why a process was killed for exceeding a limit. `used` is the measured amount.
pub(super) fn describe_excess(command: &Command, bound: Bound, used: u64) -> Message {
    let size = Size(used);
    let limits = command.limits;
    let reason = match bound {
        Bound::Memory => {
            let limit = Size(limits.memory);
            let flags = limit_flags(command, "memory");
            let problem = format!("it was killed because it used {size} of memory; the limit is {limit} (");
            return Message::from(problem) + flags + ")";
        }
        Bound::Scratch => {
            let limit = Size(limits.scratch);
            let flags = limit_flags(command, "scratch");
            format!("its folder grew to {size}; the limit is {limit} ({flags})")
        }
        Bound::SharedScratch => format!(
            "its folder of {size} was the largest when the worker's tasks exceeded {} together; raise the worker's \
             --scratch, or lower --max-running-tasks",
            Size(limits.shared_scratch.unwrap_or_default())
        ),
        Bound::Processes => {
            format!("it had {used} processes and threads; the limit is {} (--task-processes)", limits.processes)
        }
    };
    format!("it was killed because {reason}").into()
}

/// Advice for an error that the sandbox may have caused; empty without a sandbox.
pub(super) fn sandbox_advice(command: &Command) -> &'static str {
    if command.sandbox.is_none() {
        ""
    } else if command.is_foreign {
        "; the sandbox may be the cause: --processes and --sandbox-read of the worker give code more rights"
    } else {
        "; the sandbox may be the cause: --sandbox-read PATH, --network and --sandbox=off give code more rights"
    }
}

/// Extracts the path from an error message: the last quoted text, or else the text before "Permission denied".
fn path_in(line: &str) -> Option<&str> {
    let path = quoted_text(line).or_else(|| text_before_denial(line))?;
    if path.is_empty() || path.contains(DENIED) {
        return None;
    }
    Some(path)
}

/// The last text in quotes.
fn quoted_text(line: &str) -> Option<&str> {
    for (open, close) in [('\'', '\''), ('‘', '’'), ('"', '"')] {
        if let Some((before_close, _)) = line.rsplit_once(close)
            && let Some((_, quoted)) = before_close.rsplit_once(open)
        {
            return Some(quoted);
        }
    }
    None
}

/// The absolute path, or else the word, that precedes "Permission denied".
fn text_before_denial(line: &str) -> Option<&str> {
    let (text, _) = line.split_once(DENIED)?;
    let text = text.strip_suffix(": ").or(text.strip_suffix(" ("))?;
    // If only one word precedes the error, it is the program's name and not a path.
    let (_, last_word) = text.rsplit_once(' ')?;
    match text.rfind(" /") {
        Some(space) => Some(&text[space + 1..]),
        None => Some(last_word),
    }
}

/// Advice for a denied path, which may be relative to the command's folder.
fn path_advice(command: &Command, named: &Path) -> String {
    let Some(sandbox) = &command.sandbox else { return String::new() };
    let absolute = command.folder.join(named);

    // Do not resolve symlinks on a worker: the advice must not reveal paths that the code did not print itself.
    let path = if command.is_foreign { absolute } else { resolved(&absolute) };
    let is_below = |folders: &[PathBuf]| folders.iter().any(|folder| path.starts_with(resolved(folder)));
    let shown = path.display();
    let folder = path.parent().unwrap_or(&path).display();
    let is_shipped = is_below(std::slice::from_ref(&command.shipped));

    if path.starts_with("/dev/shm") {
        "; the sandbox denies shared memory in /dev/shm: use threads or forked processes, or run with --sandbox=off"
            .into()
    } else if is_shipped && !command.is_foreign {
        format!("; the sandbox keeps shipped files read-only: write to a copy of {}", named.display())
    } else if is_below(&sandbox.owned_folders) || is_below(&sandbox.writable) {
        // The sandbox allows this path, so the file's permissions deny the access.
        sandbox_advice(command).into()
    } else if command.is_foreign {
        format!(
            "; the sandbox denies {shown}: ship it with --file, or start workers with --sandbox-read {shown}; code can \
             write only in its own folder"
        )
    } else if !path.exists() {
        // Reading a missing file would fail with ENOENT instead, so the code must have tried to create the file.
        format!("; the sandbox denies creating {shown}: add --sandbox-write {folder}")
    } else if sandbox.can_read(&path) {
        format!("; the sandbox denies writing {shown}: add --sandbox-write {shown}")
    } else {
        format!("; the sandbox denies {shown}: add --sandbox-read {shown}, or --sandbox-write to change it")
    }
}

/// Resolves the symlinks in `path`. Its last component need not exist.
fn resolved(path: &Path) -> PathBuf {
    if let Ok(real) = path.canonicalize() {
        return real;
    }
    if let Some(parent) = path.parent()
        && let Ok(real_parent) = parent.canonicalize()
        && let Some(name) = path.file_name()
    {
        return real_parent.join(name);
    }
    path.into()
}

/// Advice if these lines report a missing file or module.
pub(super) fn missing(lines: &[String]) -> Option<String> {
    let is_missing = |line: &String| line.contains("No such file") || line.contains("No module named");
    if !lines.iter().any(is_missing) {
        return None;
    }
    Some("; ship missing files with --file".into())
}

/// The location of a crash in the job's Python code, from the stack that `faulthandler` prints, innermost call first.
/// Also moves the line that names the kind of crash to the end, because errors show the last line.
pub(super) fn crash(lines: &mut [String]) -> Option<String> {
    let location = lines.iter().find_map(|line| user_frame(line));

    if let Some(index) = lines.iter().rposition(|line| line.starts_with("Fatal Python error")) {
        lines[index..].rotate_left(1);
    }
    location
}

/// The location in a line of `faulthandler`'s stack, unless it is in a library.
fn user_frame(line: &str) -> Option<String> {
    let frame = line.strip_prefix("  File \"")?;
    let (path, position) = frame.split_once("\", line ")?;
    let (number, function) = position.split_once(" in ")?;

    // Ordinary tracebacks have a comma after the number.
    let is_ordinary_traceback = number.parse::<u32>().is_err();
    let is_library = LIBRARIES.iter().any(|part| path.contains(part));
    if is_ordinary_traceback || is_library {
        return None;
    }

    let name = path.rsplit('/').next()?;
    Some(format!(" ({name}, line {number}, in {function})"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_are_found_in_the_messages_of_common_programs() {
        for (line, path) in [
            ("PermissionError: [Errno 13] Permission denied: '/a/b c'", Some("/a/b c")),
            ("PermissionError: [Errno 13] Permission denied", None),
            ("cat: /a/b c: Permission denied", Some("/a/b c")),
            ("sh: 1: cannot create b: Permission denied", Some("b")),
            ("ls: cannot open directory ‘/a’: Permission denied", Some("/a")),
            ("Can't open /a/b: Permission denied at map.pl line 3.", Some("/a/b")),
            ("java.io.FileNotFoundException: /a/b (Permission denied)", Some("/a/b")),
            ("tool: Permission denied", None),
        ] {
            assert_eq!(path_in(line), path, "{line}");
        }
    }
}

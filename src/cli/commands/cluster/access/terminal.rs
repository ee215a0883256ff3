//! Reads secrets from the terminal, without echo, or line by line from standard input. Secrets are zeroed when they are
//! dropped.

use std::io::{self, IsTerminal as _, Write as _};

use clap::ArgMatches;
use rustix::io::Errno;
use rustix::stdio::stdin;
use rustix::termios::{LocalModes, OptionalActions, SpecialCodeIndex, Termios, tcgetattr, tcsetattr};
use zeroize::Zeroizing;

use crate::cli::output::Failure;

/// Initial capacity of a line, in bytes. Passwords fit, so the buffer is never reallocated, which would leave a copy
/// of the password in freed memory.
const LINE_CAPACITY: usize = 4 << 10;
/// Maximum length of a line, in bytes.
const MAX_LINE: usize = 64 << 10;

/// A text that is overwritten with zeros when it is dropped.
pub(super) type Secret = Zeroizing<String>;

/// Reads the next line of standard input, without its line ending. `None` at the end of the input. Reads byte by byte,
/// so that no later lines are consumed.
pub(in crate::cli::commands::cluster) fn line() -> Result<Option<Secret>, Failure> {
    line_until(None)
}

/// Reads a line like `line`. Reading the byte `interrupt`, the terminal's Ctrl-C character, aborts the command.
fn line_until(interrupt: Option<u8>) -> Result<Option<Secret>, Failure> {
    let mut line = Zeroizing::new(Vec::<u8>::with_capacity(LINE_CAPACITY));
    loop {
        let mut byte = [0_u8];
        match rustix::io::read(stdin(), &mut byte) {
            Err(Errno::INTR) => {}
            Err(e) => return Err(Failure::System("read standard input", e.into())),
            Ok(0) if line.is_empty() => return Ok(None),
            Ok(0) => break,
            Ok(_) if byte[0] == b'\n' => break,
            Ok(_) if Some(byte[0]) == interrupt => return Err(Failure::Interrupted { begun: false }),
            Ok(_) if line.len() == MAX_LINE => {
                return Err(Failure::Usage(format!("a line of standard input has more than {MAX_LINE} bytes")));
            }
            Ok(_) => line.push(byte[0]),
        }
    }

    line.pop_if(|last| *last == b'\r');
    let text = String::from_utf8(std::mem::take(&mut *line));
    let text = text.map_err(|_| Failure::Usage("a line of standard input is not UTF-8".into()))?;
    Ok(Some(Zeroizing::new(text)))
}

fn ask(prompt: &str) {
    // Ignore write errors. If the prompt is not shown, the user simply does not answer it.
    let _ = io::stderr().write_all(prompt.as_bytes()).and_then(|()| io::stderr().flush());
}

fn require_terminal(advice: &str) -> Result<(), Failure> {
    if !io::stdin().is_terminal() {
        return Err(Failure::Usage(format!("standard input is not a terminal; {advice}")));
    }
    Ok(())
}

/// Asks for a text that is echoed while the user types it.
pub(super) fn read_echoed(prompt: &str, advice: &str) -> Result<String, Failure> {
    require_terminal(advice)?;
    ask(prompt);
    let line = line()?.ok_or(Failure::Interrupted { begun: false })?;
    Ok(line.trim().to_string())
}

/// Turns off the terminal's echo until it is dropped. Ctrl-C is read as a byte that ends the line, not sent as a
/// signal, so that the terminal's settings are always restored.
///
/// `rpassword` does not fit: it shows the prompt before it turns the echo off, drops tabs, leaves copies as its buffer
/// grows, and needs a controlling terminal, which `su -c` does not give.
struct HiddenInput {
    before: Termios,
    interrupt: Option<u8>,
}

impl HiddenInput {
    fn begin() -> io::Result<Self> {
        let before = tcgetattr(stdin())?;
        let mut settings = before.clone();
        let key = before.special_codes[SpecialCodeIndex::VINTR];

        // 0 means that the terminal has no interrupt key.
        let interrupt = if key == 0 { None } else { Some(key) };
        settings.local_modes.remove(LocalModes::ECHO);
        if let Some(key) = interrupt {
            settings.local_modes.remove(LocalModes::ISIG);
            settings.special_codes[SpecialCodeIndex::VEOL] = key;
        }

        tcsetattr(stdin(), OptionalActions::Now, &settings)?;
        Ok(Self { before, interrupt })
    }
}

impl Drop for HiddenInput {
    fn drop(&mut self) {
        // If the terminal is gone, there is nothing to restore.
        let _ = tcsetattr(stdin(), OptionalActions::Now, &self.before);
    }
}

fn read_hidden(prompt: &str) -> Result<Secret, Failure> {
    require_terminal("pass the password on standard input with --password-stdin")?;
    let hidden_input = HiddenInput::begin().map_err(|e| Failure::System("turn off the terminal's echo", e))?;
    ask(prompt);
    let line = line_until(hidden_input.interrupt);
    drop(hidden_input);
    ask("\n");
    line?.ok_or(Failure::Interrupted { begun: false })
}

/// Source of passwords: standard input or the terminal.
pub(super) struct Passwords {
    stdin: bool,
}

impl Passwords {
    /// Reads from standard input if `--password-stdin` is given, and otherwise from the terminal.
    pub(super) fn of(matches: &ArgMatches) -> Self {
        Self { stdin: matches.get_flag("password-stdin") }
    }

    /// Whether passwords are read from standard input.
    pub(super) fn is_stdin(&self) -> bool {
        self.stdin
    }

    /// Reads an existing password.
    pub(super) fn read_existing(&self, prompt: &str) -> Result<Secret, Failure> {
        if !self.stdin {
            return read_hidden(prompt);
        }
        let missing =
            || Failure::Usage("standard input ended before the password; write it on a line of its own".into());
        line()?.filter(|line| !line.is_empty()).ok_or_else(missing)
    }

    /// Reads a new password. On a terminal it has to be typed twice.
    pub(super) fn read_new(&self, prompt: &str) -> Result<Secret, Failure> {
        let first = self.read_existing(prompt)?;
        if self.stdin {
            return Ok(first);
        }

        let repeated = read_hidden("again: ")?;
        if *repeated != *first {
            return Err(Failure::Usage("the two passwords differ; the password was not changed".into()));
        }
        Ok(first)
    }
}

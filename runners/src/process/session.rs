//! Drives the process that runs an attempt: writes its input, and reads its output and standard error. All I/O happens
//! on the calling thread, with poll(2). A supervisor starts and kills the process, and reports how it ended.

use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::time::{Duration, Instant};

use gristmill_engine::error::{Error, Message};
use gristmill_engine::runner::{AttemptError, Counters, Failed};
use rustix::event::{PollFd, PollFlags, Timespec};
use rustix::io::Errno;
use rustix::pipe::PipeFlags;
use rustix::process::Signal;

use super::bell::Bell;
use super::link::Supervisor;
use super::plan::{End, SupervisorReport};
use super::stderr::StderrLog;
use super::template::Template;
use super::{Command, causes, mistakes};

/// Longest wait before checking whether the job was stopped.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Size of the pipes in bytes, if the system allows it.
const PIPE_SIZE: usize = 1 << 20;
/// Size of the read buffer in bytes.
const BUFFER_SIZE: usize = 256 << 10;
/// How long to wait for more standard error after the code has exited. Processes that it left behind may hold the pipe
/// open without ever writing to it.
const LINGER: Duration = Duration::from_secs(5);
/// Maximum blocks read from standard error after a failure.
const MAX_READS: usize = 16;
/// The exit codes by which shells report SIGXCPU and SIGXFSZ: 128 plus the signal's number.
const SHELL_CODE_XCPU: i32 = 128 + Signal::XCPU.as_raw();
const SHELL_CODE_XFSZ: i32 = 128 + Signal::XFSZ.as_raw();

/// When to stop waiting for a process.
#[derive(Clone, Copy)]
pub(crate) struct Wait<'w> {
    pub(crate) timeout: Duration,
    pub(crate) bell: Option<&'w Bell>,
}

impl Wait<'_> {
    pub(crate) const USUAL: Self = Self { timeout: POLL_INTERVAL, bell: None };
}

/// A running process. Dropping it kills the process and all its descendants.
pub(crate) struct Process {
    supervisor: Supervisor,
    /// Whether the supervisor has reported that no process is left.
    idle: bool,
    pub(super) command: Command,
    /// Advice for a mistake in the command. It replaces all other advice.
    mistake: Option<&'static str>,
    input: Option<OwnedFd>,
    output: Option<OwnedFd>,
    error: Option<OwnedFd>,
    unread: u64,
    stderr: StderrLog,
    /// Lines of standard error to show to the user. `take_lines` drains them.
    shown: Vec<String>,
    /// Start of the idle timeout: the time of the last input or output. It is moved forward by the time spent outside
    /// of `exchange` and `finish`, so that the process is not blamed for the caller's delays.
    last_activity: Instant,
    /// When `exchange` or `finish` last returned.
    returned_at: Option<Instant>,
    /// How the process ended; `None` while it runs.
    end: Option<End>,
    buffer: Vec<u8>,
}

impl Process {
    /// Starts a process.
    ///
    /// # Errors
    /// Fails if the machine cannot start the supervisor. A missing program is reported later.
    pub(crate) fn begin(command: &Command) -> Result<Self, AttemptError> {
        if command.words.is_empty() {
            return Err(failed("its command is empty").into());
        }

        let start = || {
            let mut process = Self::new(command, Supervisor::start(command)?);
            process.start()?;
            Ok(process)
        };
        start().map_err(|source| start_failed(command, source))
    }

    /// Like [`Process::begin`], for a command without a sandbox or limits. The process is forked from a template, and
    /// cannot restart.
    pub(crate) fn fork(command: &Command, template: &Template) -> Result<Self, AttemptError> {
        let start = || {
            let (supervisor, theirs) = Supervisor::unstarted()?;
            let mut process = Self::new(command, supervisor);
            let streams = process.open_pipes()?;
            template.fork(command, &process.variables()?, streams.each_ref().map(AsFd::as_fd), &theirs)?;
            process.supervisor.send_plan(command)?;
            process.idle = false;
            Ok(process)
        };
        start().map_err(|source| start_failed(command, source))
    }

    fn new(command: &Command, supervisor: Supervisor) -> Self {
        Self {
            supervisor,
            idle: true,
            command: command.clone(),
            mistake: mistakes::advice(&command.words, &command.folder),
            input: None,
            output: None,
            error: None,
            unread: 0,
            stderr: StderrLog::new(command.prefix.clone()),
            shown: Vec::new(),
            last_activity: Instant::now(),
            returned_at: None,
            end: None,
            buffer: vec![0; BUFFER_SIZE],
        }
    }

    /// Resident memory of the process and all its descendants, in bytes. It is 0 for one that was forked.
    pub(crate) fn memory(&self) -> u64 {
        let pids = self.supervisor.pid().map(super::tree::descendants_of);
        super::tree::used(&pids.unwrap_or_default()).memory
    }

    /// Applies `change` to the command, and starts a new process. `change` must not affect the supervisor's plan or
    /// `PATH`. The supervisor must be idle.
    ///
    /// # Errors
    /// Fails if the pipes cannot be created, or the supervisor is gone.
    pub(crate) fn restart(&mut self, change: impl FnOnce(&mut Command)) -> io::Result<()> {
        change(&mut self.command);
        self.stderr = StderrLog::new(self.command.prefix.clone());
        self.start()
    }

    fn start(&mut self) -> io::Result<()> {
        let variables = self.variables()?;
        let streams = self.open_pipes()?;
        self.supervisor.request(&variables, &streams.each_ref().map(AsFd::as_fd))?;
        self.idle = false;
        self.end = None;
        self.unread = 0;
        self.begin_attempt();
        Ok(())
    }

    /// The command's environment, with a NUL after each `NAME=VALUE`.
    fn variables(&self) -> io::Result<Vec<u8>> {
        let mut variables = Vec::new();
        for (name, value) in &self.command.environment {
            if name.as_bytes().contains(&0) || value.as_bytes().contains(&0) {
                return Err(io::Error::other(format!("the variable {} contains NUL", name.to_string_lossy())));
            }
            for part in [name.as_bytes(), b"=", value.as_bytes(), b"\0"] {
                variables.extend_from_slice(part);
            }
        }
        Ok(variables)
    }

    /// Returns the standard streams for a new process.
    fn open_pipes(&mut self) -> io::Result<[OwnedFd; 3]> {
        let pipe = || rustix::pipe::pipe_with(PipeFlags::CLOEXEC);
        let (stdin, input) = pipe()?;
        let (output, stdout) = pipe()?;
        let (error, stderr) = pipe()?;
        for pipe in [&input, &output, &error] {
            // Make our ends of the pipes non-blocking. Otherwise a read or write could block forever.
            rustix::io::ioctl_fionbio(pipe, true)?;
        }

        for pipe in [&input, &output] {
            // A larger pipe only improves speed, so an error is ignored.
            let _ = rustix::pipe::fcntl_setpipe_size(pipe, PIPE_SIZE);
        }

        self.input = Some(input);
        self.output = Some(output);
        self.error = Some(error);
        Ok([stdin, stdout, stderr])
    }

    /// Waits until a pipe is ready, then reads or writes as much as possible without blocking. Returns how many bytes
    /// of `input` were consumed.
    fn step(&mut self, input: &[u8], out: &mut Vec<u8>, wait: Wait<'_>) -> Result<usize, Failed> {
        let mut fds = Vec::with_capacity(5);
        if let Some(bell) = wait.bell {
            fds.push((Descriptor::Bell, bell.as_fd(), PollFlags::IN));
        }
        if let Some(pipe) = &self.input
            && !input.is_empty()
        {
            fds.push((Descriptor::Input, pipe.as_fd(), PollFlags::OUT));
        }
        if let Some(pipe) = &self.output {
            fds.push((Descriptor::Output, pipe.as_fd(), PollFlags::IN));
        }
        if let Some(pipe) = &self.error {
            fds.push((Descriptor::Error, pipe.as_fd(), PollFlags::IN));
        }
        if self.end.is_none() {
            fds.push((Descriptor::End, self.supervisor.as_fd(), PollFlags::IN));
        }

        // If the process has closed its standard input, discard `input` at once instead of waiting for output.
        let timeout = if self.input.is_none() && !input.is_empty() { Duration::ZERO } else { wait.timeout };
        let ready =
            poll(&fds, timeout.min(POLL_INTERVAL)).map_err(|e| failed(&format!("waiting for it failed: {e}")))?;
        let mut taken = 0;

        for descriptor in ready {
            match descriptor {
                Descriptor::Input => taken = self.write_input(input)?,
                Descriptor::Output => self.read_output(out)?,
                Descriptor::Error => self.read_stderr()?,
                Descriptor::End => {
                    self.poll_end()?;
                }
                Descriptor::Bell => {}
            }
        }

        if self.input.is_none() && !input.is_empty() {
            // The process may have ended successfully before reading all input, as `head` does.
            if let Some(status) = self.poll_end()? {
                self.outcome(status)?;
            }
            return Ok(input.len());
        }

        self.check_idle_timeout()?;
        Ok(taken)
    }

    /// Excludes the time since `exchange` or `finish` last returned from the idle timeout.
    fn resume_idle_timer(&mut self) {
        if let Some(returned_at) = self.returned_at.take() {
            self.last_activity += returned_at.elapsed();
        }
    }

    fn write_input(&mut self, input: &[u8]) -> Result<usize, Failed> {
        let Some(pipe) = &self.input else { return Ok(0) };
        match rustix::io::write(pipe, input) {
            Ok(n) => {
                self.last_activity = Instant::now();
                self.unread = rustix::io::ioctl_fionread(pipe).unwrap_or(0);
                Ok(n)
            }
            Err(Errno::AGAIN | Errno::INTR) => Ok(0),
            Err(Errno::PIPE) => {
                self.input = None;
                Ok(0)
            }
            Err(e) => Err(failed(&format!("writing its input failed: {e}"))),
        }
    }

    fn read_output(&mut self, out: &mut Vec<u8>) -> Result<(), Failed> {
        let Some(pipe) = &self.output else { return Ok(()) };
        out.reserve(BUFFER_SIZE);
        match rustix::io::read(pipe, rustix::buffer::spare_capacity(out)) {
            Ok(0) => self.output = None,
            Ok(_) => self.last_activity = Instant::now(),
            Err(Errno::AGAIN | Errno::INTR) => {}
            Err(e) => return Err(failed(&format!("reading its output failed: {e}"))),
        }
        Ok(())
    }

    fn read_stderr(&mut self) -> Result<(), Failed> {
        let Some(pipe) = &self.error else { return Ok(()) };
        let shown = &mut self.shown;
        match rustix::io::read(pipe, &mut self.buffer[..]) {
            Ok(0) => {
                self.error = None;
                self.stderr.end(&mut |line| shown.push(line.into()));
            }
            Ok(n) => {
                self.stderr.parse(&self.buffer[..n], &mut |line| shown.push(line.into()));
                self.last_activity = Instant::now();
            }
            Err(Errno::AGAIN | Errno::INTR) => {}
            Err(e) => return Err(failed(&format!("reading its standard error failed: {e}"))),
        }
        Ok(())
    }

    /// How the process ended, or `None` if it is still running. If processes that it left behind exceed a limit later,
    /// that failure replaces the result.
    fn poll_end(&mut self) -> Result<Option<End>, Failed> {
        while !self.idle
            && let Some(report) = self.supervisor.report()
        {
            match report {
                SupervisorReport::Ended(end) => self.end = Some(end),
                SupervisorReport::Idle => self.idle = true,
                SupervisorReport::NoSandbox(reason) => {
                    let advice = causes::sandbox_advice(&self.command);
                    return Err(
                        self.failure(format!("it was not started, because its sandbox failed: {reason}{advice}"))
                    );
                }
            }
        }

        match self.end {
            None if self.supervisor.gone && self.supervisor.pid().is_none() => {
                Err(self.failure("its supervisor was killed, or the process that imports its libraries has crashed"))
            }
            None if self.supervisor.gone => Err(self.failure("its supervisor was killed")),
            end => Ok(end),
        }
    }

    /// Whether the process and all its descendants have ended, so that the supervisor can start another.
    pub(crate) fn is_idle(&self) -> bool {
        self.idle
    }

    /// Decides whether the process has failed. The failure includes the last lines of standard error.
    fn outcome(&mut self, end: End) -> Result<(), Failed> {
        let what: Message = match end {
            End::Code(0) => return Ok(()),
            End::Code(_) if !self.command.fails_on_exit_code => return Ok(()),
            End::Code(SHELL_CODE_XCPU) => return self.outcome(End::Signal(Signal::XCPU.as_raw())),
            End::Code(SHELL_CODE_XFSZ) => return self.outcome(End::Signal(Signal::XFSZ.as_raw())),
            End::Code(code) => format!("it exited with code {code}").into(),
            End::NotStarted(error) => {
                let is_denied = error == Errno::ACCESS.raw_os_error();
                let advice = if is_denied { causes::sandbox_advice(&self.command) } else { "" };
                let error = io::Error::from_raw_os_error(error);
                let remedy = if self.mistake.is_some() { "" } else { remedy(&error) };
                format!("cannot start '{}': {error}{remedy}{advice}", self.command.words[0]).into()
            }
            End::Signal(signal) => causes::describe_signal(&self.command, signal),
            End::LimitExceeded(bound, used) => causes::describe_excess(&self.command, bound, used),
        };
        Err(self.failure(what))
    }

    /// Ends the process, and returns a failure with the last lines of its standard error.
    fn failure(&mut self, what: impl Into<Message>) -> Failed {
        let (status, mut last_lines) = self.kill_and_read_stderr();
        let location = causes::crash(&mut last_lines).unwrap_or_default();
        let advice = self.mistake.map_or_else(|| self.command.advice(&last_lines), Message::from);
        Failed { what: what.into() + location + status + advice, words: last_lines }
    }

    /// Kills the process. Returns its last status, formatted for an error message, and the last lines of its standard
    /// error.
    fn kill_and_read_stderr(&mut self) -> (String, Vec<String>) {
        self.kill();
        let shown = &mut self.shown;

        // Bound the number of reads: a process that survived the kill might write forever.
        for _ in 0..MAX_READS {
            let Some(pipe) = &self.error else { break };
            let Ok(n @ 1..) = rustix::io::read(pipe, &mut self.buffer[..]) else { break };
            self.stderr.parse(&self.buffer[..n], &mut |line| shown.push(line.into()));
        }

        self.stderr.end(&mut |line| shown.push(line.into()));
        let status =
            self.stderr.status.as_ref().map_or(String::new(), |status| format!(" (its last status: {status})"));
        (status, self.stderr.last_lines.iter().cloned().collect())
    }

    fn check_idle_timeout(&mut self) -> Result<(), Failed> {
        match self.command.idle_timeout {
            Some(idle_timeout) if self.last_activity.elapsed() > idle_timeout => {
                let seconds = idle_timeout.as_secs_f64();
                let what = format!("it was killed because it had no input, output or messages for {seconds} s");
                Err(self.failure(what))
            }
            _ => Ok(()),
        }
    }

    /// Lines of standard error that arrived since the last call and are to be shown.
    pub(crate) fn take_lines(&mut self) -> std::vec::Drain<'_, String> {
        self.shown.drain(..)
    }

    /// Whether the code has ended successfully.
    ///
    /// # Errors
    /// Returns the failure if the code has failed.
    pub(crate) fn has_ended(&mut self) -> Result<bool, Failed> {
        let Some(end) = self.poll_end()? else { return Ok(false) };
        self.outcome(end)?;
        Ok(true)
    }

    /// Reads the rest of the process's output, without waiting.
    pub(crate) fn drain(&mut self, out: &mut Vec<u8>) {
        while self.output.is_some() {
            let len_before = out.len();
            let read = self.read_output(out);
            if read.is_err() || out.len() == len_before {
                return;
            }
        }
    }

    /// Reads the standard error that has arrived, without waiting for more. Treats an unterminated line as complete.
    pub(crate) fn settle(&mut self) {
        self.read_lines();
        let shown = &mut self.shown;
        self.stderr.end(&mut |line| shown.push(line.into()));
    }

    /// Like [`Process::settle`], but keeps an unfinished line buffered.
    pub(crate) fn read_lines(&mut self) {
        for _ in 0..MAX_READS {
            let Some(pipe) = &self.error else { break };
            let has_data = rustix::io::ioctl_fionread(pipe).is_ok_and(|n| n > 0);
            if !has_data {
                break;
            }

            let read = self.read_stderr();
            if read.is_err() {
                break;
            }
        }
    }

    /// Begins another attempt in the same process. Forgets earlier messages and idle time.
    pub(crate) fn begin_attempt(&mut self) {
        self.stderr.forget();
        self.last_activity = Instant::now();
        self.returned_at = None;
    }

    /// Counters that the code reported on standard error since the attempt began.
    pub(crate) fn counters(&mut self) -> Counters {
        std::mem::take(&mut self.stderr.counters)
    }

    /// Sets the status, for code that reports it by other means than standard error.
    pub(crate) fn set_status(&mut self, status: &str) {
        self.stderr.status = Some(status.into());
    }

    /// Kills the process, and builds the error for a failure that the code itself reported. `words` are appended to the
    /// last lines of its standard error.
    pub(crate) fn failed(&mut self, what: Message, words: Vec<String>) -> Failed {
        let (status, mut lines) = self.kill_and_read_stderr();
        lines.extend(words);
        let advice = causes::denial(&self.command, &lines).unwrap_or_default();
        Failed { what: what + status + advice, words: lines }
    }

    /// Closes the standard input of the process.
    pub(crate) fn close_input(&mut self) {
        self.input = None;
    }

    /// Waits briefly for the process to end, and returns whether it has, in any way. Discards its output.
    pub(crate) fn await_end(&mut self) -> bool {
        let has_ended = self.end.is_some() || self.exchange(&[], &mut Vec::new()).is_err() || self.end.is_some();
        if has_ended {
            self.settle();
        }
        has_ended
    }

    /// Ends the process and all processes that it started.
    pub(crate) fn kill(&mut self) {
        self.supervisor.end();
    }
}

/// The methods of the engine's `Session`.
impl Process {
    /// See `Session::exchange`.
    pub(crate) fn exchange(&mut self, input: &[u8], out: &mut Vec<u8>) -> Result<usize, Failed> {
        self.exchange_within(input, out, Wait::USUAL)
    }

    pub(crate) fn exchange_within(&mut self, input: &[u8], out: &mut Vec<u8>, wait: Wait<'_>) -> Result<usize, Failed> {
        self.resume_idle_timer();
        let taken = self.step(input, out, wait)?;
        self.returned_at = Some(Instant::now());
        Ok(taken)
    }

    /// See `Session::so_far`.
    pub(crate) fn so_far(&self) -> (&Counters, Option<&str>) {
        (&self.stderr.counters, self.stderr.status.as_deref())
    }

    /// See `Session::finish`.
    pub(crate) fn finish(&mut self, out: &mut Vec<u8>) -> Result<Option<Counters>, Failed> {
        self.resume_idle_timer();
        let mut end = self.poll_end()?;
        if let Some(pipe) = self.input.take() {
            // After closing the pipe, we can no longer measure how much input is unread. If the process is still
            // running, assume that it will read everything.
            self.unread = if end.is_some() { rustix::io::ioctl_fionread(&pipe).unwrap_or(0) } else { 0 };
            self.last_activity = Instant::now();
        }

        let has_open_pipe = self.output.is_some() || self.error.is_some();
        if has_open_pipe || end.is_none() {
            self.step(&[], out, Wait::USUAL)?;
            end = self.poll_end()?;
        }

        // Processes that the code left behind may still produce output, so wait until standard output is closed. Wait
        // for standard error only until it has been quiet for `LINGER`.
        let stderr_is_done = self.error.is_none() || self.last_activity.elapsed() > LINGER;
        let is_silent = self.output.is_none() && stderr_is_done;
        if is_silent && let Some(end) = end {
            self.outcome(end)?;
            let counters = std::mem::take(&mut self.stderr.counters);
            return Ok(Some(counters));
        }

        self.returned_at = Some(Instant::now());
        Ok(None)
    }

    /// See `Session::unread`.
    pub(crate) fn unread(&self) -> u64 {
        match &self.input {
            Some(pipe) => rustix::io::ioctl_fionread(pipe).unwrap_or(self.unread),
            None => self.unread,
        }
    }
}

#[derive(Clone, Copy)]
enum Descriptor {
    Input,
    Output,
    Error,
    End,
    Bell,
}

/// Waits until one of the descriptors is ready, for `wait` at most.
fn poll(fds: &[(Descriptor, BorrowedFd<'_>, PollFlags)], wait: Duration) -> io::Result<Vec<Descriptor>> {
    let mut polled: Vec<PollFd<'_>> = fds.iter().map(|(_, fd, flags)| PollFd::new(fd, *flags)).collect();
    let wait = Timespec { tv_sec: wait.as_secs() as i64, tv_nsec: i64::from(wait.subsec_nanos()) };
    match rustix::event::poll(&mut polled, Some(&wait)) {
        Ok(_) => {}
        Err(Errno::INTR) => return Ok(Vec::new()),
        Err(e) => return Err(e.into()),
    }

    let mut ready = Vec::new();
    for (result, (descriptor, ..)) in polled.iter().zip(fds) {
        if !result.revents().is_empty() {
            ready.push(*descriptor);
        }
    }
    Ok(ready)
}

fn start_failed(command: &Command, source: io::Error) -> AttemptError {
    Error::Write { action: "start a supervisor for", path: command.folder.clone(), source }.into()
}

fn failed(what: &str) -> Failed {
    Failed { what: what.into(), words: Vec::new() }
}

/// Advice for a program that cannot be started.
fn remedy(e: &io::Error) -> &'static str {
    match e.kind() {
        io::ErrorKind::NotFound => {
            "; install the program, ship it with -file FILE, or correct the interpreter in its first line"
        }
        io::ErrorKind::PermissionDenied => "; make it executable",
        _ if e.raw_os_error() == Some(Errno::NOEXEC.raw_os_error()) => {
            "; add a '#!' line, or name the interpreter, as in 'python3 FILE'"
        }
        _ => "",
    }
}

//! The supervisor of user code: this program, started again as `__supervise` with a socket (`link`) as standard input.
//!
//! The supervisor creates the sandbox once. For each request it starts the code in the sandbox, with the request's
//! standard streams, and then closes its own copies of those streams. It is a subreaper, so it adopts all processes
//! that the code leaves behind. This lets it find all of them and measure their total resource usage. It kills them
//! when they exceed a limit, on SIGTERM, and when the socket is closed. It reports the code's exit immediately, but
//! accepts the next request only when no process is left.
//!
//! As `__supervise PID`, it watches only that process, which a `template` has made its child.
//!
//! The parent process handles input, output and time limits, and interprets the code's exit status.

use std::cell::LazyCell;
use std::ffi::OsString;
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{self, Receiver, SyncSender};
use std::time::{Duration, Instant};

use rustix::event::{PollFd, PollFlags, Timespec};
use rustix::io::Errno;
use rustix::process::{Pid, PidfdFlags, WaitOptions};

use super::child::Program;
use super::fork_server::ForkServer;
use super::plan::{Bound, End, Plan, SupervisorReport};
use super::{clock, disk, link, tree};
use crate::sandbox::{Identity, Limits};

/// The command that runs this program as a supervisor.
pub(crate) const COMMAND: &str = "__supervise";

/// Interval between checks of memory and processes.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Interval between measurements of the folder's size.
const DISK_INTERVAL: Duration = Duration::from_millis(500);
/// Timeout for killed processes to disappear.
const KILL_TIMEOUT: Duration = Duration::from_secs(30);
/// Headroom in the process limit, for processes that other code of the same user starts while a task runs.
const SPARE_PROCESSES: u64 = 4096;

/// Runs the supervisor if the first argument is `__supervise`. Otherwise returns `None`.
pub fn run_if_requested(mut arguments: impl Iterator<Item = OsString>) -> Option<ExitCode> {
    if arguments.nth(1)? != COMMAND {
        return None;
    }
    let pid_of = |argument: OsString| Pid::from_raw(argument.to_str()?.parse().ok()?);
    let forked = arguments.next().and_then(pid_of);
    Some(if supervise(forked).is_ok() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn supervise(forked: Option<Pid>) -> io::Result<()> {
    super::child::reset_inherited_state()?;
    let socket = UnixStream::from(rustix::stdio::stdin().try_clone_to_owned()?);
    let plan = receive_plan(&socket)?;
    let got_sigterm = Arc::new(AtomicBool::new(false));
    signal_hook::flag::register(signal_hook::consts::SIGTERM, got_sigterm.clone())?;
    rustix::process::set_child_subreaper(Some(rustix::process::getpid()))?;

    // Declared before `watch`, because the code is killed when its thread ends.
    let starter = LazyCell::new(|| Starter::new(&plan));

    // Dropping `watch` ends all remaining processes, so none of them survives an error here.
    let mut watch = Watch {
        plan: &plan,
        child: forked,
        server: None,
        is_forked: false,
        all_ended: forked.is_none(),
        disk_measured_at: Instant::now(),
        cpu_times: Vec::new(),
    };
    if forked.is_some() {
        return watch.until_idle(&socket, &got_sigterm).map(drop);
    }

    loop {
        // SIGTERM interrupts this wait, and so ends an idle supervisor.
        rustix::event::poll(&mut [PollFd::new(&socket, PollFlags::IN)], None)?;
        let (environment, streams) = link::receive(&socket)?;
        let streams = streams.try_into().map_err(|_| io::ErrorKind::InvalidData)?;
        let started = match &*starter {
            Ok(starter) => watch.start(starter, environment, streams),
            Err(report) => Err(report.clone()),
        };
        if let Err(report) = started {
            return link::report(&socket, &[report]);
        }

        let is_idle = watch.until_idle(&socket, &got_sigterm)?;
        if !is_idle {
            return Ok(());
        }
    }
}

fn receive_plan(socket: &UnixStream) -> io::Result<Plan> {
    let (json, _) = link::receive(socket)?;
    Ok(serde_json::from_slice(&json)?)
}

/// The sandboxed thread that starts the code. Its processes inherit the sandbox, and are killed when the thread ends.
struct Starter {
    identity: Identity,
    /// The environment and the standard streams of each process to start.
    requests: SyncSender<(Vec<u8>, [OwnedFd; 3])>,
    started: Receiver<Result<Pid, SupervisorReport>>,
}

impl Starter {
    fn new(plan: &Plan) -> Result<Self, SupervisorReport> {
        let (identity, other_processes) = prepare_user(plan)?;
        let rlimits = plan.limits.rlimits(other_processes);
        let program = Program::new(&plan.words, &plan.folder, rlimits);
        let mut program = program.ok_or(SupervisorReport::Ended(End::NotStarted(0)))?;
        let sandbox = plan.sandbox.clone();
        let (requests, requested) = mpsc::sync_channel::<(Vec<u8>, [OwnedFd; 3])>(1);
        let (replies, started) = mpsc::sync_channel(1);
        std::thread::spawn(move || {
            let entered = match sandbox {
                Some(sandbox) => sandbox.enter(identity),
                None => Ok(()),
            };
            if let Err(reason) = entered {
                let _ = replies.send(Err(SupervisorReport::NoSandbox(reason)));
                return;
            }

            // Each iteration drops its streams. If we kept the write end of a pipe open, its reader would never see
            // EOF.
            for (environment, streams) in requested {
                let child = program.start(&environment, &streams);
                let reply = child.map_err(|e| SupervisorReport::Ended(End::NotStarted(e.raw_os_error())));
                let _ = replies.send(reply);
            }
        });
        Ok(Self { identity, requests, started })
    }

    /// Starts the code.
    fn start(&self, environment: Vec<u8>, streams: [OwnedFd; 3]) -> Result<Pid, SupervisorReport> {
        // If the thread has exited, it has already sent the reason, so a send error can be ignored.
        let _ = self.requests.send((environment, streams));
        let panicked = |_| Err(SupervisorReport::NoSandbox("the thread that starts the code panicked".into()));
        self.started.recv().unwrap_or_else(panicked)
    }
}

/// Chooses the user that runs the code, and gives that user ownership of the task's folder. Also returns the number of
/// processes outside of this task that the user's process limit must allow for.
fn prepare_user(plan: &Plan) -> Result<(Identity, u64), SupervisorReport> {
    let identity = match &plan.sandbox {
        None => Identity::Same,
        Some(sandbox) if sandbox.writable.is_empty() => Identity::choose(std::process::id()),
        // With a writable folder, all tasks run as the same user, so that each can open the files that earlier tasks
        // left there.
        Some(_) => Identity::choose(0),
    };
    for folder in plan.sandbox.iter().flat_map(|sandbox| &sandbox.owned_folders) {
        identity
            .chown_folder(folder)
            .map_err(|e| SupervisorReport::NoSandbox(format!("cannot change the owner of its folder: {e}")))?;
    }

    // `RLIMIT_NPROC` counts all processes of a user, not just those of this task. So the kernel's limit only stops fork
    // bombs, and the supervisor enforces the task's own limit.
    let shares_user = plan.sandbox.as_ref().is_some_and(|sandbox| !sandbox.writable.is_empty());
    let other_processes = match identity {
        Identity::Same => tree::threads_of_user() + SPARE_PROCESSES,
        Identity::Own(_) if shares_user => SPARE_PROCESSES,
        Identity::Own(_) => 0,
    };
    Ok((identity, other_processes))
}

/// The running code. Dropping it ends all processes that are left.
struct Watch<'p> {
    plan: &'p Plan,
    /// The process that we started, and the leader of the code's process group. `None` once it has ended.
    child: Option<Pid>,
    /// Set if `child` is a fork server.
    server: Option<ForkServer>,
    /// Whether the server has forked a task and not yet reported its end.
    is_forked: bool,
    /// Whether all processes have ended.
    all_ended: bool,
    disk_measured_at: Instant,
    /// The processes found by the last check, each with its CPU time from just before that check.
    cpu_times: Vec<(Pid, Option<Duration>)>,
}

impl Watch<'_> {
    /// Starts the code.
    fn start(
        &mut self,
        starter: &Starter,
        environment: Vec<u8>,
        streams: [OwnedFd; 3],
    ) -> Result<(), SupervisorReport> {
        // The code may reopen its streams by path, such as `/dev/stderr`, which requires that its user owns them.
        starter.identity.chown_streams(&streams);
        self.reap();
        self.disk_measured_at = Instant::now();
        self.cpu_times = Vec::new();
        if !self.plan.forks {
            return self.spawn(starter, environment, streams).map(drop);
        }

        let failed = |e: io::Error| SupervisorReport::Ended(End::NotStarted(e.raw_os_error().unwrap_or(0)));
        if self.server.is_none() {
            // Give the server the first task's output streams. If the server fails to start, that task then reports the
            // error message.
            let (ours, theirs) = UnixStream::pair().map_err(failed)?;
            let [_, output, error] = &streams;
            let server_streams =
                [theirs.into(), output.try_clone().map_err(failed)?, error.try_clone().map_err(failed)?];
            let pid = self.spawn(starter, environment.clone(), server_streams)?;
            self.server = Some(ForkServer::new(pid, ours));
        }

        self.is_forked = true;
        let Some(server) = &self.server else { return Ok(()) };
        match server.fork(&environment, &streams) {
            // The server has exited. `reap` will report its exit status as the cause.
            Err(e) if e.kind() == io::ErrorKind::BrokenPipe => Ok(()),
            sent => sent.map_err(failed),
        }
    }

    fn spawn(
        &mut self,
        starter: &Starter,
        environment: Vec<u8>,
        streams: [OwnedFd; 3],
    ) -> Result<Pid, SupervisorReport> {
        let child = starter.start(environment, streams)?;
        self.child = Some(child);
        self.all_ended = false;
        Ok(child)
    }

    /// Whether no process is left but the fork server.
    fn is_idle(&self) -> bool {
        if self.all_ended {
            return true;
        }
        let Some(server) = &self.server else { return false };
        !self.is_forked && tree::descendants() == [server.pid]
    }

    /// Watches the code and reports its end. Returns `true` when no process is left, `false` if the supervisor must end.
    fn until_idle(&mut self, socket: &UnixStream, got_sigterm: &AtomicBool) -> io::Result<bool> {
        loop {
            let closed = self.wait(socket);
            let mut reports = Vec::new();
            if let Some(end) = self.reap() {
                reports.push(SupervisorReport::Ended(end));
            }

            let must_end = closed || got_sigterm.load(Ordering::Relaxed);
            let is_idle = self.is_idle();
            if is_idle && !must_end {
                reports.push(SupervisorReport::Idle);
            }

            link::report(socket, &reports)?;
            if is_idle || must_end {
                return Ok(!must_end);
            }

            if let Some((bound, used)) = self.exceeded_limit() {
                // Report the exceeded limit before killing the child, whose death would otherwise be reported as a
                // signal. This overrides an earlier report of a normal exit: processes that the code left behind are
                // about to be killed, so the output may be incomplete.
                link::report(socket, &[SupervisorReport::Ended(End::LimitExceeded(bound, used))])?;
                return Ok(false);
            }
        }
    }

    /// Waits until the code ends or the next check is due. Returns whether the socket was closed. No request arrives
    /// while code runs, so a readable socket means EOF.
    fn wait(&self, socket: &UnixStream) -> bool {
        let wait = Timespec { tv_sec: 0, tv_nsec: POLL_INTERVAL.as_nanos() as i64 };
        let child_exit = self.child.and_then(|pid| rustix::process::pidfd_open(pid, PidfdFlags::empty()).ok());
        let mut fds = vec![PollFd::new(socket, PollFlags::IN)];
        if let Some(child_exit) = &child_exit {
            fds.push(PollFd::new(child_exit, PollFlags::IN));
        }
        if self.is_forked
            && let Some(server) = &self.server
        {
            fds.push(PollFd::new(server, PollFlags::IN));
        }

        let _ = rustix::event::poll(&mut fds, Some(&wait));
        !fds[0].revents().is_empty()
    }

    /// Reaps all processes that have ended. Returns how the code ended, if it did.
    fn reap(&mut self) -> Option<End> {
        let mut end = match &self.server {
            Some(server) if self.is_forked => server.end(),
            _ => None,
        };
        if end.is_some() {
            self.is_forked = false;
        }

        loop {
            match rustix::process::wait(WaitOptions::NOHANG) {
                Ok(Some((pid, status))) if self.child == Some(pid) => {
                    // The exit of a fork server is reported as the code's end only while a forked task is running.
                    let was_server = self.server.is_some();
                    self.server = None;
                    if !was_server || self.is_forked {
                        end = match status.terminating_signal() {
                            Some(signal) => Some(End::Signal(signal)),
                            None => status.exit_status().map(End::Code),
                        };
                    }
                    self.child = None;
                    self.is_forked = false;
                }
                Ok(Some(_)) | Err(Errno::INTR) => {}
                Ok(None) => return end,
                Err(_) => {
                    self.all_ended = true;
                    return end;
                }
            }
        }
    }

    /// The first limit that is exceeded, with the amount that was used.
    fn exceeded_limit(&mut self) -> Option<(Bound, u64)> {
        let limits = &self.plan.limits;
        if *limits == Limits::INHERITED {
            return None;
        }

        let mut cpu_times: Vec<_> = self.cpu_times.iter().map(|(pid, _)| (*pid, clock::processor_time(*pid))).collect();

        // Skip the costly scan of `/proc` if no process has used CPU time since the last check. In that case no process
        // can have allocated memory or started a child.
        let used_no_cpu = !cpu_times.is_empty() && cpu_times == self.cpu_times;
        if used_no_cpu && self.disk_measured_at.elapsed() <= DISK_INTERVAL {
            return None;
        }

        let pids = tree::descendants();
        let known_pids = cpu_times.iter().map(|(pid, _)| pid);
        if known_pids.ne(&pids) {
            cpu_times = pids.iter().map(|pid| (*pid, None)).collect();
        }

        self.cpu_times = cpu_times;
        let used = tree::used(&pids);
        if used.threads > limits.processes {
            return Some((Bound::Processes, used.threads));
        }

        if used.memory > limits.memory {
            // `used` overestimates: it counts shared pages once per process, and includes reclaimable file pages.
            // Confirm with the slower, exact measurement.
            let memory = tree::proportional(&pids).unwrap_or(used.memory);
            if memory > limits.memory {
                return Some((Bound::Memory, memory));
            }
        }

        if self.disk_measured_at.elapsed() > DISK_INTERVAL {
            let bytes = disk::bytes_in(&self.plan.folder);
            self.disk_measured_at = Instant::now();
            if bytes > limits.scratch {
                return Some((Bound::Scratch, bytes));
            }
            if let Some(limit) = limits.shared_scratch
                && disk::is_to_blame_for_full_scratch(&self.plan.folder, bytes, limit)
            {
                return Some((Bound::SharedScratch, bytes));
            }
        }
        None
    }

    /// Ends all processes that are left.
    fn end_all(&mut self) {
        let begun = Instant::now();
        self.reap();
        while !self.all_ended && begun.elapsed() < KILL_TIMEOUT {
            tree::end_all();
            if let Some(group) = self.child {
                // If the children cannot be listed, this ends at least the code's process group.
                let _ = rustix::process::kill_process_group(group, rustix::process::Signal::KILL);
            }
            std::thread::sleep(Duration::from_millis(1));
            self.reap();
        }
    }
}

impl Drop for Watch<'_> {
    fn drop(&mut self) {
        self.end_all();
    }
}

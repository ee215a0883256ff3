//! What `run` shows on a terminal and on its page while a job is slow, and when it ends.

use std::io::Read as _;
use std::process::Stdio;
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;

use rustix::process::Signal;

use crate::cluster::api::http;
use crate::process::Process;
use crate::program::{Folder, Running, folder, terminal, until};

/// A program whose standard output and standard error are a terminal.
struct OnTerminal {
    running: Running,
    screen: Arc<Mutex<Vec<u8>>>,
    reader: JoinHandle<()>,
}

impl OnTerminal {
    /// Starts the program with a standard input that stays open.
    fn start(folder: &Folder, arguments: &str) -> Self {
        let (mut person, program) = terminal();
        let mut command = folder.gristmill(arguments);
        command.env("TERM", "xterm").stdin(Stdio::piped()).stdout(program.try_clone().unwrap()).stderr(program);
        let running = Running::adopt(command.spawn().unwrap());
        let screen = Arc::new(Mutex::new(Vec::new()));
        let shared = screen.clone();
        let reader = std::thread::spawn(move || {
            let mut bytes = [0; 4096];
            while let Ok(n @ 1..) = person.read(&mut bytes) {
                shared.lock().unwrap().extend_from_slice(&bytes[..n]);
            }
        });
        Self { running, screen, reader }
    }

    /// Waits until this text has appeared. Returns all text so far.
    fn shows(&self, text: &str) -> String {
        let mut seen = String::new();
        until(text, || {
            let ended = self.reader.is_finished();
            seen = String::from_utf8_lossy(&self.screen.lock().unwrap()).into_owned();
            assert!(seen.contains(text) || !ended, "the program ended without '{text}': {seen}");
            seen.contains(text)
        });
        seen
    }

    /// Presses Ctrl-C. Returns the exit code and all text.
    fn interrupt(self) -> (Option<i32>, String) {
        self.running.signal(Signal::INT);
        let code = self.running.wait_unfed().code;
        self.reader.join().unwrap();
        (code, String::from_utf8_lossy(&self.screen.lock().unwrap()).into_owned())
    }
}

const ENDLESS_MAP: &str =
    "import sys, time\ndef map(key, line):\n    print('in map', file=sys.stderr, flush=True)\n    time.sleep(600)\n";

#[test]
fn a_job_with_a_page_prints_its_end_before_the_page_waits() {
    let f = folder();
    f.file("bad.py", "def map(key, line): raise ValueError('no mill')\n");
    for (job, code, end) in
        [("python bad.py --attempts 1", 3, "map task 0 failed"), ("wordcount", 0, "wrote 5 records")]
    {
        let run = OnTerminal::start(&f, &format!("run {job} in.txt -o out --ui --temp-dir ."));
        let before = run.shows("press Ctrl-C");
        assert!(before.contains(end), "{before}");
        let (ended, all) = run.interrupt();
        assert_eq!((ended, all.matches(end).count(), all.contains("interrupted")), (Some(code), 1, false), "{all}");
    }
}

#[test]
fn slow_steps_are_named() {
    let f = folder();
    f.file("load.py", "import time\ntime.sleep(600)\n");
    f.file("map.py", ENDLESS_MAP);
    let cases = [
        ("python load.py in.txt -o loads", "preparing the job"),
        ("python map.py in.txt -o maps", "28 bytes read, waiting for the mappers"),
        // The result goes to the terminal, so there is no bar.
        ("python load.py in.txt", "gristmill: preparing the job\r\n"),
        ("wordcount --inputs-from /dev/stdin", "gristmill: listing the inputs\r\n"),
    ];
    let runs = cases.map(|(job, step)| (OnTerminal::start(&f, &format!("run {job} --temp-dir .")), step));
    for (run, step) in runs {
        run.shows(step);
        run.running.signal(Signal::TERM);
        run.running.wait_unfed();
    }
}

#[test]
fn a_traceback_appears_when_a_file_fails_to_load_behind_the_spinner() {
    let f = folder();
    f.file("late.py", "import time\ntime.sleep(0.5)\nraise ValueError('no mill')\n");
    let run = OnTerminal::start(&f, "run python late.py in.txt -o out");
    let seen = run.shows("late.py cannot be loaded");
    assert!(seen.contains("Traceback (most recent call last)"), "{seen}");
}

/// The page at the address that a job has printed.
fn page_of(run: &Process) -> String {
    let said = run.said();
    let url = said.split("http://").nth(1).and_then(|rest| rest.lines().next()).unwrap();
    let (at, path) = url.split_at(url.find('/').unwrap());
    let (_, page) = http(at, "GET", path, "", "");
    page
}

#[test]
fn the_page_does_not_count_input_as_done_while_it_is_mapped() {
    let f = folder();
    f.file("map.py", ENDLESS_MAP);
    let mut run = Process::start(&f, "run", "run python map.py in.txt -o out --ui --temp-dir .");
    run.says("in map");
    let page = page_of(&run);
    assert!(page.contains("0 of 1 done, 1 running") && !page.contains("1 of 1 done"), "{page}");
    run.signal(Signal::INT);
    run.ended();
}

#[test]
fn the_page_shows_the_steps_of_a_job() {
    let f = folder();
    let steps = "steps = [step(name='first', map=lambda _, line: [(line, 1)]), step(name='endless', map=map)]";
    f.file("map.py", format!("{ENDLESS_MAP}\n{steps}\ndel map"));
    let mut run = Process::start(&f, "run", "run python map.py in.txt -o out --ui --temp-dir .");
    run.says("in map");
    let page = page_of(&run);
    for part in ["<g class=\"done\"><title>first", "<g class=\"running\"><title>endless", "<canvas"] {
        assert!(page.contains(part), "{part}: {page}");
    }
    run.signal(Signal::INT);
    run.ended();
}

//! Kills a process at random moments, again and again. Everything that it acknowledged must be there every time.
//!
//! `GRISTMILL_CRASH_ROUNDS` sets the number of kills (20 if unset; the full suite is 200). A kill does not lose the
//! page cache, so a second test uses a disk that loses everything that was not synced.

use std::collections::BTreeSet;
use std::fs;
use std::io::{BufRead as _, BufReader, Read as _};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use crate::program::program;
use crate::rounds::rounds;
use gristmill_raft::verify;

/// Output of one run of the process.
struct Life {
    term: u64,
    have: BTreeSet<u64>,
    acknowledged: Vec<u64>,
}

/// When a process is killed.
#[derive(Clone, Copy)]
enum Moment {
    /// This long after the process has started to write.
    Working(Duration),
    /// This long after the process has started to rebuild its database.
    Rebuilding(Duration),
}

impl Moment {
    fn wait(self, folder: &Path) {
        let (Self::Working(time) | Self::Rebuilding(time)) = self;
        let began = Instant::now();
        while matches!(self, Self::Rebuilding(_)) && databases(folder) < 2 {
            assert!(began.elapsed() < Duration::from_secs(120), "the database was not rebuilt");
            std::thread::sleep(Duration::from_micros(200));
        }
        std::thread::sleep(time);
    }
}

/// Number of databases in a folder: two or more during a rebuild.
fn databases(folder: &Path) -> usize {
    fs::read_dir(folder.join("log")).unwrap().count()
}

/// Waits until another process can open the database. After a check in this process, sled's threads and processes that
/// are being started may hold its lock for a moment.
pub(crate) fn until_free(folder: &Path) {
    for database in fs::read_dir(folder.join("log")).unwrap() {
        let file = fs::File::open(database.unwrap().path().join("db")).unwrap();
        file.lock().unwrap();
        file.unlock().unwrap();
    }
}

/// Starts the writer and kills it at the given moment.
fn live(folder: &Path, moment: Moment, journal: Option<&PathBuf>) -> Life {
    let mut command = Command::new(program("raftlog"));
    if let Some(journal) = journal {
        command.env("LD_PRELOAD", program("libforgetful.so"));
        command.env("FORGETFUL_FOLDER", folder).env("FORGETFUL_JOURNAL", journal);
    }
    let mut child = command.arg("write").arg(folder).stdout(Stdio::piped()).spawn().unwrap();
    let mut out = BufReader::new(child.stdout.take().unwrap());
    let mut line = || {
        let mut line = String::new();
        out.read_line(&mut line).unwrap();
        line.trim_end().to_string()
    };
    let numbers = |text: &str| text.split_whitespace().map(|n| n.parse().unwrap()).collect::<Vec<u64>>();
    let term = numbers(line().strip_prefix("term ").expect("the node leads"))[0];
    let have = numbers(line().strip_prefix("have").expect("the node reads its state")).into_iter().collect();
    moment.wait(folder);
    child.kill().unwrap();
    child.wait().unwrap();
    let mut rest = String::new();
    out.read_to_string(&mut rest).unwrap();
    // The last line may be incomplete. It then counts as not acknowledged.
    let whole = &rest[..rest.rfind('\n').unwrap_or(0)];
    let acknowledged = whole.lines().filter_map(|line| line.strip_prefix("ack ")).flat_map(numbers).collect();
    Life { term, have, acknowledged }
}

#[test]
fn acknowledged_writes_survive_every_kill() {
    kill_again_and_again(false);
}

#[test]
fn acknowledged_writes_survive_every_power_loss() {
    kill_again_and_again(true);
}

fn kill_again_and_again(forget: bool) {
    let dir = tempfile::tempdir().unwrap();
    let folder = dir.path().canonicalize().unwrap().join("node");
    let journal = dir.path().join("journal");
    let (mut forgotten, mut halves) = (0, 0);
    let (mut acknowledged, mut term) = (BTreeSet::new(), 0);
    let rounds = rounds("GRISTMILL_CRASH_ROUNDS", 20);
    // A rebuild takes milliseconds. On a busy machine it takes more rounds to interrupt one.
    for round in 0..rounds * 10 {
        if round >= rounds && halves > 0 && (forgotten > 0 || !forget) {
            break;
        }
        let moment = if round % 4 == 3 {
            Moment::Rebuilding(Duration::from_micros(round * 1_847 % 30_000))
        } else {
            Moment::Working(Duration::from_micros(round * 7_919 % 120_000))
        };
        let life = live(&folder, moment, forget.then_some(&journal));
        halves += u64::from(databases(&folder) > 1);
        if forget {
            // Every other round loses all unsynced writes, the others keep some of them.
            let keep = |writes: usize| if round % 2 == 0 { 0 } else { (round * 31 + 7) as usize % (writes + 1) };
            forgotten += crate::forgetful::lose_power(&folder, &journal, keep);
        }
        assert!(life.term > term, "round {round}: term {} after {term}: the vote was lost", life.term);
        let lost: Vec<_> = acknowledged.difference(&life.have).collect();
        assert!(lost.is_empty(), "round {round}: lost {lost:?}");
        term = life.term;
        acknowledged.extend(life.acknowledged);
        let report = verify::folder(&folder).unwrap().unwrap();
        until_free(&folder);
        assert!(report.vote.unwrap().0 >= term, "round {round}: {report}");
        assert_eq!(databases(&folder), 1, "round {round}: the remains of an interrupted rebuild were not removed");
    }
    let report = verify::folder(&folder).unwrap().unwrap();
    eprintln!(
        "{rounds} rounds, {} acknowledged, {} entries in the log, {halves} kills during a rebuild, \
         {forgotten} writes forgotten",
        acknowledged.len(),
        report.entries
    );
    assert!(acknowledged.len() as u64 > rounds, "the process acknowledged too few writes");
    assert!(report.purged.is_some(), "the log was never purged: {report}");
    assert!(halves > 0, "no rebuild was interrupted");
    assert!(!forget || forgotten > 0, "the disk lost no writes");
}

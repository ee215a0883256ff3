//! Runs jobs against a shelf, without interpreters, and compares the calls that they get with a model.

use std::collections::BTreeMap;
use std::fs;
use std::io::{self, Write};
use std::path::Path;
use std::sync::{Arc, Mutex};

use gristmill_engine::job::{CheckpointStore, Journal};
use gristmill_engine::sync::lock;
use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use super::library::Library;
use super::loans::{Borrower, Loans};
use super::log::{self, LocalLog, short_digest};
use super::shelf::Shelf;
use crate::python::plan::Import;

const TABLE: &[u8] = br#"{"function": "f", "name": "f"}"#;

fn list_of(item: &[u8]) -> Vec<u8> {
    [&1_u32.to_le_bytes()[..], &(item.len() as u32).to_le_bytes(), item].concat()
}

fn save(loans: &Loans, argument: u8, value: &[u8], number: u64) {
    let table_len = (TABLE.len() as u32).to_le_bytes();
    let payload = [&table_len[..], TABLE, &list_of(&[argument]), &list_of(value), &number.to_le_bytes()].concat();
    loans.save(&payload).unwrap();
}

fn take(loans: &Loans, argument: u8) -> Option<Vec<u8>> {
    let answer = loans.take(&[&short_digest(TABLE).to_le_bytes()[..], &list_of(&[argument])].concat()).unwrap();
    let value = &answer[5..];
    (value != b".").then(|| value.into())
}

/// Values of which some fit into a slot.
fn value_of(serial: u64) -> Vec<u8> {
    format!("{serial};").repeat(1 + serial as usize % 9).into()
}

fn borrower(task: u64) -> Borrower {
    Borrower { task, number: task as u32, attempt: 0, journal: None, claims_at_once: false, list: None }
}

struct LocalJob {
    library: Arc<Library>,
    shelf: Shelf,
}

impl LocalJob {
    fn new(folder: &Path, run: u64) -> Self {
        let shelf = Shelf::Folder(folder.into());
        Self { library: Arc::new(Library::new(&shelf, run, None)), shelf }
    }

    fn task(&self, task: u64) -> Loans {
        Loans::new(self.library.clone(), self.shelf.clone(), borrower(task))
    }

    fn end(self) {
        self.library.pack_own_logs(&self.shelf).unwrap();
    }
}

fn packs_in(folder: &Path) -> Vec<std::path::PathBuf> {
    let entries = fs::read_dir(folder.join("packs")).into_iter().flatten();
    entries.map(|entry| entry.unwrap().path()).collect()
}

/// The arguments of each task, whether the job is killed before it packs its logs, and whether a pack is left twice.
type Step = (Vec<Vec<u8>>, bool, bool);

fn histories() -> impl Strategy<Value = Vec<Step>> {
    // The argument 0 is frequent enough to need a cursor.
    let arguments = prop::collection::vec(prop_oneof![Just(0), 0..12_u8], 0..50);
    prop::collection::vec((prop::collection::vec(arguments, 1..4), any::<bool>(), any::<bool>()), 1..6)
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 40, rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn each_call_is_made_once_and_goes_to_one_record_of_a_job(history in histories()) {
        let folder = tempfile::tempdir().unwrap();
        let mut saved = BTreeMap::<u8, Vec<Vec<u8>>>::new();
        let mut serial = 0;
        for (run, (tasks, is_killed, copies_pack)) in (1..).zip(history) {
            let job = LocalJob::new(folder.path(), run);
            let mut free = saved.clone();
            for (task, arguments) in (0..).zip(tasks) {
                let loans = job.task(task);
                for argument in arguments {
                    let values = free.entry(argument).or_default();
                    if let Some(value) = take(&loans, argument) {
                        let index = values.iter().position(|free| *free == value);
                        values.remove(index.expect("the call is saved, and no other record has it"));
                    } else {
                        prop_assert!(values.is_empty(), "a saved call was not found");
                        serial += 1;
                        save(&loans, argument, &value_of(serial), serial);
                        saved.entry(argument).or_default().push(value_of(serial));
                    }
                }
                prop_assert!(loans.keep().unwrap());
            }

            if !is_killed {
                job.end();
            }
            if copies_pack && let Some(pack) = packs_in(folder.path()).first() {
                fs::copy(pack, format!("{}-{run}", pack.display())).unwrap();
            }
        }
    }

    #[test]
    fn damage_never_gives_a_wrong_value(at: prop::sample::Index, is_cut: bool, is_packed: bool) {
        let folder = tempfile::tempdir().unwrap();
        let job = LocalJob::new(folder.path(), 1);
        let loans = job.task(0);
        for argument in 0..20 {
            save(&loans, argument, &value_of(argument.into()), argument.into());
        }

        let log = job.library.log_of(0);
        drop(loans);
        if is_packed { job.end() } else { drop(job) }
        let file = packs_in(folder.path()).pop().unwrap_or(log);
        let mut bytes = fs::read(&file).unwrap();
        let at = at.index(bytes.len());
        if is_cut { bytes.truncate(at) } else { bytes[at] ^= 1 }
        fs::write(file, bytes).unwrap();

        let loans = LocalJob::new(folder.path(), 2).task(0);
        for argument in 0..20 {
            prop_assert!(take(&loans, argument).is_none_or(|value| value == value_of(argument.into())));
        }
    }
}

#[test]
fn equal_records_get_their_own_results_again_whichever_task_comes_first() {
    let folder = tempfile::tempdir().unwrap();
    let job = LocalJob::new(folder.path(), 1);
    for task in 0..2 {
        let loans = job.task(task);
        for number in (0..100).rev() {
            save(&loans, 7, &value_of(100 * task + number), number);
        }
    }
    job.end();

    let job = LocalJob::new(folder.path(), 2);
    for task in [1, 0] {
        let loans = job.task(task);
        for number in 0..100 {
            assert_eq!(take(&loans, 7), Some(value_of(100 * task + number)));
        }
    }
    assert_eq!(take(&job.task(2), 7), None);
}

#[test]
fn the_next_attempt_gets_what_a_failed_one_has_taken_and_saved() {
    let folder = tempfile::tempdir().unwrap();
    let job = LocalJob::new(folder.path(), 1);
    save(&job.task(0), 7, b"old", 0);
    job.end();

    let job = LocalJob::new(folder.path(), 2);
    let failed = job.task(0);
    assert_eq!([take(&failed, 7), take(&failed, 7)], [Some(b"old".into()), None]);
    save(&failed, 7, b"new", 0);
    failed.give_back();

    let next = job.task(0);
    assert_eq!([take(&next, 7), take(&next, 7), take(&next, 7)], [Some(b"old".into()), Some(b"new".into()), None]);
}

#[test]
fn a_job_reads_the_log_of_a_running_one_and_leaves_it_there() {
    let folder = tempfile::tempdir().unwrap();
    let running = LocalJob::new(folder.path(), 1);
    let loans = running.task(0);
    save(&loans, 1, b"early", 0);
    assert_eq!(take(&LocalJob::new(folder.path(), 2).task(0), 1), Some(b"early".into()));

    save(&loans, 2, b"late", 1);
    running.end();
    let loans = LocalJob::new(folder.path(), 3).task(0);
    assert_eq!(
        [take(&loans, 1), take(&loans, 1), take(&loans, 2)],
        [Some(b"early".into()), None, Some(b"late".into())]
    );
}

#[test]
fn a_hundred_jobs_leave_few_packs_and_no_logs() {
    let folder = tempfile::tempdir().unwrap();
    for run in 1..=100 {
        let job = LocalJob::new(folder.path(), run);
        save(&job.task(0), run as u8, b"value", 0);
        job.end();
    }
    assert!(packs_in(folder.path()).len() <= 4);
    assert_eq!(fs::read_dir(folder.path().join("logs")).unwrap().count(), 0);
}

#[derive(Default)]
struct MemoryStore(Mutex<BTreeMap<String, Vec<u8>>>);

impl CheckpointStore for MemoryStore {
    fn list(&self, prefix: &str) -> io::Result<Vec<String>> {
        Ok(lock(&self.0).keys().filter(|name| name.starts_with(prefix)).cloned().collect())
    }

    fn read(&self, name: &str, out: &mut dyn Write) -> io::Result<()> {
        out.write_all(lock(&self.0).get(name).ok_or(io::ErrorKind::NotFound)?)
    }

    fn create(&self, name: &str, content: Vec<u8>) -> io::Result<bool> {
        let mut objects = lock(&self.0);
        let is_new = !objects.contains_key(name);
        objects.entry(name.into()).or_insert(content);
        Ok(is_new)
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        lock(&self.0).remove(name);
        Ok(())
    }
}

#[test]
fn a_task_that_restarts_on_its_worker_finds_the_calls_that_its_fetched_journal_lacks() {
    struct Unfetched;
    impl Journal for Unfetched {
        fn earlier(&self) -> &Path {
            Path::new("missing")
        }

        fn append(&self, _: &[u8]) -> io::Result<()> {
            Ok(())
        }
    }

    let folder = tempfile::tempdir().unwrap();
    let shelf = Shelf::Store(Arc::new(MemoryStore::default()), folder.path().into());
    let library = Arc::new(Library::new(&shelf, 1, None));
    let attempt = || {
        let borrower = Borrower { journal: Some(Arc::new(Unfetched)), ..borrower(0) };
        Loans::new(library.clone(), shelf.clone(), borrower)
    };

    save(&attempt(), 7, b"value", 0);
    let restarted = attempt();
    assert_eq!([take(&restarted, 7), take(&restarted, 7)], [Some(b"value".into()), None]);
    assert!(restarted.keep().unwrap());
    assert!(!library.log_of(0).exists());
}

#[test]
fn two_workers_never_keep_the_same_call() {
    let folder = tempfile::tempdir().unwrap();
    let store = Arc::new(MemoryStore::default());
    let shelf = Shelf::Store(store.clone(), folder.path().into());
    let log = Arc::new(LocalLog::new(folder.path().join("log")));
    let on_a_new_worker = |run, task, claims_at_once| {
        let journal: Arc<dyn Journal> = log.clone();
        let borrower = Borrower { journal: Some(journal), claims_at_once, ..borrower(task) };
        Loans::new(Arc::new(Library::new(&shelf, run, None)), shelf.clone(), borrower)
    };

    let first = on_a_new_worker(1, 0, false);
    for number in 0..3 {
        save(&first, 7, &value_of(number), number);
    }
    store.create("0-map-0/map-0/1", fs::read(log.earlier()).unwrap()).unwrap();
    store.create("2026-01-01/other.txt", b"no log".into()).unwrap();

    let [quick, slow, careful] =
        [(1, false), (2, false), (3, true)].map(|(task, at_once)| on_a_new_worker(2, task, at_once));
    assert_eq!(take(&careful, 8), None);
    assert_eq!([take(&quick, 7), take(&slow, 7)], [Some(value_of(0)), Some(value_of(0))]);
    assert_eq!([quick.keep().unwrap(), slow.keep().unwrap()], [true, false]);
    assert_eq!(take(&careful, 7), Some(value_of(1)));

    let restarted = on_a_new_worker(2, 2, true);
    assert_eq!([take(&restarted, 7), take(&restarted, 7)], [Some(value_of(2)), None]);
    assert_eq!(take(&on_a_new_worker(2, 1, false), 7), Some(value_of(0)), "a task that runs again keeps its claims");
    assert_eq!(store.list("0-").unwrap().len(), 0);
    assert_eq!(store.list("2026").unwrap().len(), 1);
}

#[test]
fn each_worker_imports_the_calls_of_its_own_task_first() {
    let store = Arc::new(MemoryStore::default());
    let entry = |function: u8, value: &[u8]| log::entry(&[&[function; 8][..], &[7; 16], value].concat());
    let torn = &entry(1, b"torn")[..30];
    store.create("old/0-map-0/map-0/1", [&entry(1, b"first")[..], &entry(2, b"other"), torn].concat()).unwrap();
    store.create("old/0-map-0/map-1/1", entry(1, b"second")).unwrap();

    let folder = tempfile::tempdir().unwrap();
    let shelf = Shelf::Store(store.clone(), folder.path().into());
    let import = Import { folders: vec!["old".into()], functions: ["01".repeat(8)].into() };
    let on_a_new_worker = |task| {
        let library = Library::new(&shelf, 1, Some(import.clone()));
        Loans::new(Arc::new(library), shelf.clone(), borrower(task))
    };
    let take_imported = |loans: &Loans| {
        let names = Vec::from_iter(loans.library().names(&shelf).unwrap());
        assert_eq!(names.len(), 1, "the job has only one of the functions");
        loans.take(&[&names[0].table.to_le_bytes()[..], &list_of(&[7; 16])].concat()).unwrap().split_off(5)
    };

    let [first, second, third] = [0, 1, 2].map(on_a_new_worker);
    assert_eq!(take_imported(&second), b"second");
    assert_eq!(take_imported(&first), b"first");
    assert!(first.keep().unwrap() && second.keep().unwrap());
    assert_eq!(take_imported(&third), b".");
    assert_eq!(store.list("old/").unwrap().len(), 2);
}

//! Two machines that share a folder.
//!
//! `tests/nfs/run` runs these tests on a real NFS, and names its two mounts in `GRISTMILL_NFS`. Otherwise both machines
//! have one local folder, and a filter answers renames as NFS, CephFS and Lustre do.

mod lacking;

use std::fs;
use std::os::unix::fs::symlink;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread;

use crate::cluster::nodes::Node;
use crate::program::{Folder, until};
use lacking::Lack;

/// Runs a test with the folders of two machines. In both, `store` is the shared folder.
fn on_two_machines(test: impl FnOnce(&Folder, &Folder) + Send) {
    let mounts = std::env::var_os("GRISTMILL_NFS");
    let roots: Vec<PathBuf> = match &mounts {
        Some(mounts) => std::env::split_paths(mounts).collect(),
        None => vec![std::env::temp_dir(); 2],
    };

    let shared = tempfile::tempdir_in(&roots[0]).unwrap();
    let first = Folder::new();
    let second = Folder::new();
    for (machine, root) in [&first, &second].into_iter().zip(&roots) {
        symlink(root.join(shared.path().file_name().unwrap()), machine.path().join("store")).unwrap();
    }

    match mounts {
        Some(_) => test(&first, &second),
        None => Lack::RenameFlags.during(|| test(&first, &second)),
    }
}

fn sorted_lines(text: &str) -> Vec<&str> {
    let mut lines: Vec<&str> = text.lines().collect();
    lines.sort_unstable();
    lines
}

#[test]
fn a_cluster_publishes_overwrites_and_appends() {
    on_two_machines(|first, second| {
        let master = Node::start(first, "master", "master", "");
        let at = &master.address;
        let _worker = Node::worker(second, "worker", &format!("--masters {at} --slots 2 --memory 256MiB"));

        let nights = [("rye", "", "rye\n"), ("oats", "--overwrite", "oats\n"), ("spelt", "--append", "oats\nspelt\n")];
        for (word, mode, expected) in nights {
            // The master has looked for this input before the other machine writes it.
            let submit = format!("submit sort {word} -o out {mode} --at {at} -q");
            assert_ne!(first.run(&submit).code, Some(0));
            second.file(&format!("store/{word}"), format!("{word}\n"));

            first.out(&submit);
            assert_eq!(first.out("cat store/out"), expected);
            assert_eq!(second.out("cat store/out"), expected);
        }

        // A job without the cluster adds to the same table.
        second.out("run sort store/rye -o store/out --append -q");
        first.out(&format!("submit sort rye -o out --append --at {at} -q"));
        assert_eq!(sorted_lines(&second.out("cat store/out")), ["oats", "rye", "rye", "spelt"]);
    });
}

#[test]
fn each_machine_overwrites_the_output_of_the_other() {
    on_two_machines(|first, second| {
        for (night, machine) in [first, second, first, second].into_iter().enumerate() {
            machine.file("in", format!("{night}\n"));
            machine.out("run sort in -o store/out --overwrite -q");
            assert_eq!(first.out("cat store/out"), format!("{night}\n"));
            assert_eq!(second.out("cat store/out"), format!("{night}\n"));
            assert_eq!(machine.names("store"), ["out"]);
        }

        let refused = first.run("run sort in -o store/out -q");
        assert!(refused.err.contains("exists"), "{refused:?}");
    });
}

#[test]
fn racing_overwrites_leave_one_whole_output() {
    on_two_machines(|first, second| {
        let overwrite = |machine: &Folder, word: &str| {
            machine.file("in", format!("{word}\n"));
            for _ in 0..10 {
                machine.out("run sort in -o store/out --overwrite -q");
            }
        };
        thread::scope(|scope| {
            scope.spawn(|| overwrite(first, "rye"));
            overwrite(second, "oats");
        });

        let left = first.out("cat store/out");
        assert!(left == "rye\n" || left == "oats\n", "{left}");
        assert_eq!(second.out("cat store/out"), left);
    });
}

#[test]
fn racing_appends_lose_nothing_and_readers_see_whole_commits() {
    const APPENDS: usize = 12;

    on_two_machines(|first, second| {
        // Each commit has two parts, so a reader of half a commit finds an odd number of rows.
        let append = |machine: &Folder, name: &str| {
            machine.file(name, format!("a {name}\nb {name}\n"));
            machine.out(&format!("run sort {name} -o store/table --append --reducers 2 -q"));
        };
        append(first, "start");

        let is_over = AtomicBool::new(false);
        let read = |machine: &Folder| {
            let mut seen = 0;
            while !is_over.load(Relaxed) {
                let rows = machine.out("run sort store/table -q").lines().count();
                assert!(rows.is_multiple_of(2) && rows >= seen, "{rows} rows after {seen}");
                seen = rows;
            }
        };
        let write = |machine: &Folder, name: &str| {
            for number in 0..APPENDS {
                append(machine, &format!("{name}{number}"));
            }
        };

        thread::scope(|scope| {
            scope.spawn(|| read(first));
            scope.spawn(|| read(second));
            let writers = [scope.spawn(|| write(first, "first")), scope.spawn(|| write(second, "second"))];
            let ends = writers.map(thread::ScopedJoinHandle::join);
            is_over.store(true, Relaxed);
            assert!(ends.iter().all(Result::is_ok));
        });

        for machine in [first, second] {
            let table = machine.out("cat store/table");
            let mut rows = sorted_lines(&table);
            assert_eq!(rows.len(), 2 + 4 * APPENDS);
            rows.dedup();
            assert_eq!(rows.len(), 2 + 4 * APPENDS);
        }
    });
}

#[test]
fn a_job_removes_the_folders_of_dead_jobs_on_another_machine_but_not_of_living_ones() {
    on_two_machines(|first, second| {
        let is_hidden_folder = |name: &String| name.starts_with('.') && second.path().join("store").join(name).is_dir();
        let hidden_folders = || second.names("store").into_iter().filter(is_hidden_folder).count();
        second.file("in", "oats\n");

        let mut living = first.start("run sort - -o store/table --append -q");
        let dead = first.start("run sort - -o store/table --append -q");
        until("both hidden folders", || hidden_folders() == 2);
        drop(dead);

        until("the dead job's folder to go", || {
            second.out("run sort in -o store/table --append --only-new -q");
            hidden_folders() < 2
        });
        living.feed("rye\n");
        let ended = living.wait();
        assert_eq!(ended.code, Some(0), "{ended:?}");
        assert_eq!(second.out("cat store/table"), "oats\nrye\n");
        assert_eq!(second.names("store"), ["table"]);
    });
}

#[test]
fn a_checkpoint_serves_one_machine_at_a_time() {
    on_two_machines(|first, second| {
        first.file("store/in", "rye\n");
        let gate = first.path().join("gate");
        let calls = first.path().join("calls");
        let code = format!(
            "import os, time\n\
             def map(line):\n    \
                 with open({calls:?}, 'a') as calls:\n        calls.write('\\n')\n    \
                 while not os.path.exists({gate:?}):\n        time.sleep(0.05)\n    \
                 yield line, 1\n"
        );
        first.file("store/job.py", code);
        let job = |machine: &Folder| {
            machine.start("run python store/job.py store/in --sandbox off --checkpoint store/saved -q")
        };

        let running = job(first);
        until("the first call", || calls.exists());
        let refused = job(second).wait();
        assert!(refused.err.contains("another job uses the checkpoint"), "{refused:?}");

        fs::write(&gate, "").unwrap();
        let computed = running.wait();
        assert_eq!((computed.code, computed.out.trim()), (Some(0), "rye\t1"));
        assert_eq!(job(second).wait(), computed);
        assert_eq!(first.read("calls"), "\n", "the second machine has reused the task");
    });
}

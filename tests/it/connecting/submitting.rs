//! What `submit` says about paths of this machine and about Ctrl-C, and the short ids of jobs.

use rustix::process::Signal;

use super::{fails, fed, out, patient};
use crate::cluster::nodes::{Node, logged_in, users};
use crate::process::Process;
use crate::program::{COUNTS, Folder, TEXT};

#[test]
fn a_path_of_this_machine_is_answered_with_the_command_that_uploads_it() {
    let folder = Folder::new();
    folder.file("books/in.txt", TEXT);
    let node = Node::start(&folder, "serve", "node", &users(&folder));
    let at = format!("--at {}", node.address);
    logged_in(&folder, &at);
    let password = out(&folder, &format!("user add ann --role user {at}"), "");
    let submit = |input: &str| fed(patient(&folder, &format!("submit wordcount {input} -o ann/out {at}")), "");
    let whole = folder.path().join("books").display().to_string();
    let check = |stored: &str| {
        for (input, source) in [
            (whole.clone(), whole.as_str()),
            (format!("{whole}/*.txt"), &whole),
            (format!("file://{whole}"), &whole),
            ("./books".into(), "./books"),
            ("books/".into(), "books"),
        ] {
            let put = format!("`gristmill data put {source} {stored}`");
            fails(&submit(&input), 1, &["is a path on this machine", &put]);
        }
    };
    fails(&submit("nowhere"), 1, &["no object in the store matches nowhere"]);
    check("admin/books");
    out(&folder, &format!("login ann --password-stdin {at}"), &format!("{password}the third password\n"));
    check("ann/books");
    fails(&submit("nowhere"), 1, &["you may not read nowhere"]);
    out(&folder, &format!("data put books ann/books {at}"), "");
    assert_eq!(submit("ann/books").code, Some(0));
}

#[test]
fn ctrl_c_says_that_the_job_keeps_running_and_its_number_finds_it() {
    let folder = Folder::new();
    folder.file("store/in.txt", TEXT);
    let master = Node::start(&folder, "master", "m", "");
    let at = format!("--at {}", master.address);
    let mut worker =
        Process::start(&folder, "w", &format!("worker --data w --store store --masters {}", master.address));
    worker.says("registered as worker");
    // The job cannot end while its worker is paused.
    worker.signal(Signal::STOP);
    let interrupted = |arguments: &str| {
        let mut command =
            Process::of(patient(&folder, &format!("{arguments} {at}")), folder.path().join("command.log"));
        command.says(" map 0/");
        command.signal(Signal::INT);
        assert_eq!(command.ended(), Some(130));
        command.said()
    };
    let said = interrupted("submit wordcount in.txt -o out");
    let job = out(&folder, &format!("jobs -o name {at}"), "").trim().to_string();
    let number = job.rsplit_once('-').unwrap().1;
    for said in [said, interrupted(&format!("job watch {number}"))] {
        assert!(said.contains("keeps running") && said.contains(&format!("`gristmill job cancel {job}`")), "{said}");
    }
    worker.signal(Signal::CONT);

    let ask = |arguments: &str| out(&folder, &format!("{} {at}", arguments.replace("JOB", number)), "");
    for arguments in ["job watch JOB", "job events JOB", "job report JOB", "job logs JOB", "debug-task JOB map 0"] {
        ask(arguments);
    }
    assert_eq!((ask("job show JOB -o name").trim(), &*ask("job result JOB")), (&*job, COUNTS));
    for (arguments, refusal) in [("cancel", "ended"), ("retry", "cancelled")] {
        fails(&folder.run(&format!("job {arguments} {number} {at}")), 1, &[refusal]);
    }
    fails(&folder.run(&format!("job show 99999 {at}")), 1, &["job 99999 does not exist"]);
}

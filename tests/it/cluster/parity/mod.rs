//! `run` and `submit` must not differ: in the `results` of all kinds of jobs at all sizes, at the `bounds` of counters and
//! lists, in the `inputs` that steps read, and in their `flags`.

mod bounds;
mod flags;
mod inputs;
mod results;

use super::nodes::Node;
use crate::program::{Ended, Folder, ended};

/// A cluster in one process. `run` and `submit` both work in its store, so inputs and code have the same names for both.
struct Both {
    // The node must end before its folder is deleted.
    node: Node,
    folder: Folder,
}

impl Both {
    /// Each task has the least memory that a job accepts.
    fn new() -> Self {
        let folder = Folder::new();
        Self { node: Node::start(&folder, "serve", "data", "--processes isolated --slots 2 --memory 32MiB"), folder }
    }

    fn file(&self, name: &str, bytes: impl AsRef<[u8]>) {
        self.folder.file(&format!("store/{name}"), bytes);
    }

    /// Runs the program with arguments that are quoted as in a shell.
    fn ask(&self, arguments: &str) -> Ended {
        let mut command = self.folder.gristmill("");
        command.args(shlex::split(arguments).unwrap()).current_dir(self.folder.path().join("store"));
        ended(command.env("GRISTMILL_MASTER", &self.node.address).output().unwrap())
    }

    /// Like [`Both::ask`], for a command that must succeed and print JSON.
    #[track_caller]
    fn json(&self, arguments: &str) -> serde_json::Value {
        let done = self.ask(arguments);
        assert_eq!(done.code, Some(0), "{arguments}: {}", done.err);
        serde_json::from_str(&done.out).unwrap()
    }

    /// The status of the latest job.
    fn latest(&self) -> serde_json::Value {
        let jobs = self.ask("jobs -o name").out;
        self.json(&format!("job show {} -o json", jobs.lines().next().unwrap()))
    }
}

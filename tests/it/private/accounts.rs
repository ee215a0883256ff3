//! A new user gets nothing that somebody else has left, and a restore gives nothing back that was taken away.

use std::fs;
use std::path::PathBuf;

use gristmill_proto::internal::v1 as wire;
use gristmill_proto::prost::Message as _;
use gristmill_proto::v1 as api;
use serde_json::Value;

use crate::cluster::api::http;
use crate::cluster::nodes::{Node, answered, logged_in, users};
use crate::program::{Ended, Folder, Running};

const PASSWORD: &str = "a password of a user";
const NEW_PASSWORD: &str = "a later password of a user";

/// A cluster of one process. Each user has a file of credentials.
struct Mill {
    node: Node,
    flags: String,
    folder: Folder,
}

impl Mill {
    fn start() -> Self {
        let folder = Folder::new();
        let flags = format!("--processes isolated{}", users(&folder));
        let node = Node::start(&folder, "serve", "node", &flags);
        logged_in(&folder, &format!("--at {}", node.address));
        fs::rename(folder.path().join("credentials.json"), folder.path().join("admin.json")).unwrap();
        Self { node, flags, folder }
    }

    /// Replaces the node by one that starts from the newest backup, at the same address.
    fn restore(&mut self, name: &str) {
        self.node.kill();
        let flags = format!("{} --restore", self.flags);
        let address = self.node.address.clone();
        self.node = Node::start_at(&self.folder, &address, "", "serve", name, &flags);
    }

    fn run_with(&self, (variable, value): (&str, &str), arguments: &str, input: &str) -> Ended {
        answered(|| {
            let mut command = self.folder.gristmill(arguments);
            command.env("GRISTMILL_MASTER", &self.node.address).env(variable, value);
            let mut running = Running::start(command);
            running.feed(input);
            running.wait()
        })
    }

    fn run(&self, user: &str, arguments: &str, input: &str) -> Ended {
        self.run_with(("GRISTMILL_CREDENTIALS", &format!("{user}.json")), arguments, input)
    }

    #[track_caller]
    fn done(&self, user: &str, arguments: &str, input: &str) -> String {
        let ended = self.run(user, arguments, input);
        assert_eq!(ended.code, Some(0), "{arguments}: {ended:?}");
        ended.out.trim().to_string()
    }

    #[track_caller]
    fn admin(&self, arguments: &str) -> String {
        self.done("admin", arguments, "")
    }

    fn logs_in(&self, user: &str, password: &str) -> bool {
        self.run(user, &format!("login {user} --password-stdin"), &format!("{password}\n")).code == Some(0)
    }

    /// Adds a user, who logs in.
    #[track_caller]
    fn add(&self, user: &str, flags: &str) {
        let add = format!("user add {user} {flags} --password-stdin --keep-password");
        self.done("admin", &add, &format!("{PASSWORD}\n"));
        assert!(self.logs_in(user, PASSWORD), "{user}");
    }

    /// Asserts that a new user is refused, because it would own `what`.
    #[track_caller]
    fn refuses(&self, user: &str, flags: &str, what: &str) {
        let refused = self.run("admin", &format!("user add {user} --role user {flags}"), "");
        let message = format!("a new user {user} would own {what}");
        assert!(refused.code == Some(1) && refused.err.contains(&message), "{refused:?}");
        assert!(refused.err.contains("--inherit"), "{refused:?}");
    }

    fn accepts(&self, token: &str) -> bool {
        self.run_with(("GRISTMILL_TOKEN", token), "whoami", "").code == Some(0)
    }

    fn is_logged_in(&self, user: &str) -> bool {
        self.run(user, "whoami", "").code == Some(0)
    }

    fn json(&self, arguments: &str) -> Value {
        serde_json::from_str(&self.admin(&format!("{arguments} -o json"))).unwrap()
    }

    /// A folder in the cluster's own part of the store.
    fn internal(&self, folder: &str) -> PathBuf {
        let status = self.json("cluster status");
        self.folder.path().join("store/.gristmill").join(status["cluster"].as_str().unwrap()).join(folder)
    }

    fn register(&self, user: &str) -> (u16, String) {
        let body = serde_json::json!({"user": user, "password": PASSWORD}).to_string();
        let headers = "Content-Type: application/json\r\n";
        http(&self.node.address, "POST", "/v1/auth/register", headers, &body)
    }
}

#[test]
fn a_new_user_gets_existing_files_jobs_and_apps_only_on_request() {
    let mill = Mill::start();
    mill.folder.file("store/shared/in.txt", "rye\n");
    mill.folder.file("store/sales/2026.csv", "rye,3\n");
    mill.folder.file("job.py", "def map(key, value):\n    yield value, 1\n");
    for user in ["ann", "bea", "carl", "dora"] {
        mill.add(user, "--role user");
    }

    mill.done("ann", "data put - ann/notes.txt", "private");
    let token = mill.done("ann", "token create", "");
    let job = mill.done("bea", "submit wordcount shared/in.txt -o bea/out --detach", "");
    mill.done("bea", &format!("job watch {job}"), "");
    mill.done("carl", "app push words job.py", "");
    for user in ["ann", "bea", "carl", "dora"] {
        mill.admin(&format!("user rm {user}"));
    }

    mill.refuses("ann", "", "the files that are already below ann/");
    mill.refuses("eve", "--prefix ann/", "the files that are already below ann/");
    mill.refuses("bea", "--prefix new/", "the jobs of an earlier user bea");
    mill.refuses("carl", "--service-account batch/loader", "the apps of an earlier user carl");
    mill.refuses("sales", "", "the files that are already below sales/");
    // This user left nothing.
    mill.add("dora", "--role user");

    // Of an old job, only the history and an archived audit event remain.
    let event = api::AuditEvent { id: 1, user: "fay".into(), action: "Jobs/Submit".into(), ..Default::default() };
    let audit = mill.internal("audit");
    fs::create_dir_all(&audit).unwrap();
    fs::write(audit.join(format!("{:020}", 1)), wire::AuditFile { events: vec![event] }.encode_to_vec()).unwrap();
    mill.refuses("fay", "", "the jobs of an earlier user fay");

    mill.admin("policy set --registration open");
    for user in ["ann", "bea", "sales"] {
        let (code, answer) = mill.register(user);
        assert!(code == 409 && answer.contains("is taken") && !answer.contains("files"), "{user}: {code} {answer}");
    }
    assert_eq!(mill.register("gus").0, 200);

    mill.admin("role put clerk users.manage");
    mill.add("clerk", "--role clerk");
    let denied = mill.run("clerk", "user add ann --inherit", "");
    assert!(denied.code == Some(1) && denied.err.contains("data.read.any"), "{denied:?}");

    mill.add("ann", "--role user --inherit");
    mill.add("bea", "--role user --inherit");
    assert_eq!(mill.done("ann", "data get ann/notes.txt -", ""), "private");
    assert_eq!(mill.done("bea", &format!("job result {job}"), ""), "rye\t1");
    assert!(!mill.accepts(&token), "a token is never inherited");
}

#[test]
fn a_restore_revives_nothing_that_was_revoked_after_the_backup() {
    let mut mill = Mill::start();
    let copies = mill.internal("accounts");
    mill.admin("role put analyst jobs.read data.read.any");
    for user in ["ann", "bea", "carl", "dora", "eve"] {
        mill.add(user, "--role user");
    }
    let kept = mill.admin("token create");
    let revoked = mill.admin("token create --label revoked");
    assert!(!copies.exists(), "a cluster without backups keeps no accounts in the store");
    mill.admin("cluster backup");

    let sessions = mill.json("user sessions");
    let session = sessions.as_array().unwrap().iter().find(|session| session["label"] == "revoked").unwrap();
    mill.admin(&format!("token rm {}", session["session"].as_str().unwrap()));
    let later = mill.admin("token create");
    fs::copy(mill.folder.path().join("ann.json"), mill.folder.path().join("thief.json")).unwrap();
    mill.done("ann", "logout", "");
    mill.done("bea", "passwd --password-stdin", &format!("{PASSWORD}\n{NEW_PASSWORD}\n"));
    mill.admin("user disable carl");
    mill.admin("user rm dora");
    mill.admin("user set-role eve analyst");
    mill.admin("role put analyst jobs.read");
    let old_key = mill.json("key ls")[0]["kid"].as_str().unwrap().to_string();
    mill.admin("key rotate");

    // The backup knows neither this user nor the job.
    mill.folder.file("store/shared/in.txt", "rye\n");
    mill.add("fay", "--role user");
    mill.done("fay", "submit wordcount shared/in.txt -o fay/out", "");
    mill.admin("user rm fay");
    assert_eq!(fs::read_dir(&copies).unwrap().count(), 1, "older copies are deleted");

    mill.restore("restored");
    assert_eq!([&kept, &later, &revoked].map(|token| mill.accepts(token)), [true, true, false]);
    assert_eq!(["admin", "bea", "thief", "dora"].map(|user| mill.is_logged_in(user)), [true, true, false, false]);
    assert_eq!(["ann", "bea", "carl", "dora"].map(|user| mill.logs_in(user, PASSWORD)), [true, false, false, false]);
    assert!(mill.logs_in("bea", NEW_PASSWORD));
    assert_eq!(mill.json("user show eve")["role"], "analyst");
    let roles = mill.json("role ls");
    let analyst = roles.as_array().unwrap().iter().find(|role| role["name"] == "analyst").unwrap();
    assert_eq!(analyst["rights"], serde_json::json!(["jobs.read"]));
    mill.refuses("fay", "--prefix new/", "the jobs of an earlier user fay");

    // What the restored cluster revokes stays revoked too.
    assert!(mill.admin("key ls").contains(&old_key));
    mill.admin("key rotate --at-once");
    mill.restore("restored-twice");
    assert!(mill.logs_in("admin", "the second password"));
    assert!(!mill.admin("key ls").contains(&old_key));

    // Without the copy, as in the store of an earlier release, no token is known to be still valid.
    mill.node.kill();
    fs::remove_dir_all(&copies).unwrap();
    mill.restore("restored-without-copy");
    assert!(mill.node.has_said("all sessions and tokens have ended"));
    assert_eq!([&kept, &revoked].map(|token| mill.accepts(token)), [false, false]);
    assert!(!mill.is_logged_in("thief") && mill.logs_in("admin", "the second password"));
    assert!(!mill.admin("key ls").contains(&old_key));
}

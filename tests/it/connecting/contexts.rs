//! Which cluster a command uses, and how contexts and logins outlive a master.

use serde_json::json;

use super::{PASSWORDS, address, fails, fed, out, patient};
use crate::cluster::nodes::{Node, is_transient, secret, users};
use crate::program::{Folder, until};

#[test]
fn flags_variables_and_contexts_count_in_the_order_of_the_help() {
    let folder = Folder::new();
    let [at, flagged, master, named, current] = std::array::from_fn(|_| address());
    // The config file, in the format of the first release.
    let contexts = json!({"flagged": {"at": flagged}, "named": {"at": named}, "current": {"at": current}});
    folder.file("config.json", json!({"current": "current", "contexts": contexts}).to_string());
    let variables = [("GRISTMILL_MASTER", master.as_str()), ("GRISTMILL_CONTEXT", "named")];
    for (flags, variables, used) in [
        (format!("--at {at}"), &variables[..], &at),
        ("--context flagged".into(), &variables[..], &flagged),
        (String::new(), &variables[..], &master),
        (String::new(), &variables[1..], &named),
        (String::new(), &[], &current),
    ] {
        let mut command = patient(&folder, &format!("jobs {flags}"));
        command.envs(variables.iter().copied()).env("GRISTMILL_WAIT", "0");
        fails(&fed(command, ""), 1, &[&format!("at {used};")]);
    }
    let help = folder.out("jobs --help").split_whitespace().collect::<Vec<_>>().join(" ");
    let order = ["$GRISTMILL_MASTER", "$GRISTMILL_CONTEXT", "the current context", "127.0.0.1:7070"];
    let places = order.map(|words| help.find(words).unwrap_or_else(|| panic!("{words}: {help}")));
    assert!(places.is_sorted(), "{help}");
}

/// Runs a command that must reach the cluster at the first attempt, and returns what it printed. Retries only after an
/// election, which a stalled machine may cause at any time.
fn answer(folder: &Folder, arguments: &str, input: &str) -> String {
    let mut printed = String::new();
    until("an answer", || {
        let ended = fed(patient(folder, arguments), input);
        assert!(ended.code == Some(0) || is_transient(&ended.err), "{arguments}: {ended:?}");
        printed = ended.out;
        ended.code == Some(0)
    });
    printed
}

#[test]
#[ignore = "slow"]
fn contexts_and_logins_go_on_at_other_masters() {
    let folder = Folder::new();
    let flags = users(&folder) + &secret(&folder);
    let mut first = Node::start(&folder, "master", "m1", &flags);
    let at = first.address.clone();
    let [second, _third] =
        ["m2", "m3"].map(|name| Node::start(&folder, "master", name, &format!("{flags} --join {at}")));
    out(&folder, &format!("context add prod {at}"), "");
    answer(&folder, "login admin --password-stdin", "the first password\n");
    answer(&folder, "passwd --password-stdin", PASSWORDS);
    let other = format!("--at {}", second.address);
    assert_eq!(answer(&folder, &format!("whoami -o name {other}"), ""), "admin\n");

    first.kill();
    answer(&folder, "jobs", "");
    answer(&folder, "raft members", "");
    answer(&folder, &format!("jobs --at {at},{}", second.address), "");
    fails(&folder.run(&format!("jobs --at {at}")), 1, &["nothing listens"]);
    answer(&folder, &format!("logout {other}"), "");
    fails(&fed(patient(&folder, "jobs"), ""), 1, &["gristmill login"]);
    answer(&folder, "login admin --password-stdin", "the second password\n");
    assert_eq!(answer(&folder, "whoami -o name", ""), "admin\n");
}

#[test]
fn another_cluster_at_the_address_of_a_master_gets_neither_commands_nor_tokens() {
    let (folder, dead) = (Folder::new(), address());
    let stranger = Node::start(&folder, "master", "m", "");
    out(&folder, &format!("context add prod {dead}"), "");
    let members = json!({"cluster": "0000000000000001", "addresses": [dead, stranger.address]});
    folder.file("masters.json", json!({&dead: members}).to_string());
    let session = json!({
        "user": "ann", "access_token": "a", "expires_ms": u64::MAX, "refresh_token": "r", "session_expires_ms": u64::MAX,
    });
    let credentials = folder.file("credentials.json", json!({"clusters": {&dead: session}}).to_string());
    std::fs::set_permissions(credentials, std::os::unix::fs::PermissionsExt::from_mode(0o600)).unwrap();

    let mut command = patient(&folder, "jobs");
    command.env("GRISTMILL_WAIT", "0");
    fails(&fed(command, ""), 1, &[&format!("nothing listens at {dead}"), &format!("also tried {}", stranger.address)]);
    // A cluster without logins would refuse the token.
    answer(&folder, &format!("jobs --at {}", stranger.address), "");
}

//! Wrong addresses, certificates and secrets: each error names the address and what to do.

use std::io::{Read as _, Write as _};
use std::net::TcpListener;

use super::{address, fails, fed, patient};
use crate::cluster::nodes::{secret, users};
use crate::process::Process;
use crate::program::{Folder, folder};

#[test]
fn without_a_server_commands_name_the_address_and_what_to_do() {
    let (folder, at) = (folder(), address());
    for command in [
        "jobs",
        "data put in.txt in.txt",
        "data ls",
        "submit wordcount in -o out",
        "submit pushed in -o out",
        "job watch 7",
        "job logs 7",
        "job result 7",
        "login admin --password-stdin",
        "raft members",
    ] {
        let ended = folder.fed(&format!("{command} --at {at}"), "a password\n");
        fails(&ended, 1, &[&format!("nothing listens at {at}; "), "gristmill serve", "--at"]);
        for noise in ["transport error", "not sent", "--submission-key"] {
            assert!(!ended.err.contains(noise), "{command}: {ended:?}");
        }
    }
    let mut command = folder.gristmill(&format!("jobs --at {at}"));
    command.env("GRISTMILL_WAIT", "soon");
    fails(&fed(command, ""), 2, &["GRISTMILL_WAIT"]);
}

/// The commands have a long `GRISTMILL_WAIT`, so the test would time out if they treated these errors as transient.
#[test]
fn mistakes_in_addresses_and_certificates_are_reported_without_a_wait() {
    let folder = Folder::new();
    folder.out("certs init certs --name m");
    folder.out("certs init other --name m");
    let own = |of: &str| format!("--tls-ca certs/ca.pem --tls-cert {of}/master.pem --tls-key {of}/master-key.pem");
    let start = |name: &str, arguments: String| {
        let mut node = Process::start(&folder, name, &format!("{arguments} --data {name} --store store"));
        (node.ready(), node)
    };
    let (tls, _tls) = start("t", format!("master --listen 127.0.0.1:0 {}{}", own("certs"), users(&folder)));
    let (unnamed, _unnamed) = start("u", format!("master --listen 127.0.0.2:0 {}{}", own("certs"), users(&folder)));
    let (plain, _plain) = start("p", "master --listen 127.0.0.1:0 --no-login".into());
    let (worker, _worker) = start("w", format!("worker --masters {plain}"));
    for (at, flags, parts) in [
        (&tls, "", ["accepts only TLS", "--tls-ca FILE"]),
        (&tls, "--tls-ca other/ca.pem", ["the authority in other/ca.pem did not sign", "--tls-ca"]),
        (&tls, &own("other"), ["rejected the certificate other/master.pem", "authority"]),
        (&unnamed, "--tls-ca certs/ca.pem", ["not valid for name", "certs issue"]),
        (&plain, "--tls-ca certs/ca.pem", ["does not use TLS", "leave out"]),
        (&worker, "", ["is a worker", "address of a master"]),
        (&web_server(), "", ["is not a master", "port"]),
    ] {
        for command in ["jobs", "submit wordcount in -o out"] {
            fails(&fed(patient(&folder, &format!("{command} --at {at} {flags}")), ""), 1, &[at, parts[0], parts[1]]);
        }
    }
}

/// Starts a server that speaks only HTTP/1, and returns its address.
fn web_server() -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let _ = stream.write_all(b"HTTP/1.1 400 Bad Request\r\n\r\n");
            let _ = stream.shutdown(std::net::Shutdown::Write);
            let _ = stream.read_to_end(&mut Vec::new());
        }
    });
    address
}

#[test]
fn refused_nodes_say_what_is_missing() {
    let folder = Folder::new();
    let arguments = format!("master --data m --listen 127.0.0.1:0{}{}", users(&folder), secret(&folder));
    let mut master = Process::start(&folder, "m", &arguments);
    let (at, here) = (master.ready(), address());
    folder.file("wrong", "another cluster's secret");
    let same = "the same --node-secret";
    for (n, (arguments, advice)) in [
        (format!("worker --masters {at}"), same),
        (format!("worker --masters {at} --node-secret wrong"), same),
        (format!("worker --masters {at} --node-secret missing"), "the first master creates"),
        (format!("master --join {at}"), "--node-secret"),
        (format!("master --join {at} --node-secret wrong"), same),
        (format!("master --join {at} --no-login"), same),
        (format!("master --peers {at},{here} --node-secret wrong"), same),
    ]
    .into_iter()
    .enumerate()
    {
        let listen = if arguments.contains("--peers") { &here } else { "127.0.0.1:0" };
        Process::start(&folder, "node", &format!("{arguments} --data n{n} --listen {listen}")).says(advice);
    }
}

//! Faulty and hostile clients, which must not crash a node, exhaust its resources or bypass its checks.
//!
//! `connections` opens many connections and slow ones. `heads` sends requests that two HTTP parsers could interpret
//! differently, and `bodies` sends bodies that are too large, too slow or compressed. `names` asks for files outside of
//! the store, and `messages` sends damaged messages.

mod bodies;
mod connections;
mod heads;
mod messages;
mod names;

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::time::Instant;

use crate::process::Process;
use crate::program::{Folder, PATIENCE, until};

/// A node with a master and a worker in one process, over a folder.
struct Served {
    process: Process,
    at: String,
    folder: Folder,
}

impl Served {
    /// A node with these time limits in milliseconds, as in `head=300,idle=500`.
    fn new(bounds: &str) -> Self {
        Self::over(Folder::new(), bounds)
    }

    fn over(folder: Folder, bounds: &str) -> Self {
        let mut command = folder.gristmill("serve --no-login --data data --store store --listen 127.0.0.1:0 --slots 1");
        if !bounds.is_empty() {
            command.env("GRISTMILL_BOUNDS", bounds);
        }
        let mut process = Process::of(command, folder.path().join("serve.log"));
        let at = process.ready();
        // Until a worker is registered, jobs are refused.
        process.says("registered as worker");
        Self { process, at, folder }
    }

    fn connect(&self) -> TcpStream {
        let stream = TcpStream::connect(&self.at).unwrap();
        stream.set_read_timeout(Some(PATIENCE)).unwrap();
        stream.set_write_timeout(Some(PATIENCE)).unwrap();
        stream
    }

    /// Sends these bytes, and reads until the other end closes the connection.
    fn said_to(&self, bytes: &[u8]) -> String {
        let mut stream = self.connect();
        // The node may close the connection before it has read everything.
        let _ = stream.write_all(bytes);
        rest(stream)
    }

    /// Sends one request over its own connection. Returns the status code and the body.
    fn ask(&self, verb: &str, path: &str, headers: &str, body: &[u8]) -> (u16, String) {
        let (at, length) = (&self.at, body.len());
        let head = format!("{verb} {path} HTTP/1.0\r\nHost: {at}\r\nContent-Length: {length}\r\n{headers}\r\n");
        let said = self.said_to(&[head.as_bytes(), body].concat());
        let (head, body) =
            said.split_once("\r\n\r\n").unwrap_or_else(|| panic!("{verb} {path}: not an HTTP response: {said:?}"));
        (code(head), body.to_string())
    }

    /// Fails unless the node answers and none of its tasks has panicked.
    fn is_well(&mut self) {
        assert!(self.process.is_up(), "the node has exited");
        assert!(!self.process.has_said("panicked"), "{}", self.process.said());
        let (folder, at) = (&self.folder, &self.at);
        until("the node to answer", || folder.run(&format!("jobs --at {at}")).code == Some(0));
    }

    /// A value of the process in /proc/PID/status, in the unit used there.
    fn status(&self, what: &str) -> u64 {
        let status = fs::read_to_string(format!("/proc/{}/status", self.process.pid().as_raw_nonzero())).unwrap();
        let line = status.lines().find_map(|line| line.strip_prefix(what)).unwrap();
        line.trim_matches([':', '\t', ' ', 'k', 'B']).parse().unwrap()
    }

    /// The number of open files of the process, including connections.
    fn files(&self) -> usize {
        fs::read_dir(format!("/proc/{}/fd", self.process.pid().as_raw_nonzero())).unwrap().count()
    }
}

/// Reads until the connection ends, with or without an error.
fn rest(mut stream: TcpStream) -> String {
    let (mut said, begun) = (Vec::new(), Instant::now());
    let mut bytes = [0; 4096];
    loop {
        match stream.read(&mut bytes) {
            Ok(0) => break,
            Ok(n) => said.extend_from_slice(&bytes[..n]),
            Err(e) if e.kind() == std::io::ErrorKind::ConnectionReset => break,
            Err(e) => panic!("the connection stays open ({e}) after {:?}", String::from_utf8_lossy(&said)),
        }
        assert!(begun.elapsed() < PATIENCE, "the connection stays open");
    }
    String::from_utf8_lossy(&said).into_owned()
}

/// The status code of an answer.
fn code(head: &str) -> u16 {
    head.split(' ').nth(1).and_then(|code| code.parse().ok()).unwrap_or_else(|| panic!("no status code in {head:?}"))
}

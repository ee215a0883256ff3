//! Many, silent and slow connections: they must not delay other clients, and the node closes them after its time
//! limits.

use std::io::{ErrorKind, Read as _, Write as _};
use std::net::TcpStream;
use std::time::{Duration, Instant};

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use super::{Served, rest};
use crate::program::until;

/// A client that sends single bytes, which never become a request.
struct Slow {
    stream: TcpStream,
    bytes: &'static [u8],
    sent: usize,
    /// When the node closed the connection, counted from the start of the test.
    closed: Option<Duration>,
}

impl Slow {
    /// Connects 64 clients, alternating between three kinds: an endless request head, an HTTP/2 preface with a wrong
    /// continuation, and an endless method name.
    fn many(served: &Served) -> Vec<Self> {
        let kinds: [&[u8]; 3] = [b"GET /v1/cluster HTTP/1.1\r\nX: y\r\nX: ", b"PRI * HTTP/2.0\r\n", b"P"];
        let one = |n: usize| {
            let stream = served.connect();
            stream.set_nonblocking(true).unwrap();
            Self { stream, bytes: kinds[n % 3], sent: 0, closed: None }
        };
        (0..64).map(one).collect()
    }

    /// Sends one more byte, and checks whether the connection is still open.
    fn go_on(&mut self, begun: Instant) {
        if self.closed.is_some() {
            return;
        }
        let byte = self.bytes[self.sent % self.bytes.len()];
        let written = self.stream.write_all(&[byte]);
        self.sent += 1;
        let open = match self.stream.read(&mut [0; 64]) {
            Ok(n) => n > 0,
            Err(e) => e.kind() == ErrorKind::WouldBlock,
        };
        self.closed = (written.is_err() || !open).then(|| begun.elapsed());
    }
}

#[test]
fn slow_clients_do_not_delay_others() {
    // A node that waited for these clients would wait for ten minutes.
    let mut served = Served::new("head=600000");
    let (begun, mut slow) = (Instant::now(), Slow::many(&served));
    for _ in 0..20 {
        slow.iter_mut().for_each(|slow| slow.go_on(begun));
        assert_eq!(served.ask("GET", "/v1/cluster", "", b"").0, 200);
    }
    // Only unfinished heads are checked: the node may refuse the other kinds at once.
    assert!(slow.iter().step_by(3).all(|slow| slow.closed.is_none()), "the node closed a slow head before its limit");
    served.is_well();
}

#[test]
fn slow_heads_time_out() {
    let mut served = Served::new("head=1500");
    let (begun, mut slow) = (Instant::now(), Slow::many(&served));
    until("slow connections to be closed", || {
        std::thread::sleep(Duration::from_millis(100));
        slow.iter_mut().for_each(|slow| slow.go_on(begun));
        slow.iter().all(|slow| slow.closed.is_some())
    });
    let of_heads = slow.iter().step_by(3).filter_map(|slow| slow.closed);
    assert!(of_heads.clone().all(|after| after > Duration::from_secs(1)), "{:?}", of_heads.collect::<Vec<_>>());
    served.is_well();
}

/// The node closes the connection because the client, in the middle of a frame, cannot answer its ping. No other time
/// limit applies.
#[test]
fn slow_frames_time_out() {
    let mut served = Served::new("");
    let mut stream = served.connect();
    let settings = [0, 0, 0, 4, 0, 0, 0, 0, 0];
    let headers = [0, 0x3e, 0, 1, 4, 0, 0, 0, 1];
    stream.write_all(&[&b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"[..], &settings, &headers].concat()).unwrap();
    let mut says = stream.try_clone().unwrap();
    let says = std::thread::spawn(move || {
        while says.write_all(&[0]).is_ok() {
            std::thread::sleep(Duration::from_millis(100));
        }
    });
    rest(stream);
    says.join().unwrap();
    served.is_well();
}

#[test]
fn idle_connections_are_closed_after_a_while() {
    let served = Served::new("idle=2000");
    let ask = format!("GET /v1/openapi.json HTTP/1.1\r\nHost: {}\r\n\r\n", served.at);
    let mut resting = served.connect();
    let begun = Instant::now();
    resting.write_all(ask.as_bytes()).unwrap();
    let mut slow = resting.try_clone().unwrap();
    assert!(rest(resting).starts_with("HTTP/1.1 200"));
    assert!(begun.elapsed() > Duration::from_millis(1900), "{:?}", begun.elapsed());
    assert!(slow.write_all(b"x").is_err() || slow.read(&mut [0; 1]).is_ok_and(|n| n == 0));
}

#[test]
fn slow_heads_on_reused_connections_time_out() {
    // If the connection counted as idle, it would stay open for ten minutes.
    let served = Served::new("head=800,idle=600000");
    let ask = format!("HEAD /v1/openapi.json HTTP/1.1\r\nHost: {}\r\n\r\n", served.at);
    let mut slow = served.connect();
    until("the answer to the first request", || {
        let (mut answer, mut byte) = (Vec::new(), [0]);
        let _ = slow.write_all(ask.as_bytes());
        while !answer.ends_with(b"\r\n\r\n") {
            if slow.read_exact(&mut byte).is_err() {
                // The first head missed the time limit, so retry on a new connection.
                slow = served.connect();
                return false;
            }
            answer.extend(byte);
        }
        true
    });
    let begun = Instant::now();
    slow.write_all(&ask.as_bytes()[..20]).unwrap();
    rest(slow);
    assert!(begun.elapsed() > Duration::from_millis(700), "{:?}", begun.elapsed());
}

/// Raises this process's limit on open files to `files`, if the system allows that.
fn may_open(files: u64) -> bool {
    let limit = getrlimit(Resource::Nofile);
    let enough = |most: Option<u64>| most.is_none_or(|most| most >= files);
    let raised = || setrlimit(Resource::Nofile, Rlimit { current: Some(files), maximum: limit.maximum }).is_ok();
    enough(limit.current) || enough(limit.maximum) && raised()
}

#[test]
#[ignore = "needs 12,000 open files (ulimit -Hn)"]
fn ten_thousand_idle_connections_are_accepted_and_then_closed() {
    const MANY: usize = 10_000;
    // The node keeps some files in reserve.
    assert!(may_open(MANY as u64 + 2000), "the hard limit of open files is too low");
    // With this time limit, no connection is closed before all are open.
    let mut served = Served::new("head=600000");
    let used = served.status("VmRSS");
    let mut idle: Vec<TcpStream> = Vec::new();
    while idle.len() < MANY {
        // Connect in batches: if the kernel's accept queue overflows, a client retries only after a second.
        idle.extend((0..100).map(|_| served.connect()));
        until("the node to accept the connections", || served.files() > idle.len());
    }
    let done = served.folder.run(&format!("jobs --at {}", served.at));
    assert_eq!(done.code, Some(0), "{done:?}");
    assert!(served.files() > MANY, "the node closed idle connections before their limit");
    let used = served.status("VmRSS").saturating_sub(used);
    assert!(used < 256 << 10, "{used} KiB for {MANY} connections");
    drop(idle);
    served.is_well();

    let mut served = Served::new("head=1000");
    let mut idle: Vec<TcpStream> = Vec::new();
    while idle.len() < MANY {
        idle.extend((0..100).map(|_| served.connect()));
        // Wait for the node to catch up: it rejects this request only after accepting all earlier connections.
        served.said_to(b"no request\r\n\r\n");
    }
    idle.into_iter().for_each(|stream| drop(rest(stream)));
    served.is_well();
}

#[test]
fn connections_beyond_the_limit_are_closed_at_once() {
    let mut served = Served::new("connections=40,head=600000");
    let held: Vec<TcpStream> = (0..60).map(|_| served.connect()).collect();
    held.iter().for_each(|stream| stream.set_nonblocking(true).unwrap());
    let is_open = |mut stream: &TcpStream| stream.read(&mut [0; 1]).is_err_and(|e| e.kind() == ErrorKind::WouldBlock);
    until("connections beyond the limit to be closed", || held.iter().map(is_open).filter(|open| *open).count() <= 40);
    // The node's own connections also count towards the limit.
    assert!(held[..30].iter().all(is_open), "the node closed connections below the limit");
    drop(held);
    served.is_well();
}

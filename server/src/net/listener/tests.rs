//! Tests the listener with clients that misbehave.
//!
//! Each test shortens only the limit that it tests. If a connection is closed during the test, that limit must be the
//! cause, however slow the machine is.

use std::sync::Mutex;

use axum::Router;
use axum::routing::get;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::sync::{Notify, oneshot};

use super::*;

/// Longer than any test takes.
const LONG: Duration = Duration::from_secs(600);
/// The shortened limit of a test.
const BRIEF: Duration = Duration::from_millis(300);
/// Time limits that never expire during a test.
const PATIENT: Bounds = Bounds { connections: 4, head: LONG, idle: LONG, body: LONG, silence: LONG, grace: LONG };
const SHORT_HEADS: Bounds = Bounds { head: BRIEF, ..PATIENT };
const SHORT_RESTS: Bounds = Bounds { idle: BRIEF, ..PATIENT };
/// Timeout for events that a test expects to happen.
const SOON: Duration = Duration::from_secs(100);
const REQUEST: &[u8] = b"GET /soon HTTP/1.1\r\nHost: m\r\n\r\n";

struct Served {
    address: SocketAddr,
    reports: Arc<Mutex<Vec<String>>>,
    _end: oneshot::Sender<()>,
}

/// Starts a test server. `/soon` responds at once. `/late` responds after twice the shortened limit. `/whose` says
/// whether the request carries the caller's connection details.
async fn serve(bounds: &'static Bounds) -> Served {
    let whose = |request: axum::extract::Request| async move {
        if request.extensions().get::<crate::net::wire::PeerIdentity>().is_some() { "known" } else { "unknown" }
    };
    let late = || async {
        sleep(BRIEF * 2).await;
        "late"
    };
    let routes =
        Router::new().route("/soon", get(|| async { "soon" })).route("/late", get(late)).route("/whose", get(whose));
    let reports = Arc::new(Mutex::new(Vec::new()));
    let (hears, (end, ended)) = (reports.clone(), oneshot::channel::<()>());
    let listener = Listener::bind("127.0.0.1:0", Wire::LOOPBACK).await.unwrap();
    let listener = listener.on_trouble(move |line| hears.lock().unwrap().push(line));
    let address = listener.address();
    tokio::spawn(async move { listener.serve_within(bounds, routes.into(), async { drop(ended.await) }).await });
    Served { address, reports, _end: end }
}

impl Served {
    async fn connect(&self) -> TcpStream {
        TcpStream::connect(self.address).await.unwrap()
    }

    /// Returns a connection on which one request has completed. Retries, because on a slow machine a connection may
    /// time out before its first response.
    async fn open(&self) -> TcpStream {
        let opening = async {
            loop {
                let mut stream = self.connect().await;
                if is_answered(&mut stream, REQUEST, "soon").await {
                    return stream;
                }
            }
        };
        timeout(SOON, opening).await.expect("the listener answers")
    }

    async fn has_reported(&self, what: &str) {
        let begun = Instant::now();
        while !self.reports.lock().unwrap().iter().any(|line| line.contains(what)) {
            assert!(begun.elapsed() < SOON, "no line with '{what}': {:?}", self.reports.lock().unwrap());
            sleep(Duration::from_millis(10)).await;
        }
    }
}

/// Sends a request and reads the answer up to the text `answer`. Returns false if the connection is closed before that.
async fn is_answered(stream: &mut TcpStream, request: &[u8], answer: &str) -> bool {
    let mut received = Vec::new();
    if stream.write_all(request).await.is_err() {
        return false;
    }
    while !received.ends_with(answer.as_bytes()) {
        let read = timeout(SOON, stream.read_buf(&mut received)).await.unwrap();
        if !read.is_ok_and(|n| n > 0) {
            println!("closed after {}", String::from_utf8_lossy(&received));
            return false;
        }
    }
    true
}

async fn ask(stream: &mut TcpStream, request: &[u8], answer: &str) {
    assert!(is_answered(stream, request, answer).await, "no answer with {answer}");
}

/// Waits until the other end closes the connection, and ignores all data that arrives before.
async fn closed(stream: &mut TcpStream) {
    let mut bytes = [0; 1024];
    while timeout(SOON, stream.read(&mut bytes)).await.expect("the listener hangs up").is_ok_and(|n| n > 0) {}
}

#[tokio::test]
async fn connections_without_a_complete_head_are_closed() {
    let served = serve(&SHORT_HEADS).await;
    let begun = Instant::now();
    closed(&mut served.connect().await).await;
    assert!(begun.elapsed() >= BRIEF, "closed after {:?}", begun.elapsed());
    // A client that sends a head byte by byte is also disconnected, with either HTTP version.
    for head in [REQUEST, b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"] {
        let begun = Instant::now();
        let (mut hears, mut says) = served.connect().await.into_split();
        let trickle = tokio::spawn(async move {
            for byte in &head[..head.len() - 1] {
                says.write_all(&[*byte]).await?;
                sleep(BRIEF / 10).await;
            }
            io::Result::Ok(())
        });
        let mut bytes = Vec::new();
        let _ = timeout(SOON, hears.read_to_end(&mut bytes)).await.expect("the listener hangs up");
        assert!(begun.elapsed() >= BRIEF, "closed after {:?}", begun.elapsed());
        trickle.abort();
    }
    served.has_reported(" without a complete request in time").await;
}

#[tokio::test]
async fn idle_connections_have_a_longer_limit_than_request_heads() {
    let served = serve(&SHORT_HEADS).await;
    let mut stream = served.open().await;
    // The timeout for heads does not apply to a slow response.
    ask(&mut stream, b"GET /late HTTP/1.1\r\nHost: m\r\n\r\n", "late").await;
    sleep(BRIEF * 2).await;
    ask(&mut stream, REQUEST, "soon").await;
    // The head of a later request has the same time limit as the first.
    stream.write_all(&REQUEST[..10]).await.unwrap();
    closed(&mut stream).await;
    let served = serve(&SHORT_RESTS).await;
    closed(&mut served.open().await).await;
}

#[tokio::test]
async fn connections_beyond_the_limit_are_closed_at_once() {
    let served = serve(&PATIENT).await;
    let mut open = Vec::new();
    for _ in 0..PATIENT.connections {
        let mut stream = served.connect().await;
        ask(&mut stream, REQUEST, "soon").await;
        open.push(stream);
    }
    for _ in 0..3 {
        closed(&mut served.connect().await).await;
    }
    served.has_reported("over the limit of 4").await;
    // Open connections keep working, and closing one makes room for another.
    ask(&mut open[0], REQUEST, "soon").await;
    open.pop();
    let begun = Instant::now();
    loop {
        let mut stream = served.connect().await;
        stream.write_all(REQUEST).await.unwrap();
        if stream.read(&mut [0; 9]).await.is_ok_and(|n| n == 9) {
            return;
        }
        assert!(begun.elapsed() < SOON, "a closed connection makes room for another");
    }
}

#[tokio::test]
async fn services_see_connection_details_and_other_protocols_are_reported() {
    let served = serve(&PATIENT).await;
    ask(&mut served.connect().await, b"GET /whose HTTP/1.1\r\nHost: m\r\n\r\n", "known").await;
    let mut stream = served.connect().await;
    stream.write_all(b"\x16\x03\x01 hello\r\n\r\n").await.unwrap();
    closed(&mut stream).await;
    served.has_reported("1 with invalid data").await;
}

#[tokio::test]
async fn running_requests_are_finished_when_the_listener_stops() {
    let listener = Listener::bind("127.0.0.1:0", Wire::LOOPBACK).await.unwrap();
    let address = listener.address();
    let begun = Arc::new(Notify::new());
    let begins = begun.clone();
    let late = || async move {
        begins.notify_one();
        sleep(BRIEF).await;
        "late"
    };
    let (stop, stopped) = oneshot::channel::<()>();
    let routes = Router::new().route("/late", get(late));
    let serving = tokio::spawn(async move {
        listener.serve_within(&PATIENT, routes.into(), async { drop(stopped.await) }).await;
    });
    let mut idle = TcpStream::connect(address).await.unwrap();
    let mut stream = TcpStream::connect(address).await.unwrap();
    stream.write_all(b"GET /late HTTP/1.1\r\nHost: m\r\n\r\n").await.unwrap();
    begun.notified().await;
    stop.send(()).unwrap();
    closed(&mut idle).await;
    assert!(is_answered(&mut stream, b"", "late").await, "running requests are finished");
    // No other request is running, so the listener stops without waiting for its grace period.
    timeout(SOON, serving).await.expect("the listener stops").unwrap();
}

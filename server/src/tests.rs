//! Tests the transport against a scripted service, over real connections on loopback.
//!
//! The key property: the transport must never report a request as unsent if it may have been carried out.

use std::future::{pending, ready};
use std::net::SocketAddr;
use std::pin::pin;
use std::time::Duration;

use bytes::Bytes;
use gristmill_raft::net::{BoxStream, Error, MAX_MESSAGE_BYTES, Net as _, Peer, Service};
use gristmill_raft::runtime::BoxFuture;
use tokio::io::AsyncReadExt as _;
use tokio::net::{TcpListener, TcpSocket};
use tokio::time::{Instant, sleep, timeout};
use tokio_stream::StreamExt as _;
use tonic::service::Routes;

use crate::api::admin;
use crate::net::channels::Channels;
use crate::net::connector::Connector;
use crate::net::listener::{Bounds, Listener};
use crate::net::peers;
use crate::net::transport::Transport;
use crate::net::wire::Wire;

const SOON: Duration = Duration::from_secs(100);
const BRIEF: Duration = Duration::from_millis(300);

/// A fake service. A call's content selects the response: `refuse` is refused, `unsure` fails with an unknown outcome,
/// `never` gets no response, and anything else is echoed. For a stream, the first chunk is a delay in milliseconds. The
/// service sleeps that long after each further chunk, and responds with their total length.
struct ScriptedService;

impl Service for ScriptedService {
    fn handle(&self, request: Bytes) -> BoxFuture<'static, Result<Bytes, Error>> {
        match &request[..] {
            b"refuse" => Box::pin(ready(Err(Error::Refused("I will not".to_string())))),
            b"unsure" => Box::pin(ready(Err(Error::Unknown("I do not know".to_string())))),
            b"never" => Box::pin(pending()),
            _ => Box::pin(ready(Ok(request))),
        }
    }

    fn receive(&self, mut chunks: BoxStream<'static, Bytes>) -> BoxFuture<'static, Result<Bytes, Error>> {
        Box::pin(async move {
            let first = chunks.next().await.unwrap_or_default();
            let pause = Duration::from_millis(String::from_utf8_lossy(&first).parse().unwrap());
            let mut bytes = 0;
            while let Some(chunk) = chunks.next().await {
                bytes += chunk.len();
                sleep(pause).await;
            }
            Ok(bytes.to_string().into())
        })
    }
}

async fn puppet() -> Peer {
    puppet_at("127.0.0.1:0").await
}

async fn puppet_at(address: &str) -> Peer {
    let listener = Listener::bind(address, Wire::LOOPBACK).await.unwrap();
    let address = listener.address();
    tokio::spawn(listener.serve(Routes::new(peers::service(ScriptedService)), pending()));
    peer(address)
}

fn peer(address: SocketAddr) -> Peer {
    Peer { id: 1, address: address.to_string() }
}

/// A transport with short retry delays but long timeouts, so that it does not drop connections on a slow test machine.
fn transport() -> Transport {
    let connector = Connector::new(Duration::from_millis(100));
    Transport::new(Channels::new(Connector { connect_within: SOON, ping_within: SOON, ..connector }))
}

/// An address that nothing listens on. The returned socket keeps the port reserved, so that no other process gets it.
fn nobody() -> (Peer, TcpSocket) {
    let socket = TcpSocket::new_v4().unwrap();
    socket.set_reuseaddr(true).unwrap();
    socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
    (peer(socket.local_addr().unwrap()), socket)
}

fn chunks(pause: u64, count: usize, bytes: usize) -> BoxStream<'static, Bytes> {
    let first = Bytes::from(pause.to_string());
    let rest = std::iter::repeat_n(Bytes::from(vec![7; bytes]), count);
    Box::pin(tokio_stream::iter(std::iter::once(first).chain(rest)))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn messages_up_to_the_largest_are_answered() {
    let (transport, to) = (transport(), puppet().await);
    for bytes in [0, 1, 100_000, MAX_MESSAGE_BYTES] {
        let message = Bytes::from(vec![7; bytes]);
        assert_eq!(transport.call(&to, message.clone(), SOON).await, Ok(message), "{bytes} bytes");
    }
    let larger = transport.call(&to, Bytes::from(vec![7; MAX_MESSAGE_BYTES + 1]), SOON).await;
    assert!(matches!(larger, Err(Error::NotSent(_))), "{larger:?}");
    assert_eq!(transport.stream(&to, chunks(0, 30, 1 << 20), SOON).await, Ok("31457280".into()));
}

/// The transport's most important guarantee: its errors say whether a request may have been carried out.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_unsent_requests_are_reported_as_unsent() {
    let transport = transport();
    for _ in 0..20 {
        let (to, _port) = nobody();
        let answer = transport.call(&to, "echo".into(), SOON).await;
        assert!(matches!(&answer, Err(Error::NotSent(why)) if why.contains("refused")), "{answer:?}");
        let answer = transport.stream(&to, chunks(0, 1, 1), SOON).await;
        assert!(matches!(&answer, Err(Error::NotSent(_))), "{answer:?}");
    }
    for address in ["10.0.0.1:7070", "nonsense"] {
        let far = Peer { id: 1, address: address.to_string() };
        assert!(matches!(transport.call(&far, "echo".into(), SOON).await, Err(Error::NotSent(_))));
    }
}

/// Kept apart from the test above, whose transport still backs off from ports that this server might reuse.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn requests_that_arrive_are_never_reported_as_unsent() {
    let transport = transport();
    let to = puppet().await;
    let answer = transport.call(&to, "refuse".into(), SOON).await;
    assert_eq!(answer, Err(Error::Refused("I will not".to_string())));
    let answer = transport.call(&to, "unsure".into(), SOON).await;
    assert!(matches!(&answer, Err(Error::Unknown(why)) if why.contains("I do not know")), "{answer:?}");
    let answer = timeout(SOON, transport.call(&to, "never".into(), BRIEF)).await.expect("the call times out");
    assert!(matches!(&answer, Err(Error::Unknown(_))), "{answer:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_connection_that_breaks_during_a_request_leaves_its_outcome_unknown() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let to = peer(listener.local_addr().unwrap());
    // Reads until the message arrives, then hangs up without an answer.
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            tokio::spawn(async move {
                let mut received = Vec::new();
                let came = |received: &[u8]| received.windows(4).any(|bytes| bytes == b"echo");
                while !came(&received) && stream.read_buf(&mut received).await.is_ok_and(|n| n > 0) {}
            });
        }
    });
    let transport = transport();
    for _ in 0..5 {
        let answer = transport.call(&to, "echo".into(), SOON).await;
        assert!(matches!(&answer, Err(Error::Unknown(_))), "{answer:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restarted_node_is_reached_again() {
    let transport = transport();
    let (to, _port) = nobody();
    for _ in 0..10 {
        assert!(matches!(transport.call(&to, "echo".into(), SOON).await, Err(Error::NotSent(_))));
    }
    puppet_at(&to.address).await;
    let begun = Instant::now();
    while transport.call(&to, "echo".into(), SOON).await.is_err() {
        assert!(begun.elapsed() < SOON);
        sleep(Duration::from_millis(5)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stream_waits_for_a_slow_receiver_and_fails_if_stalled() {
    let (transport, to) = (transport(), puppet().await);
    // 60 chunks of 1 MiB at 10 ms each: slow, but never stalled.
    let begun = Instant::now();
    let answer = transport.stream(&to, chunks(10, 60, 1 << 20), SOON).await;
    assert_eq!(answer, Ok((60_u64 << 20).to_string().into()));
    assert!(begun.elapsed() >= Duration::from_millis(500));
    // Flow control bounds the bytes in flight, so the sender notices a stalled receiver.
    let answer = timeout(SOON, transport.stream(&to, chunks(1_000_000, 60, 1 << 20), BRIEF)).await;
    let answer = answer.expect("the call times out");
    assert!(matches!(&answer, Err(Error::Unknown(why)) if why.contains("accepted no data")), "{answer:?}");
}

/// Calls have their own connection, so that a stalled snapshot does not delay them.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn calls_are_answered_while_streams_are_stalled() {
    let (transport, to) = (transport(), puppet().await);
    let stuck = (0..8).map(|_| tokio::spawn(transport.stream(&to, chunks(1_000_000, 60, 1 << 20), SOON * 6)));
    let stuck: Vec<_> = stuck.collect();
    sleep(BRIEF).await;
    for _ in 0..100 {
        let message = Bytes::from(vec![7; 100_000]);
        assert_eq!(transport.call(&to, message.clone(), SOON).await, Ok(message));
    }
    assert!(stuck.iter().all(|task| !task.is_finished()));
    stuck.iter().for_each(tokio::task::JoinHandle::abort);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_listener_stops_despite_an_unanswered_call() {
    const BOUNDS: Bounds = Bounds { grace: BRIEF, ..Bounds::RELEASED };
    let listener = Listener::bind("127.0.0.1:0", Wire::LOOPBACK).await.unwrap();
    let to = peer(listener.address());
    let (stop, stopped) = tokio::sync::oneshot::channel::<()>();
    let services = Routes::new(peers::service(ScriptedService));
    let served = tokio::spawn(listener.serve_within(&BOUNDS, services, async { drop(stopped.await) }));
    let transport = transport();
    // Both calls use the same connection, in this order: once the second is answered, the first has arrived.
    let mut waiting = pin!(transport.call(&to, "never".into(), SOON));
    tokio::select! {
        biased;
        answer = &mut waiting => panic!("{answer:?}"),
        answer = transport.call(&to, "echo".into(), SOON) => assert_eq!(answer, Ok("echo".into())),
    }
    stop.send(()).unwrap();
    timeout(SOON, served).await.unwrap().unwrap();
    assert!(matches!(waiting.await, Err(Error::Unknown(_))));
}

#[tokio::test]
async fn the_error_names_a_node_that_cannot_be_reached() {
    let channels = Channels::new(Connector { connect_within: SOON, ..Connector::new(Duration::from_millis(100)) });
    let (gone, _port) = nobody();
    let client = admin::Client::new(channels, &gone.address, SOON);
    let error = client.remove(1).await.unwrap_err();
    assert!(error.to_string().contains(&gone.address) && error.to_string().contains("not sent"), "{error}");
}

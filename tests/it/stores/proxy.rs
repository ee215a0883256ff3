//! A proxy in front of a store, which injects the faults that a test plans. The store gets one request at a time,
//! because emulators may not check conditions atomically.

use std::io::{self, BufReader, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use crate::http::{Answer, Request, listen};

/// Duration of a stall in an answer. Much longer than the client's timeout.
const STALL: Duration = Duration::from_secs(20);

/// A fault of a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Fault {
    /// The proxy answers with this status, and the store does not see the request.
    Status(u16),
    /// Like `Status`, with a service-specific error code.
    Says(u16, &'static str),
    /// The store sees the request without its conditions.
    Unconditional,
    /// The connection is closed, and the store does not see the request.
    Lost,
    /// The store carries out the request, and the connection is closed without an answer.
    Unheard,
    /// The connection is closed in the middle of the answer's body.
    Cut,
    /// The answer stalls in the middle of its body.
    Stalls,
}

/// The requests that the proxy saw, without their bodies, and the fault of each.
pub(super) type Seen = Arc<Mutex<Vec<(Request, Option<Fault>)>>>;

/// Starts a proxy in front of `to`. `plan` gets each request, and how often the same request was sent before.
pub(super) fn start(
    to: SocketAddr,
    plan: impl Fn(&Request, usize) -> Option<Fault> + Send + Sync + 'static,
) -> (SocketAddr, Seen) {
    let seen: Seen = Arc::default();
    let (noted, one) = (seen.clone(), Mutex::new(()));
    let address = listen(move |stream| {
        let Some(request) = Request::read(&mut BufReader::new(stream.try_clone()?))? else { return Ok(()) };
        let fault = {
            let mut noted = noted.lock().unwrap();
            let same =
                |(before, _): &&(Request, _)| before.method == request.method && meant(before) == meant(&request);
            let fault = plan(&request, noted.iter().filter(same).count());
            noted.push((Request { body: Vec::new(), ..request.clone() }, fault));
            fault
        };
        pass_on(&request, fault, stream, to, &one)
    });
    (address, seen)
}

/// The target of a request without its signature. Used to recognise repeated requests.
fn meant(request: &Request) -> String {
    let (path, query) = request.target.split_once('?').unwrap_or((&request.target, ""));
    let signature =
        |pair: &&str| !["X-Amz-", "s", "rscc"].iter().any(|begin| pair.starts_with(begin)) || pair.starts_with("start");
    let kept: Vec<&str> = query.split('&').filter(signature).collect();
    format!("{path}?{}", kept.join("&"))
}

fn pass_on(
    request: &Request,
    fault: Option<Fault>,
    mut back: TcpStream,
    to: SocketAddr,
    one: &Mutex<()>,
) -> io::Result<()> {
    match fault {
        Some(Fault::Status(status) | Fault::Says(status, _)) => {
            let body = match fault {
                Some(Fault::Says(_, code)) => format!("<Error><Code>{code}</Code></Error>").into_bytes(),
                _ => Vec::new(),
            };
            let answer = Answer { headers: vec![("connection", "close".into())], body, ..Answer::of(status) };
            return answer.write(&mut back, request.method == "HEAD");
        }
        Some(Fault::Lost) => return Ok(()),
        _ => {}
    }
    let mut request = request.clone();
    if fault == Some(Fault::Unconditional) {
        request.headers.retain(|(name, _)| !["if-none-match", "x-goog-if-generation-match"].contains(&name.as_str()));
    }
    let mut answer = Vec::new();
    {
        // One at a time: a cloud checks a condition and writes in one step, but emulators may not.
        let _one = one.lock();
        request.send(to)?.read_to_end(&mut answer)?;
    }
    let body = answer.windows(4).position(|end| end == b"\r\n\r\n").map_or(0, |at| at + 4);
    match fault {
        Some(Fault::Unheard) => Ok(()),
        Some(Fault::Cut | Fault::Stalls) => {
            // If the response has no body, cut it in the middle of the head.
            let part = if body < answer.len() { body + (answer.len() - body) / 2 } else { body / 2 };
            back.write_all(&answer[..part])?;
            if fault == Some(Fault::Stalls) {
                std::thread::sleep(STALL);
            }
            Ok(())
        }
        _ => back.write_all(&answer),
    }
}

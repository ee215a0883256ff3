//! Request heads that two HTTP parsers could interpret differently. A proxy could then forward as a body what the node
//! parses as another request (request smuggling).

use std::io::{Read as _, Write as _};

use super::{Served, code};

/// The expected result. A second, valid request follows the first on the same connection.
enum Expected {
    /// One answer with one of these codes, and the end of the connection.
    Refusal(&'static [u16]),
    /// At most one answer, and the end of the connection: the second request is not answered.
    One,
}
use Expected::{One, Refusal};

const BAD: Expected = Refusal(&[400]);
/// The head or a part of it is too long.
const LONG: Expected = Refusal(&[400, 414, 431]);

/// A request with a body and these headers. `@` is a placeholder for the node's address.
fn post(headers: &str, body: &str) -> Vec<u8> {
    format!("POST /v1/jobs HTTP/1.1\r\nHost: @\r\nContent-Type: application/json\r\n{headers}\r\n{body}").into()
}

fn get(headers: &str) -> Vec<u8> {
    format!("GET /v1/cluster HTTP/1.1\r\nHost: @\r\n{headers}\r\n").into()
}

fn cases() -> Vec<(&'static str, Vec<u8>, Expected)> {
    let many = (0..101).map(|n| format!("X-{n}: y\r\n")).collect::<String>();
    let long = format!("X: {}\r\n", "y".repeat(20_000));
    let endless = format!("GET /v1/cluster HTTP/1.1\r\nX: {}", "y".repeat(400_000));
    vec![
        (
            "Content-Length, then Transfer-Encoding",
            post("Content-Length: 4\r\nTransfer-Encoding: chunked\r\n", "0\r\n\r\n"),
            One,
        ),
        (
            "Transfer-Encoding, then Content-Length",
            post("Transfer-Encoding: chunked\r\nContent-Length: 4\r\n", "0\r\n\r\n"),
            One,
        ),
        ("two Content-Length headers", post("Content-Length: 2\r\nContent-Length: 3\r\n", "{} "), BAD),
        ("a list of lengths", post("Content-Length: 2, 3\r\n", "{}"), BAD),
        ("a signed length", post("Content-Length: +2\r\n", "{}"), BAD),
        ("a hexadecimal length", post("Content-Length: 0x2\r\n", "{}"), BAD),
        ("a length over 64 bits", post("Content-Length: 99999999999999999999\r\n", "{}"), LONG),
        ("a transfer coding after chunked", post("Transfer-Encoding: chunked, identity\r\n", "0\r\n\r\n"), BAD),
        ("an unknown transfer coding", post("Transfer-Encoding: xchunked\r\n", "0\r\n\r\n"), BAD),
        (
            "Transfer-Encoding in HTTP/1.0",
            b"POST /v1/jobs HTTP/1.0\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n".into(),
            BAD,
        ),
        ("an invalid chunk size", post("Transfer-Encoding: chunked\r\n", "zz\r\n{}\r\n0\r\n\r\n"), One),
        ("a chunk size over 64 bits", post("Transfer-Encoding: chunked\r\n", "ffffffffffffffffff\r\n{}"), One),
        ("a folded header", get("X: y\r\n z\r\n"), BAD),
        ("a folded first header", get(" X: y\r\n"), BAD),
        ("a space before the colon", post("Content-Length : 2\r\n", "{}"), BAD),
        ("a space in a name", get("X Y: z\r\n"), BAD),
        ("a header without a colon", get("X\r\n"), BAD),
        ("an empty name", get(": x\r\n"), BAD),
        ("NUL in a value", get("X: y\0z\r\n"), BAD),
        ("a carriage return in a value", get("X: y\rZ: z\r\n"), BAD),
        ("NUL in a name", get("X\0: y\r\n"), BAD),
        ("two Host headers", get("Host: other\r\n"), BAD),
        ("no Host header", b"GET /v1/cluster HTTP/1.1\r\n\r\n".into(), BAD),
        ("another host in the request line", b"GET http://other/v1/cluster HTTP/1.1\r\nHost: @\r\n\r\n".into(), BAD),
        ("a CONNECT request", b"CONNECT other:80 HTTP/1.1\r\nHost: other:80\r\n\r\n".into(), BAD),
        ("two Authorization headers", get("Authorization: Bearer a\r\nAuthorization: Bearer b\r\n"), BAD),
        ("two Content-Type headers", post("Content-Type: text/plain\r\nContent-Length: 2\r\n", "{}"), BAD),
        ("a token of 8200 bytes", get(&format!("Authorization: Bearer {}\r\n", "y".repeat(8200))), BAD),
        (
            "gRPC over HTTP/1",
            b"POST /gristmill.v1.Jobs/List HTTP/1.1\r\nHost: @\r\nContent-Type: application/grpc\r\n\r\n".into(),
            BAD,
        ),
        ("an unknown HTTP version", b"GET /v1/cluster HTTP/9.9\r\nHost: @\r\n\r\n".into(), BAD),
        ("HTTP/0.9", b"GET /v1/cluster\r\n\r\n".into(), BAD),
        ("too many headers", get(&many), LONG),
        ("a header of 20,000 bytes", get(&long), LONG),
        ("a head without an end", endless.into(), LONG),
        ("a path of 70,000 bytes", format!("GET /v1/{} HTTP/1.1\r\nHost: @\r\n\r\n", "y".repeat(70_000)).into(), LONG),
    ]
}

#[test]
fn ambiguous_requests_are_refused_and_end_the_connection() {
    let mut served = Served::new("head=600000");
    let sound = String::from_utf8(get("")).unwrap().replace('@', &served.at);
    let with_host = |request: &[u8]| String::from_utf8(request.to_vec()).unwrap().replace('@', &served.at);
    // Two valid requests get two answers.
    let last = sound.replace("\r\n\r\n", "\r\nConnection: close\r\n\r\n");
    let said = served.said_to(format!("{sound}{last}").as_bytes());
    assert_eq!(said.matches("HTTP/1.1 200").count(), 2, "{said}");
    for (what, request, expected) in cases() {
        let said = served.said_to(format!("{}{sound}", with_host(&request)).as_bytes());
        let answers = said.lines().filter(|line| line.starts_with("HTTP/1.")).count();
        match expected {
            Refusal(codes) => assert!(answers == 1 && codes.contains(&code(&said)), "{what}: {said}"),
            One => assert!(answers <= 1 && !said.contains("HTTP/1.1 200"), "{what}: {said}"),
        }
    }
    served.is_well();
}

/// A header block of HTTP/2 with literal headers, neither indexed nor compressed.
fn block(headers: &[(&str, &str)]) -> Vec<u8> {
    let mut block = Vec::new();
    for text in headers {
        block.push(0);
        for text in [text.0, text.1] {
            assert!(text.len() < 127);
            block.push(text.len() as u8);
            block.extend_from_slice(text.as_bytes());
        }
    }
    block
}

fn frame(kind: u8, flags: u8, stream: u8, content: &[u8]) -> Vec<u8> {
    let length = (content.len() as u32).to_be_bytes();
    [&length[1..], &[kind, flags, 0, 0, 0, stream], content].concat()
}

/// The outcome of a stream.
#[derive(Debug, PartialEq, Eq)]
enum Outcome {
    /// An answer, with the first byte of its header block: `:status` as an index of the static table.
    Answer(u8),
    Reset,
    /// The end of the connection.
    End,
}

/// Sends a request over its own connection, with the frames in `more` after the HEADERS frame.
fn ask(served: &Served, headers: &[(&str, &str)], ends: bool, more: &[u8]) -> Outcome {
    let mut stream = served.connect();
    let head = frame(1, if ends { 5 } else { 4 }, 1, &block(headers));
    let begin = [b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n", &frame(4, 0, 0, &[])[..], &head, more].concat();
    let _ = stream.write_all(&begin);
    loop {
        let mut head = [0; 9];
        if stream.read_exact(&mut head).is_err() {
            return Outcome::End;
        }
        let mut content = vec![0; u32::from_be_bytes([0, head[0], head[1], head[2]]) as usize];
        if stream.read_exact(&mut content).is_err() {
            return Outcome::End;
        }
        match (head[3], head[8]) {
            (1, 1) => return Outcome::Answer(content[0]),
            (3, 1) => return Outcome::Reset,
            (7, _) => return Outcome::End,
            _ => {}
        }
    }
}

#[test]
fn invalid_http2_heads_are_refused() {
    let mut served = Served::new("");
    let at = served.at.clone();
    let sound = [(":method", "GET"), (":scheme", "http"), (":authority", at.as_str()), (":path", "/v1/cluster")];
    let with = |more: &[(&'static str, &'static str)]| [&sound[..], more].concat();
    let good = Outcome::Answer(0x88);
    assert_eq!(ask(&served, &sound, true, &[]), good);
    let cases = [
        ("no path", sound[..3].to_vec()),
        ("no method", sound[1..].to_vec()),
        ("no scheme", [&sound[..1], &sound[2..]].concat()),
        ("an empty path", [&sound[..3], &[(":path", "")]].concat()),
        ("two methods", [&[(":method", "GET")], &sound[..]].concat()),
        ("two paths", with(&[(":path", "/v1/jobs")])),
        ("an unknown pseudo-header", with(&[(":user", "x")])),
        ("a pseudo-header of responses", with(&[(":status", "200")])),
        ("a pseudo-header after a regular header", [&[("x", "y")], &sound[..]].concat()),
        ("capital letters in a name", with(&[("X-Y", "z")])),
        ("a space in a name", with(&[("x y", "z")])),
        ("a colon in a name", with(&[("x:y", "z")])),
        ("a line feed in a value", with(&[("x", "y\nz: a")])),
        ("a carriage return in a value", with(&[("x", "y\r\nz: a")])),
        ("NUL in a value", with(&[("x", "y\0z")])),
        ("a Connection header", with(&[("connection", "close")])),
        ("a Transfer-Encoding header", with(&[("transfer-encoding", "chunked")])),
        ("a length without a body", with(&[("content-length", "5")])),
        ("two Content-Length headers", with(&[("content-length", "0"), ("content-length", "5")])),
        ("a Host header that differs from :authority", with(&[("host", "other")])),
        ("two Authorization headers", with(&[("authorization", "a"), ("authorization", "b")])),
    ];
    for (what, headers) in cases {
        let outcome = ask(&served, &headers, true, &[]);
        // 400 is the only refusal that has an index in the static table.
        assert!([Outcome::Answer(0x8c), Outcome::Reset, Outcome::End].contains(&outcome), "{what}: {outcome:?}");
    }
    let put: Vec<_> =
        [&[(":method", "PUT")], &sound[1..3], &[(":path", "/v1/data/x"), ("content-length", "3")]].concat();
    let longer = ask(&served, &put, false, &frame(0, 1, 1, b"longer"));
    assert!([Outcome::Reset, Outcome::End].contains(&longer), "{longer:?}");
    assert_eq!(served.ask("GET", "/v1/data/x", "", b"").0, 404);
    // An oversized frame, an endless series of CONTINUATION frames, and streams that are reset as soon
    // as they are opened.
    let frames = frame(1, 4, 3, &block(&sound));
    let resets: Vec<u8> = (0..500)
        .flat_map(|n| [of(&frames, 2 * n + 3), of(&frame(3, 0, 3, &[0, 0, 0, 8]), 2 * n + 3)].concat())
        .collect();
    let pieces: Vec<u8> = [frame(1, 0, 3, &[])]
        .into_iter()
        .chain((0..20_000).map(|_| frame(9, 0, 3, &block(&[("x", "y")]))))
        .flatten()
        .collect();
    let beyond = [&[0xff, 0xff, 0xff, 0, 0, 0, 0, 0, 3][..], &[0; 40_000]].concat();
    for (what, frames) in [("an oversized frame", beyond), ("an endless head", pieces), ("reset streams", resets)] {
        let mut stream = served.connect();
        let begin = [b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n", &frame(4, 0, 0, &[])[..], &frames].concat();
        let _ = stream.write_all(&begin);
        let said = super::rest(stream);
        assert!(said.len() < 100_000, "{what}: {} bytes", said.len());
    }
    served.is_well();
}

/// A copy of the frame with another stream id.
fn of(frame: &[u8], stream: u32) -> Vec<u8> {
    [&frame[..5], &stream.to_be_bytes(), &frame[9..]].concat()
}

//! Tests which browser requests are accepted, and how cookies, folders and files are handled.

use axum::http::header::{COOKIE, SET_COOKIE};
use gristmill_proto::v1 as api;

use super::*;

fn headers(all: &[(&'static str, &str)]) -> HeaderMap {
    all.iter().map(|(name, value)| (name.parse().unwrap(), value.parse().unwrap())).collect()
}

#[test]
fn requests_from_other_origins_are_detected() {
    for (sent, is) in [
        (&[("host", "m:7070"), ("origin", "http://m:7070")][..], true),
        (&[("host", "m:7070"), ("origin", "https://m:7070")], true),
        (&[("host", "m:7070"), ("origin", "http://m:7071")], false),
        (&[("host", "m:7070"), ("origin", "http://evil.example")], false),
        (&[("host", "m:7070"), ("origin", "null")], false),
        (&[("host", "m:7070"), ("origin", "null"), ("sec-fetch-site", "same-origin")], false),
        (&[("host", "m:7070"), ("sec-fetch-site", "same-origin")], true),
        (&[("host", "m:7070"), ("sec-fetch-site", "same-site")], false),
        (&[("host", "m:7070")], false),
        (&[("origin", "http://")], false),
    ] {
        assert_eq!(is_same_origin(&headers(sent), None), is, "{sent:?}");
    }
    assert!(is_same_origin(&headers(&[("origin", "https://m")]), Some("m")), "HTTP/2 sends the host in the address");
}

#[test]
fn a_cookie_round_trips() {
    let web = Web::new(Routes::default(), 7, true, BTreeMap::new(), None);
    let tokens = api::TokenResponse {
        access_token: "a.b.c".into(),
        expires_ms: 5,
        refresh_token: "r-1".into(),
        session_expires_ms: u64::MAX,
        ..Default::default()
    };
    let cookie = web.cookie(Some(&tokens), true).unwrap();
    let text = cookie.to_str().unwrap();
    for header in ["HttpOnly", "SameSite=Strict", "Secure", "Path=/ui;"] {
        assert!(text.contains(header), "{header}: {text}");
    }
    assert!(!web.cookie(Some(&tokens), false).unwrap().to_str().unwrap().contains("Secure"));
    let value = text.split(';').next().unwrap();
    let sent = |cookies: String| web.tokens_in_cookie(&headers(&[(COOKIE.as_str(), cookies.as_str())]));
    assert_eq!(sent(format!("other=1; {value}")), Some((5, "a.b.c".into(), "r-1".into())));
    let forgotten = web.cookie(None, true).unwrap();
    assert_eq!(sent(forgotten.to_str().unwrap().split(';').next().unwrap().into()), None);
    let elsewhere = Web::new(Routes::default(), 8, true, BTreeMap::new(), None);
    assert_eq!(
        elsewhere.tokens_in_cookie(&headers(&[(COOKIE.as_str(), value)])),
        None,
        "the cookie of another cluster is ignored"
    );
}

#[test]
fn files_are_sent_as_downloads() {
    let response = with_security_headers(as_file("<script>".into_response(), "a/b \"\u{e9}.html"));
    let header = |name| response.headers()[name].to_str().unwrap();
    assert_eq!(header(CONTENT_DISPOSITION), "attachment; filename*=UTF-8''b%20%22%C3%A9.html");
    assert_eq!(header(X_CONTENT_TYPE_OPTIONS), "nosniff");
    assert!(response.headers().get(SET_COOKIE).is_none());
}

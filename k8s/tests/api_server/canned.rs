//! Tests of the launcher that need no API server, or a response that a real one rarely gives.

use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use gristmill_cluster::node::pods::{Pods, Refusal};
use gristmill_k8s::client::connect_by;
use gristmill_k8s::pods::{Launcher, Options};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

const NAMESPACE: &str = "mill";

async fn launcher(kubeconfig: &str, folder: &Path) -> Arc<Launcher> {
    let file = folder.join(".kubeconfig");
    fs::write(&file, kubeconfig).expect("the file can be written");
    let options =
        Options { namespace: NAMESPACE.into(), prefix: "gm".into(), folder: folder.into(), owner: None, pod: None };
    Launcher::new(connect_by(&file).await.expect("the client can be created"), options).expect("the options are valid")
}

/// A server that gives this response to every request. The receiver has the head of the latest request.
async fn canned(answer: &'static [u8]) -> (String, tokio::sync::watch::Receiver<String>) {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a port is free");
    let url = format!("http://{}", listener.local_addr().expect("the listener has an address"));
    let (sender, requests) = tokio::sync::watch::channel(String::new());
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            let mut head = vec![0; 16 << 10];
            let read = stream.read(&mut head).await.unwrap_or_default();
            let text = String::from_utf8_lossy(&head[..read]).to_string();
            sender.send_replace(text);
            let _ = stream.write_all(answer).await;
            let _ = stream.shutdown().await;
        }
    });
    let config = "apiVersion: v1\nkind: Config\ncurrent-context: c\nclusters: [{name: c, cluster: {server: 'URL'}}]\n\
        contexts: [{name: c, context: {cluster: c, user: u}}]\nusers: [{name: u, user: {token: t}}]\n";
    (config.replace("URL", &url), requests)
}

#[tokio::test(flavor = "multi_thread")]
async fn last_output_is_the_end_of_the_log_even_with_invalid_utf8() {
    let (config, requests) = canned(b"HTTP/1.1 200 OK\r\nconnection: close\r\n\r\nfirst\nsecond \xff\nthird\n").await;
    let folder = tempfile::tempdir().expect("the folder can be created");
    let launcher = launcher(&config, folder.path()).await;
    assert_eq!(launcher.last_output("p", "u", 1_000).await, "first\nsecond \u{fffd}\nthird");
    assert_eq!(launcher.last_output("p", "u", 9).await, "third");
    let requests = requests.borrow().clone();
    let line = requests.lines().next().unwrap_or_default();
    for part in ["/api/v1/namespaces/mill/pods/p/log?", "container=worker", "tailLines=64", "limitBytes="] {
        assert!(line.contains(part), "{line}");
    }
    assert!(!line.contains("previous=true") && !line.contains("follow=true"), "{line}");
    let agent = format!("user-agent: gristmill/{}", env!("CARGO_PKG_VERSION"));
    assert!(requests.lines().any(|line| line.eq_ignore_ascii_case(&agent)), "{requests}");
}

#[tokio::test(flavor = "multi_thread")]
async fn retry_after_is_read_from_plain_text_responses() {
    // API Priority and Fairness answers like this.
    let (config, _) = canned(
        b"HTTP/1.1 429 Too Many Requests\r\nRetry-After: 7\r\nconnection: close\r\n\r\nToo many requests, please try again later.",
    )
    .await;
    let folder = tempfile::tempdir().expect("the folder can be created");
    let launcher = launcher(&config, folder.path()).await;
    match launcher.delete("p", "u").await {
        Err(Refusal::Later(reason, wait)) => {
            assert_eq!(reason.to_string(), "TooManyRequests: Too many requests, please try again later.");
            assert_eq!(wait, Some(Duration::from_secs(7)));
        }
        other => panic!("{other:?}"),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn invalid_prefixes_and_owners_are_rejected() {
    let folder = tempfile::tempdir().expect("the folder can be created");
    let (config, _) = canned(b"").await;
    fs::write(folder.path().join(".kubeconfig"), config).expect("the file can be written");
    let client = connect_by(&folder.path().join(".kubeconfig")).await.expect("the client can be created");
    let of = |prefix: &str, owner: Option<&str>| {
        let options = Options {
            namespace: NAMESPACE.into(),
            prefix: prefix.into(),
            folder: folder.path().into(),
            owner: owner.map(|kind| (kind.into(), "n".into())),
            pod: None,
        };
        Launcher::new(client.clone(), options).map(|_| ()).map_err(|e| e.to_string())
    };
    assert_eq!(of("gm", Some("StatefulSet")), Ok(()));
    for prefix in ["", "Gm", "-gm", "gm-", "g.m", "1gm", &"g".repeat(64)] {
        assert!(of(prefix, None).is_err(), "{prefix:?}");
    }
    let error = of("gm", Some("Pod")).expect_err("a pod cannot own pods");
    assert!(error.contains("StatefulSet, Deployment"), "{error}");
}

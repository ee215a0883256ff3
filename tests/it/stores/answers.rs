//! Rare answers of the services, as their documentation describes them. Each must lead to a retry, a wait or a clear
//! error.

use std::io::Write as _;
use std::sync::{Arc, Mutex};

use gristmill_cluster::store::{Kind, Store as _, list_all, list_whole};
use gristmill_server::store::{Limits, Objects};

use super::emulators::Emulator;
use super::proxy::{self, Fault};
use super::{PART, azure, content, kind, limits, name, noise, open};
use crate::http::{Answer, Request, listen, serve};
use crate::process::Process;
use crate::program::Folder;

/// Writes an object with any key, as other programs may.
fn put_raw(emulator: &Emulator, key: &str, headers: &[(&str, &str)], body: &[u8]) {
    let headers = headers.iter().map(|(name, value)| (name.to_string(), value.to_string()));
    let length = ("content-length".to_string(), body.len().to_string());
    let headers = headers.chain([length, ("host".into(), "localhost".into())]).collect();
    let request = Request { method: "PUT".into(), target: format!("/bucket/{key}"), headers, body: body.into() };
    let mut answer = String::new();
    std::io::Read::read_to_string(&mut request.send(emulator.address).unwrap(), &mut answer).unwrap();
    assert!(answer.starts_with("HTTP/1.1 200"), "{answer}");
}

/// A store in a new fake of Azure, with a SAS token as credentials.
fn store_in_azure() -> Objects {
    let endpoint = format!("http://{}/mill", azure::start());
    let signature = "sv=2024-01-01&ss=b&srt=co&sp=rwdl&sig=none";
    let connection = format!("AccountName=mill;BlobEndpoint={endpoint};SharedAccessSignature={signature}");
    let variables = [("AZURE_STORAGE_CONNECTION_STRING", connection), ("AZURE_ALLOW_HTTP", "true".to_string())];
    let variables = variables.map(|(name, value)| (name.to_string(), value));
    Objects::open(&"az://files/in".parse().unwrap(), variables, limits()).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn pending_copies_of_azure_are_awaited() {
    let store = store_in_azure();
    store.check_access().await.unwrap();
    let bytes = noise(PART + 3);
    store.put(&name("big"), Arc::new(bytes.clone())).await.unwrap();
    assert!(content(&store, "big").await == bytes, "the stored bytes differ");
    store.copy(&name("big"), &name("copied")).await.unwrap();
    assert!(content(&store, "copied").await == bytes, "the stored bytes differ");
    assert_eq!(list_all(&store, "").await.unwrap().len(), 2);
}

async fn retryable_conflicts_are_retried(emulator: &'static Emulator) {
    let (through, _) = proxy::start(emulator.address, |request, before| {
        (request.method == "PUT" && before == 0).then_some(Fault::Says(409, "ConditionalRequestConflict"))
    });
    let store = open(emulator, "conflict", through, limits());
    let put = async || store.put(&name("x"), Arc::new(b"x".to_vec())).await;
    // The library may have retried already.
    if let Err(e) = put().await {
        assert_eq!(e.kind, Kind::Retryable, "{}: {e}", emulator.kind);
        put().await.unwrap();
    }
    assert_eq!(content(&store, "x").await, b"x", "{}", emulator.kind);
}
in_each_cloud!(retryable_conflicts_are_retried);

#[tokio::test(flavor = "multi_thread")]
async fn invalid_keys_are_listed_separately() {
    let (store, direct) = (open(Emulator::google(), "odd", Emulator::google().address, limits()), Emulator::google());
    store.put(&name("logs/a.txt"), Arc::new(b"a".to_vec())).await.unwrap();
    for (key, body) in
        [("odd/logs//c.txt", "c"), ("odd/logs/", ""), ("odd/", ""), ("odd/full/", "x"), ("odd/a/../b", "b")]
    {
        put_raw(direct, key, &[], body.as_bytes());
    }
    let page = list_whole(&store, "").await.unwrap();
    let names: Vec<_> = page.objects.iter().map(|(name, _)| name.as_str()).collect();
    assert_eq!(names, ["logs/a.txt"], "empty objects that stand for folders are not listed");
    assert_eq!(page.left_out, ["a/../b", "full/", "logs//c.txt"]);
    assert_eq!(list_whole(&store, "logs/").await.unwrap().left_out, ["logs//c.txt"]);
    store.check_access().await.unwrap();
}

/// With an invalid key in the bucket, nodes still start, listings report the key, and a job over the key's folder fails
/// and names it. A job whose input pattern does not match the key succeeds.
#[test]
fn jobs_over_folders_with_invalid_keys_fail_and_name_the_key() {
    let folder = Folder::new();
    put_raw(Emulator::google(), "keys/logs/a.txt", &[], b"corn and rye\n");
    put_raw(Emulator::google(), "keys/logs//c.txt", &[], b"corn\n");
    let url = Emulator::google().url("keys");
    let mut serve = folder.gristmill(&format!("serve --data data --store {url} --listen 127.0.0.1:0 --no-login"));
    serve.envs(Emulator::google().variables(Emulator::google().address));
    let mut node = Process::of(serve, folder.path().join("log"));
    let at = node.ready();
    // Until a worker is registered, jobs are refused.
    node.says("registered as worker");
    let ask = |arguments: &str| folder.run(&format!("{arguments} --at {at}"));
    let done = ask("data ls logs/ -o name");
    assert!(done.out == "logs/a.txt\n" && done.err.contains("skipped 'logs//c.txt'"), "{done:?}");
    let done = ask("submit wordcount logs/ -o out");
    assert!(done.code == Some(3) && done.err.contains("contains the key 'logs//c.txt'"), "{done:?}");
    let done = ask("submit wordcount logs/*.txt -o out");
    assert_eq!(done.code, Some(0), "{done:?}");
}

/// Web consoles represent a folder as an empty object such as `logs/`. If listed as a file, it could
/// not be read or removed.
#[tokio::test(flavor = "multi_thread")]
async fn folders_of_web_consoles_are_not_listed_as_files() {
    let store = open(Emulator::google(), "console", Emulator::google().address, limits());
    store.put(&name("logs/a.txt"), Arc::new(b"a".to_vec())).await.unwrap();
    for key in ["console/", "console/empty/", "console/logs/"] {
        put_raw(Emulator::google(), key, &[], b"");
    }
    let page = list_whole(&store, "").await.unwrap();
    let names: Vec<_> = page.objects.iter().map(|(name, _)| name.as_str()).collect();
    assert_eq!((names, page.left_out.len()), (vec!["logs/a.txt"], 0));
}

#[tokio::test(flavor = "multi_thread")]
async fn objects_that_google_stores_compressed_are_read_as_stored() {
    let mut packed = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::default());
    packed.write_all(&b"one two\n".repeat(1000)).unwrap();
    let packed = packed.finish().unwrap();
    put_raw(Emulator::google(), "packed/a.gz", &[("content-encoding", "gzip")], &packed);
    let store = open(Emulator::google(), "packed", Emulator::google().address, limits());
    assert_eq!(store.head(&name("a.gz")).await.unwrap().len, packed.len() as u64);
    assert!(content(&store, "a.gz").await == packed, "the stored bytes differ");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs MinIO"]
async fn uploads_have_the_checksums_that_the_bucket_requires() {
    let s3 = Emulator::s3();
    let algorithm = ("AWS_CHECKSUM_ALGORITHM".to_string(), "SHA256".to_string());
    let variables = s3.variables(s3.address).into_iter().chain([algorithm]);
    let store = Objects::open(&s3.url("summed").parse().unwrap(), variables, limits()).unwrap();
    let bytes = noise(PART + 3);
    store.put(&name("big"), Arc::new(bytes.clone())).await.unwrap();
    store.copy(&name("big"), &name("copied")).await.unwrap();
    assert!(content(&store, "copied").await == bytes, "the stored bytes differ");
}

#[tokio::test(flavor = "multi_thread")]
async fn services_that_ignore_conditions_are_refused() {
    // Requests to S3 and Azure have signed conditions, so the proxy cannot remove them.
    let emulator = Emulator::google();
    let (through, _) = proxy::start(emulator.address, |_, _| Some(Fault::Unconditional));
    let store = open(emulator, "ignored", through, limits());
    let looked = store.check_access().await.map_err(|e| (e.kind, e.text.contains("ignores conditional writes")));
    assert_eq!(looked, Err((Kind::Denied, true)), "{}", emulator.kind);
    let direct = open(emulator, "ignored", emulator.address, limits());
    direct.check_access().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn tables_are_refused_by_services_that_ignore_versions() {
    let emulator = Emulator::google();
    let (through, _) = proxy::start(emulator.address, |_, _| Some(Fault::Unconditional));
    let refusal = open(emulator, "versions", through, limits()).check_replace(&name("x")).await.unwrap_err();
    assert!(refusal.kind == Kind::Denied && refusal.text.contains("(If-Match)"), "{refusal}");
}

async fn services_that_compare_versions_keep_tables(emulator: &'static Emulator) {
    open(emulator, "versions", emulator.address, limits()).check_replace(&name("x")).await.unwrap();
}
in_each_cloud!(services_that_compare_versions_keep_tables);

async fn permanent_errors_are_not_retried(emulator: &'static Emulator) {
    let direct = open(emulator, "refused", emulator.address, limits());
    direct.put(&name("x"), Arc::new(b"x".to_vec())).await.unwrap();
    for fault in
        [Fault::Says(403, "AccessDenied"), Fault::Says(409, "BlobArchived"), Fault::Status(301), Fault::Status(501)]
    {
        let (through, seen) = proxy::start(emulator.address, move |_, _| Some(fault));
        let store = open(emulator, "refused", through, Limits { tries: 1, ..limits() });
        assert_eq!(kind(store.get(&name("x"), 0..1).await), Some(Kind::Denied), "{}: {fault:?}", emulator.kind);
        assert_eq!(kind(store.delete(&name("x"), None).await), Some(Kind::Denied), "{}: {fault:?}", emulator.kind);
        assert!(!seen.lock().unwrap().is_empty());
    }
}
in_each_cloud!(permanent_errors_are_not_retried);

/// Azure reports an archived blob with 409, the same status as for a blob that already exists.
async fn reads_of_archived_objects_fail_with_that_reason(emulator: &'static Emulator) {
    let (through, _) = proxy::start(emulator.address, |request, _| {
        (request.method == "GET").then_some(Fault::Says(409, "BlobArchived"))
    });
    let store = open(emulator, "archived", through, limits());
    store.put(&name("x"), Arc::new(b"x".to_vec())).await.unwrap();
    let e = store.get(&name("x"), 0..1).await.unwrap_err();
    assert!(e.kind == Kind::Denied && e.text.contains("it is archived"), "{}: {e}", emulator.kind);
}
in_each_cloud!(reads_of_archived_objects_fail_with_that_reason);

/// Azure answers a batch of deletions with 202, even if it refuses each of them inside the answer.
#[tokio::test(flavor = "multi_thread")]
async fn refused_deletions_within_a_batch_are_permanent_errors() {
    let (store, kept) = (store_in_azure(), name(azure::KEPT));
    store.put(&kept, Arc::new(b"x".to_vec())).await.unwrap();
    assert_eq!(kind(store.delete(&kept, None).await), Some(Kind::Denied));
    assert_eq!(content(&store, azure::KEPT).await, b"x");
}

/// The host names do not exist: the requests go through a proxy, which records them.
#[tokio::test(flavor = "multi_thread")]
async fn requests_go_to_the_host_of_the_bucket_or_of_the_sovereign_cloud() {
    let hosts: Arc<Mutex<Vec<String>>> = Arc::default();
    let seen = hosts.clone();
    let proxy = listen(move |stream| {
        serve(stream, |request| {
            seen.lock().unwrap().push(request.header("host").unwrap().to_string());
            Answer::of(404)
        })
    });
    let proxy = format!("http://{proxy}");
    let connection = "DefaultEndpointsProtocol=http;AccountName=mill;AccountKey=a2V5;EndpointSuffix=core.example.test";
    let s3 = vec![
        ("AWS_ENDPOINT_URL", "http://s3.example.test"),
        ("AWS_VIRTUAL_HOSTED_STYLE_REQUEST", "true"),
        ("AWS_ALLOW_HTTP", "true"),
        ("AWS_ACCESS_KEY_ID", "key"),
        ("AWS_SECRET_ACCESS_KEY", "secret"),
        ("AWS_PROXY_URL", &proxy),
    ];
    let azure = vec![
        ("AZURE_STORAGE_CONNECTION_STRING", connection),
        ("AZURE_ALLOW_HTTP", "true"),
        ("AZURE_PROXY_URL", &proxy),
    ];
    for (url, variables, host) in
        [("s3://files/in", s3, "files.s3.example.test"), ("az://files/in", azure, "mill.blob.core.example.test")]
    {
        let variables = variables.into_iter().map(|(name, value)| (name.to_string(), value.to_string()));
        let store = Objects::open(&url.parse().unwrap(), variables, limits()).unwrap();
        assert_eq!(kind(store.head(&name("x")).await), Some(Kind::NotFound));
        assert_eq!(hosts.lock().unwrap().pop().as_deref(), Some(host));
    }
}

/// A permanent error of the store fails the job with its reason, whether it occurs in planning, in a map task or in
/// publishing.
#[test]
fn a_permanent_error_of_the_store_fails_the_job_with_its_reason() {
    let is_input = |request: &Request| request.path().ends_with("in/a.txt");
    let is_listing = |request: &Request| request.query("prefix").is_some_and(|prefix| prefix.ends_with("in/"));
    let is_output = |request: &Request| request.method == "PUT" && request.path().contains("/out/");
    let reads = move |request: &Request, _: usize| is_input(request) && request.method == "GET";
    // The first listing belongs to the submission.
    let plans = move |request: &Request, before: usize| is_listing(request) && before > 0;
    let publishes = move |request: &Request, _: usize| is_output(request);
    type Refuses = Box<dyn Fn(&Request, usize) -> bool + Send + Sync>;
    let all: [Refuses; 3] = [Box::new(plans), Box::new(reads), Box::new(publishes)];
    for (n, refuses) in all.into_iter().enumerate() {
        let folder = Folder::new();
        folder.file("a.txt", "corn and rye\n");
        let (through, _) = proxy::start(Emulator::google().address, move |request, before| {
            refuses(request, before).then_some(Fault::Says(403, "AccessDenied"))
        });
        let url = Emulator::google().url(&format!("reasons{n}"));
        let mut serve = folder.gristmill(&format!("serve --data data --store {url} --listen 127.0.0.1:0 --no-login"));
        serve.envs(Emulator::google().variables(through));
        let mut node = Process::of(serve, folder.path().join("log"));
        let at = node.ready();
        folder.out(&format!("data put a.txt in/a.txt --at {at}"));
        let done = folder.run(&format!("submit wordcount in/ -o out --at {at}"));
        assert!(done.code == Some(3) && done.err.contains("AccessDenied"), "{n}: {done:?}");
    }
}

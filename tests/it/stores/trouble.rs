//! Buckets under bad conditions: slow links, outages, proxies, and publishing that fails halfway.

use std::io::{self, Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use gristmill_cluster::store::{Kind, Store};
use gristmill_server::store::{Limits, Objects};

use super::proxy::{self, Fault};
use super::{Emulator, PART, content, kind, limits, name, noise, open};
use crate::http::listen;
use crate::process::Process;
use crate::program::{COUNTS, Ended, Folder, TEXT, ended, until};

fn run(folder: &Folder, s3: &Emulator, through: SocketAddr, arguments: &str) -> Ended {
    ended(folder.gristmill(arguments).envs(s3.variables(through)).output().unwrap())
}

#[test]
#[ignore = "needs MinIO"]
fn an_output_whose_publishing_failed_is_not_read_as_if_it_were_whole() {
    let s3 = Emulator::s3();
    let (folder, url) = (Folder::new(), s3.url("unfinished/out"));
    folder.file("in.txt", TEXT);
    let (failing, _) = proxy::start(s3.address, |request, _| {
        (request.method == "PUT" && request.path().contains("/out/part-00002"))
            .then_some(Fault::Says(403, "AccessDenied"))
    });
    let write =
        |through| run(&folder, s3, through, &format!("run wordcount in.txt --reducers 3 --overwrite -o {url}")).code;
    let read = || run(&folder, s3, s3.address, &format!("run sort {url} -q"));
    assert_eq!(write(failing), Some(4));
    let refused = read();
    assert!(refused.code == Some(4) && refused.err.contains("out is an unfinished output"), "{refused:?}");
    // The second write fails and leaves new parts beside the complete output, which must stay readable.
    for (through, code) in [(s3.address, 0), (failing, 4)] {
        assert_eq!((write(through), read().out.as_str()), (Some(code), COUNTS));
    }
}

#[test]
#[ignore = "needs MinIO"]
fn a_finished_job_waits_for_its_bucket_and_says_so() {
    let s3 = Emulator::s3();
    let (folder, url, begun) = (Folder::new(), s3.url("outage/out"), OnceLock::new());
    folder.file("in.txt", TEXT);
    let (through, _) = proxy::start(s3.address, move |request, _| {
        let is_down = request.path().contains("/parts/") && begun.get_or_init(Instant::now).elapsed().as_secs() < 15;
        is_down.then_some(Fault::Status(503))
    });
    let done = run(&folder, s3, through, &format!("run wordcount in.txt -o {url}"));
    assert!(done.code == Some(0) && done.err.matches("waiting for the bucket").count() == 1, "{done:?}");
    assert_eq!(run(&folder, s3, s3.address, &format!("cat {url}")).out, COUNTS);
}

#[test]
#[ignore = "needs MinIO"]
fn the_inputs_that_a_worker_has_cached_take_no_memory() {
    let s3 = Emulator::s3();
    let folder = Folder::new();
    (0..300).for_each(|n| drop(folder.file(&format!("in/{n}"), "the mill\n".repeat(30_000))));
    let mut serve =
        folder.gristmill(&format!("serve --data data --store {} --listen 127.0.0.1:0 --no-login", s3.url("cached")));
    serve.envs(s3.variables(s3.address));
    let mut node = Process::of(serve, folder.path().join("log"));
    let at = node.ready();
    node.says("registered as worker");
    folder.out(&format!("data put in in --at {at}"));
    folder.out(&format!("submit grep corn in/ -o out --map-task-size 1MiB --at {at}"));
    until("300 mappings without resident pages", || {
        let maps = std::fs::read_to_string(format!("/proc/{}/smaps", node.pid().as_raw_nonzero())).unwrap();
        let resident = maps.split("/scratch/inputs/").skip(1).filter_map(|map| map.split("Rss:").nth(1));
        // The last, partial page may stay resident.
        resident.filter(|rest| ["0 kB", "4 kB"].iter().any(|few| rest.trim_start().starts_with(few))).count() == 300
    });
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs MinIO"]
async fn an_upload_times_out_only_without_progress() {
    let s3 = Emulator::s3();
    // About 3 MB a second.
    let slow = listen(|mut client| {
        let (mut server, mut bytes) = (TcpStream::connect(s3.address)?, vec![0; 64 << 10]);
        let (mut from, mut back) = (server.try_clone()?, client.try_clone()?);
        std::thread::spawn(move || io::copy(&mut from, &mut back));
        while let len @ 1.. = client.read(&mut bytes)? {
            server.write_all(&bytes[..len])?;
            std::thread::sleep(Duration::from_millis(20));
        }
        Ok(())
    });
    let impatient = Limits { part: 4 * PART, silence: Duration::from_secs(2), tries: 2, ..limits() };
    let bytes = Arc::new(noise(4 * PART));
    open(s3, "slow-link", slow, impatient.clone()).put(&name("x"), bytes.clone()).await.unwrap();
    let mute = listen(|mut client| io::copy(&mut client, &mut io::sink()).map(drop));
    assert_eq!(kind(open(s3, "slow-link", mute, impatient).put(&name("y"), bytes).await), Some(Kind::Retryable));
}

/// The proxy also answers like SeaweedFS 4.18, which answers a conditional copy with 412 even if the entity tag matches.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs MinIO"]
async fn large_objects_are_uploaded_and_copied_through_the_proxy() {
    let s3 = Emulator::s3();
    let (proxy, _) = proxy::start(s3.address, |request, _| {
        request.header("x-amz-copy-source-if-match").map(|_| Fault::Says(412, "PreconditionFailed"))
    });
    let closed = SocketAddr::from(([127, 0, 0, 1], 9));
    let variables = s3.variables(closed).into_iter().chain([("AWS_PROXY_URL".into(), format!("http://{proxy}"))]);
    let store = Objects::open(&s3.url("proxied").parse().unwrap(), variables, limits()).unwrap();
    store.put(&name("big"), Arc::new(noise(PART + 1))).await.unwrap();
    store.copy(&name("big"), &name("copied")).await.unwrap();
    assert!(content(&store, "copied").await == noise(PART + 1), "the stored bytes differ");
}

//! `gristmill::client` against real nodes with logins. Contexts and saved logins depend on the environment, so
//! `connecting` tests them through commands. `python` runs the example for grpcio.

mod python;

use std::io::{self, Cursor, Read};
use std::time::{Duration, Instant};

use gristmill::client::api::cluster_client::ClusterClient;
use gristmill::client::api::{JobSpec, JobState, StatusRequest};
use gristmill::client::{Client, Error, ErrorKind, Options};
use rustix::process::Signal;

use crate::cluster::nodes::{Node, REGISTERED, free_port, logged_in, secret, users};
use crate::program::{CLOCK, COUNTS, Folder, PATIENCE, TEXT, gzip, until};

/// The password of `admin` once it has been changed.
const PASSWORD: &str = "the second password";
/// Flags of a node with the files of `certs init certs`.
const TLS: &str = "--tls-ca certs/ca.pem --tls-cert certs/node.pem --tls-key certs/node-key.pem";

/// A text that is transferred in three pieces.
fn large_text() -> String {
    TEXT.repeat(100_000)
}

/// A client of these masters that is logged in as `admin`.
async fn admin(addresses: &str) -> Client {
    let anonymous = Options::at(addresses).wait(PATIENCE).connect().await.unwrap();
    anonymous.login("admin", PASSWORD).await.unwrap()
}

/// A cluster in one process, and a client that is logged in.
async fn served(folder: &Folder) -> (Node, Client) {
    let node = Node::start(folder, "serve", "node", &users(folder));
    logged_in(folder, &format!("--at {}", node.address));
    let client = admin(&node.address).await;
    (node, client)
}

#[track_caller]
fn kind<T: std::fmt::Debug>(result: Result<T, Error>) -> ErrorKind {
    result.unwrap_err().kind()
}

fn wordcount(output: &str) -> JobSpec {
    JobSpec::new("wordcount", ["in.txt"], output)
}

/// Compiles only if programs can call the client in `tokio::spawn`, and pass its errors between threads.
fn _futures_are_send(options: Options) -> tokio::task::JoinHandle<Result<(), Error>> {
    tokio::spawn(async {
        let client = options.connect().await?.login("ann", PASSWORD).await?;
        client.put("in.txt", io::empty()).await?;
        client.list("").await?;
        let job = client.submit(wordcount("out")).await?;
        client.wait(&job).await?;
        client.result(&job).await?.bytes(0).await?;
        client.logout().await
    })
}

#[tokio::test]
async fn a_session_over_tls_goes_from_the_first_password_to_the_logout() {
    let folder = Folder::new();
    folder.out("certs init certs --name m");
    let node = Node::start(&folder, "serve", "node", &format!("{TLS}{}", users(&folder)));
    let options = Options::at(format!("https://{}", node.address)).wait(PATIENCE);
    assert_eq!(kind(options.clone().connect().await), ErrorKind::Settings);
    let anonymous = options.tls_ca(folder.path().join("certs/ca.pem")).connect().await.unwrap();
    assert_eq!(kind(anonymous.clone().login("admin", "a wrong password").await), ErrorKind::Unauthenticated);

    let client = anonymous.clone().login("admin", "the first password").await.unwrap();
    assert_eq!(kind(client.list("").await), ErrorKind::Denied);
    client.change_password("the first password", PASSWORD).await.unwrap();
    assert_eq!(client.list("").await.unwrap().files, []);
    assert_eq!(kind(anonymous.list("").await), ErrorKind::Unauthenticated);
    client.clone().logout().await.unwrap();
    assert_eq!(kind(client.wait("1").await), ErrorKind::Unauthenticated);
    client.login("admin", PASSWORD).await.unwrap().list("").await.unwrap();
}

#[tokio::test]
async fn without_a_master_nothing_is_sent() {
    let at = format!("127.0.0.1:{}", free_port());
    let client = Options::at(&at).wait(Duration::ZERO).connect().await.unwrap();
    let error = client.submit(wordcount("out")).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Unreachable);
    assert!(error.to_string().starts_with(&format!("nothing listens at {at};")), "{error}");
}

/// A source whose reads call this function.
struct Broken(fn() -> io::Result<usize>);

impl Read for Broken {
    fn read(&mut self, _: &mut [u8]) -> io::Result<usize> {
        self.0()
    }
}

#[tokio::test]
async fn files_arrive_whole_or_not_at_all() {
    let (folder, text) = (Folder::new(), large_text());
    let (_node, client) = served(&folder).await;
    let length = text.len() as u64;
    assert_eq!(client.put("a", Cursor::new(text.clone())).await.unwrap().bytes, length);
    assert!(client.get("a").await.unwrap().bytes(length).await.unwrap() == text.as_bytes());
    assert_eq!(kind(client.get("a").await.unwrap().bytes(length - 1).await.map(drop)), ErrorKind::Limit);
    assert_eq!(kind(client.put("a", TEXT.as_bytes()).await), ErrorKind::Conflict);
    client.overwrite("a", TEXT.as_bytes()).await.unwrap();

    let (fails, panics) = (Broken(|| Err(io::Error::other("the disk is gone"))), Broken(|| panic!("on purpose")));
    for (broken, cause) in [(fails, "the disk is gone"), (panics, "the reader panicked")] {
        let error = client.put("b", Cursor::new(text.clone()).chain(broken)).await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Io);
        assert_eq!(std::error::Error::source(&error).unwrap().to_string(), cause);
    }
    assert_eq!(kind(client.get("b").await), ErrorKind::NotFound);
    assert_eq!(kind(client.get("../a").await), ErrorKind::Invalid);
    let files = client.list("*").await.unwrap().files;
    assert_eq!(Vec::from_iter(files.iter().map(|file| (&*file.name, file.bytes))), [("a", TEXT.len() as u64)]);
}

#[tokio::test]
async fn a_key_submits_one_job_and_errors_have_their_kinds() {
    let folder = Folder::new();
    let (node, client) = served(&folder).await;
    client.put("in.txt", TEXT.as_bytes()).await.unwrap();
    let spec = JobSpec { reducers: 2, ..wordcount("out") };
    let first = client.submit_with_key("monday", spec.clone()).await.unwrap();
    let again = client.submit_with_key("monday", spec).await.unwrap();
    assert_eq!((first.existed, again.existed, &again.job), (false, true, &first.job));
    let job = first.job;
    assert_eq!(client.wait(&job).await.unwrap().output_records, 5);
    assert_eq!(client.status(&job).await.unwrap().state(), JobState::Completed);
    let parts = ["store/out/part-00000", "store/out/part-00001"].map(|part| folder.read(part));
    assert_eq!(client.result(&job).await.unwrap().bytes(100).await.unwrap(), parts.concat().as_bytes());
    assert_eq!(client.result_part(&job, 1).await.unwrap().bytes(100).await.unwrap(), parts[1].as_bytes());

    let grep = client.submit(JobSpec::new("grep", ["in.txt"], "lines").with_arguments(["end"])).await.unwrap();
    assert_eq!(client.wait(&grep).await.unwrap().output_records, 1);

    assert_eq!(kind(client.submit_with_key("monday", wordcount("other")).await), ErrorKind::Conflict);
    assert_eq!(kind(client.submit(wordcount("out")).await), ErrorKind::OutputExists);
    assert_eq!(kind(client.cancel(&job).await), ErrorKind::State);
    assert_eq!(kind(client.wait("99999").await), ErrorKind::NotFound);
    assert_eq!(kind(client.submit(JobSpec::new("nothing", ["in.txt"], "other")).await), ErrorKind::Invalid);
    // With the default wait, the client gives up on a missing worker after 5 seconds.
    let hasty = Options::at(&node.address).connect().await.unwrap().login("admin", PASSWORD).await.unwrap();
    let needs_gpu = JobSpec { requires: vec!["gpu".into()], ..wordcount("other") };
    assert_eq!(kind(hasty.submit(needs_gpu).await), ErrorKind::NoWorker);

    client.overwrite("in.txt", Cursor::new(gzip(TEXT.as_bytes())).take(20)).await.unwrap();
    let job = client.submit(JobSpec { max_attempts: 1, ..wordcount("damaged") }).await.unwrap();
    let error = client.wait(&job).await.unwrap_err();
    assert_eq!((error.kind(), error.job().map(|status| &status.id)), (ErrorKind::JobFailed, Some(&job)));
    assert!(error.to_string().contains("in.txt"), "{error}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_watch_and_a_submission_outlive_the_leader() {
    let folder = Folder::new();
    let flags = users(&folder) + &secret(&folder);
    let mut masters = vec![Node::start(&folder, "master", "m1", &flags)];
    let first = masters[0].address.clone();
    logged_in(&folder, &format!("--at {first}"));
    masters.extend(["m2", "m3"].map(|name| Node::start(&folder, "master", name, &format!("{flags} --join {first}"))));
    let addresses = |masters: &[Node]| Vec::from_iter(masters.iter().map(|master| &*master.address)).join(",");
    let worker = Node::start(&folder, "worker", "w", &format!("--masters {}{}", addresses(&masters), secret(&folder)));
    until("the worker", || worker.has_said(REGISTERED));
    // No job can end while the worker is paused.
    worker.signal(Signal::STOP);

    // The client prefers its first address, so the watch is connected to the leader.
    let status = ClusterClient::new(admin(&first).await).status(StatusRequest {}).await.unwrap().into_inner();
    let leader = &status.masters.iter().find(|master| master.leader).unwrap().address;
    masters.sort_by_key(|master| master.address != *leader);
    let client = admin(&addresses(&masters)).await;
    client.put("in.txt", TEXT.as_bytes()).await.unwrap();
    let job = client.submit_with_key("monday", wordcount("out")).await.unwrap().job;
    let mut watch = client.watch(&job);
    while watch.next().await.unwrap().unwrap().state() != JobState::Mapping {}

    masters[0].kill();
    let watching = tokio::spawn(async move {
        let mut states = Vec::new();
        while let Some(status) = watch.next().await.unwrap() {
            states.push(status.state());
        }
        (states, watch.wait().await.unwrap())
    });
    let again = client.submit_with_key("monday", wordcount("out")).await.unwrap();
    assert_eq!((again.existed, &again.job), (true, &job));
    let unwanted = client.submit(wordcount("unwanted")).await.unwrap();
    assert_eq!(client.cancel(&unwanted).await.unwrap().state(), JobState::Cancelled);
    assert_eq!(kind(client.wait(&unwanted).await), ErrorKind::JobCancelled);

    worker.signal(Signal::CONT);
    let (states, ended) = watching.await.unwrap();
    assert!(states.is_sorted() && states.last() == Some(&JobState::Completed), "{states:?}");
    assert_eq!(ended.id, job);
    assert_eq!(client.result(&job).await.unwrap().bytes(100).await.unwrap(), COUNTS.as_bytes());
}

#[tokio::test]
async fn a_session_outlives_its_first_token() {
    // Set the node's clock back, so that the client believes that its 30-minute token expires in 3 minutes.
    let folder = Folder::new();
    folder.file(CLOCK, (-27 * 60_000).to_string());
    let (_node, client) = served(&folder).await;
    folder.file(CLOCK, (4 * 60_000).to_string());
    let begun = Instant::now();
    while let Err(error) = client.list("").await {
        assert!(error.to_string().contains("the token has expired") && begun.elapsed() < PATIENCE, "{error}");
        tokio::time::sleep(Duration::from_millis(500)).await;
    }
}

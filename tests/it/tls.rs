//! Certificates: `gristmill certs` creates them. Nodes use them to check the roles of callers, and reload them at
//! runtime. Users still need a token.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::sync::Arc;
use std::time::Duration;

use gristmill::client::Options;
use gristmill_proto::internal::v1 as node;
use gristmill_proto::v1::ListJobsRequest;
use gristmill_proto::v1::jobs_client::JobsClient;
use gristmill_server::net::channels::{Channels, Lane};
use gristmill_server::net::connector::Connector;
use gristmill_server::net::wire::Wire;
use gristmill_server::tls::roles::Roles;
use gristmill_server::tls::{Files, Tls};
use node::admin_client::AdminClient;
use node::masters_client::MastersClient;
use node::peer_client::PeerClient;
use node::segments_client::SegmentsClient;
use node::workers_client::WorkersClient;
use rustix::process::Signal;
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::pki_types::pem::PemObject as _;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio_rustls::rustls::{ServerConfig, crypto};
use tonic::Status;
use tonic::transport::Channel;

use crate::cluster::nodes::{Node, logged_in, users};
use crate::process::Process;
use crate::program::{COUNTS, Folder, PATIENCE, TEXT, until};

/// Flags that trust the CA in the folder `authority`, and present the certificate `name` from `folder`.
fn flags(authority: &str, folder: &str, name: &str) -> String {
    format!("--tls-ca {authority}/ca.pem --tls-cert {folder}/{name}.pem --tls-key {folder}/{name}-key.pem")
}

fn start(folder: &Folder, role: &str, arguments: &str) -> (Process, String) {
    let users = if role == "worker" { String::new() } else { users(folder) };
    let arguments = format!("{role} --data {role} --store store --listen 127.0.0.1:0 {arguments}{users}");
    let mut node = Process::start(folder, role, &arguments);
    let at = node.ready();
    if role == "worker" {
        // Until a worker is registered, jobs are refused.
        node.says("registered as worker");
    }
    (node, at)
}

/// A connection to a node with the role `server`, of a client with this certificate, or without one.
fn channel(folder: &Folder, at: &str, server: Roles, name: Option<&str>) -> Channel {
    let path = |name: String| folder.path().join("certs").join(name);
    let own = name.map(|name| (path(format!("{name}.pem")), path(format!("{name}-key.pem"))));
    let files = Files { authority: path("ca.pem".into()), own, roles: Roles::NONE };
    let wire = Wire::Tls(Tls::load(&files).unwrap());
    let connector = Connector { wire, server, connect_within: PATIENCE, ..Connector::new(Duration::from_secs(10)) };
    Channels::new(connector).to(at, Lane::Calls).unwrap()
}

/// Whether the server accepts the role of the caller. The call may still fail for other reasons.
fn passes<T>(answer: Result<T, Status>) -> bool {
    let Err(status) = answer else { return true };
    assert_ne!(status.code(), tonic::Code::Unavailable, "{status}");
    let refusals = ["only masters ", "only workers ", "the request is not authenticated"];
    !refusals.iter().any(|refusal| status.message().starts_with(refusal))
}

/// The services that accept a caller with this certificate.
async fn accepting(folder: &Folder, (master, worker): (&str, &str), name: Option<&str>) -> Vec<&'static str> {
    let to = channel(folder, master, Roles::MASTER, name);
    let beside = channel(folder, worker, Roles::WORKER, name);
    let answers = [
        ("peer", passes(PeerClient::new(to.clone()).call(node::Frame::default()).await)),
        ("admin", passes(AdminClient::new(to.clone()).status(node::StatusRequest {}).await)),
        ("masters", passes(MastersClient::new(to.clone()).level(node::LevelRequest {}).await)),
        ("workers", passes(WorkersClient::new(to.clone()).poll(node::Poll::default()).await)),
        // A certificate does not authenticate a user.
        ("jobs", passes(JobsClient::new(to).list(ListJobsRequest::default()).await)),
        ("segments", passes(SegmentsClient::new(beside).fetch(node::FetchRequest::default()).await)),
    ];
    answers.into_iter().filter(|(_, passes)| *passes).map(|(service, _)| service).collect()
}

#[tokio::test]
async fn nodes_accept_calls_according_to_the_role_of_the_caller() {
    let folder = Folder::new();
    folder.file("store/in.txt", TEXT);
    folder.out("certs init certs --name gristmill.example.com");
    folder.out("certs init other --name gristmill.example.com");
    let (_master, master) = start(&folder, "master", &flags("certs", "certs", "master"));
    let (_worker, worker) =
        start(&folder, "worker", &format!("--masters {master} {}", flags("certs", "certs", "worker")));
    logged_in(&folder, &format!("--at https://{master} --tls-ca certs/ca.pem"));
    folder.out(&format!("submit wordcount in.txt -o out --reducers 1 --at https://{master} --tls-ca certs/ca.pem"));
    let parts = folder.names("store/out").into_iter().find(|name| name.starts_with("part-")).unwrap();
    assert_eq!(folder.read(&format!("store/out/{parts}")), COUNTS);

    let at = (master.as_str(), worker.as_str());
    for (name, services) in [
        (Some("master"), vec!["peer", "admin", "masters", "workers"]),
        (Some("worker"), vec!["workers", "segments"]),
        (Some("node"), vec!["peer", "admin", "masters", "workers", "segments"]),
        (None, vec![]),
    ] {
        assert_eq!(accepting(&folder, at, name).await, services, "{name:?}");
    }

    // The commands follow the same rules.
    let members = |flags: &str| {
        let mut command = folder.gristmill(&format!("raft members --at {master} {flags}"));
        // Run it without the user's token.
        command.env("GRISTMILL_CREDENTIALS", folder.path().join("nobody.json"));
        crate::program::ended(command.output().unwrap())
    };
    for (flags, told) in [
        (flags("certs", "certs", "worker"), "the request is not authenticated"),
        ("--tls-ca certs/ca.pem".into(), "gristmill login"),
        (flags("certs", "other", "master"), "rejected the certificate other/master.pem"),
        (flags("other", "certs", "master"), "certificate"),
    ] {
        // On a busy machine the handshake may exceed its time limit of 3 s, so the command is repeated.
        let mut done = members(&flags);
        until(&format!("the error '{told}'"), || {
            let is_told = done.err.contains(told);
            if !is_told {
                done = members(&flags);
            }
            is_told
        });
        let lines = done.err.lines().count();
        assert!(done.code == Some(1) && done.err.contains(told) && lines == 1, "{flags}: {done:?}");
    }
    until("the node to answer a master", || members(&flags("certs", "certs", "master")).code == Some(0));
    for (role, name, lacks) in
        [("worker", "master", "worker"), ("master", "worker", "master"), ("serve", "worker", "master")]
    {
        let masters = if role == "worker" { "--masters 127.0.0.1:1" } else { "" };
        let done =
            folder.run(&format!("{role} --data d --listen 127.0.0.1:0 {masters} {}", flags("certs", "certs", name)));
        let told = format!("certs/{name}.pem lacks the role gristmill://{lacks}");
        assert!(done.code == Some(2) && done.err.contains(&told), "{role}: {done:?}");
    }
}

/// Adds TLS with the certificate `name` to the plain server at `behind`. Returns the proxy's address.
async fn proxy(folder: &Folder, name: &str, behind: &str) -> String {
    let certificate = CertificateDer::from_pem_file(folder.path().join(format!("{name}.pem"))).unwrap();
    let key = PrivateKeyDer::from_pem_file(folder.path().join(format!("{name}-key.pem"))).unwrap();
    #[allow(deprecated, reason = "the program uses the same provider")]
    let builder = ServerConfig::builder_with_provider(Arc::new(crypto::ring::default_provider()));
    let builder = builder.with_safe_default_protocol_versions().unwrap().with_no_client_auth();
    let mut config = builder.with_single_cert(vec![certificate], key).unwrap();
    config.alpn_protocols = vec![b"h2".to_vec()];
    let acceptor = TlsAcceptor::from(Arc::new(config));

    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let behind = behind.to_string();
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let handshake = acceptor.accept(stream);
            let server = TcpStream::connect(behind.clone());
            tokio::spawn(async move { tokio::io::copy_bidirectional(&mut handshake.await?, &mut server.await?).await });
        }
    });
    address
}

/// Writes `NAME.pem`, a certificate for this machine with these URIs, and its key. `issuer` signs it.
fn issue(folder: &Folder, name: &str, uris: &[&str], issuer: &rcgen::Issuer<'_, rcgen::KeyPair>) {
    let mut params = rcgen::CertificateParams::new(["127.0.0.1".to_string()]).unwrap();
    params.subject_alt_names.extend(uris.iter().map(|uri| rcgen::SanType::URI((*uri).try_into().unwrap())));
    let key = rcgen::KeyPair::generate().unwrap();
    folder.file(&format!("{name}.pem"), params.signed_by(&key, issuer).unwrap().pem());
    folder.file(&format!("{name}-key.pem"), key.serialize_pem());
}

fn authority_named(name: &str) -> rcgen::CertificateParams {
    let mut params = rcgen::CertificateParams::default();
    params.distinguished_name.push(rcgen::DnType::CommonName, name);
    params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    params
}

/// Writes the certificates of `certs init` and of another authority, and `both/ca.pem`, which trusts the two.
fn certificates_of_two_authorities(folder: &Folder) {
    folder.out("certs init certs --name gristmill.example.com");
    let own = CertificateDer::from_pem_slice(folder.read("certs/ca.pem").as_bytes()).unwrap();
    let own_name = gristmill_server::tls::x509::Certificate::read(&own).unwrap().common_name;
    let own_key = rcgen::KeyPair::from_pem(&folder.read("certs/ca-key.pem")).unwrap();
    issue(folder, "certs/plain", &[], &rcgen::Issuer::new(authority_named(&own_name), own_key));

    let params = authority_named("Example Trust");
    let key = rcgen::KeyPair::generate().unwrap();
    folder.file("both/ca.pem", folder.read("certs/ca.pem") + &params.self_signed(&key).unwrap().pem());
    let other = rcgen::Issuer::new(params, key);
    issue(folder, "other/ingress", &[], &other);
    issue(folder, "other/master", &["gristmill://master"], &other);
    issue(folder, "other/worker", &["gristmill://worker"], &other);
}

#[tokio::test(flavor = "multi_thread")]
async fn only_a_masters_certificate_or_that_of_an_ingress_passes_for_a_master() {
    let folder = Folder::new();
    certificates_of_two_authorities(&folder);
    let master = Node::start(&folder, "master", "m", "");

    for (name, is_accepted) in [
        ("certs/master", true),
        ("certs/node", true),
        ("certs/worker", false),
        ("certs/plain", false),
        ("other/master", true),
        ("other/worker", false),
        ("other/ingress", true),
    ] {
        let at = proxy(&folder, name, &master.address).await;
        let expected =
            if is_accepted { "WORKER" } else { "is not a master: the server's certificate lacks the role master" };
        // On a busy machine the handshake may exceed its time limit, so the command is repeated.
        until(&format!("'{expected}' from {name}"), || {
            let done = folder.run(&format!("workers --at https://{at} --tls-ca both/ca.pem"));
            assert!(is_accepted || done.code == Some(1), "{name}: {done:?}");
            (done.out + &done.err).contains(expected)
        });
    }

    let as_worker = proxy(&folder, "certs/worker", &master.address).await;
    let client = Options::at(&as_worker).tls_ca(folder.path().join("both/ca.pem")).wait(Duration::ZERO);
    let refusal = client.connect().await.unwrap().login("admin", "a password").await.unwrap_err().to_string();
    assert!(refusal.contains("lacks the role master; its roles: worker"), "{refusal}");

    // Nodes accept no proxy either.
    let as_ingress = proxy(&folder, "other/ingress", &master.address).await;
    for (role, flag, at) in
        [("worker", "--masters", &as_worker), ("worker", "--masters", &as_ingress), ("master", "--join", &as_worker)]
    {
        let tls = flags("both", "certs", role);
        let arguments = format!("{role} --data {role} --store store --listen 127.0.0.1:0 {flag} {at} {tls}");
        Process::start(&folder, role, &arguments).says("the server's certificate lacks the role master");
    }
}

/// Whether the node answers a client that trusts only this authority.
fn is_answered(folder: &Folder, at: &str, authority: &str) -> bool {
    folder.run(&format!("raft members --timeout 5 --at {at} {}", flags(authority, authority, "master"))).code == Some(0)
}

#[tokio::test(flavor = "multi_thread")]
async fn nodes_reload_certificates_at_runtime() {
    let folder = Folder::new();
    for authority in ["certs", "new"] {
        folder.out(&format!("certs init {authority} --name gristmill.example.com"));
    }
    let take = |from: &str| {
        for name in ["ca.pem", "master.pem", "master-key.pem"] {
            let text = folder.read(&format!("{from}/{name}"));
            folder.file(&format!("now/{name}.new"), text);
            let path = folder.path().join("now").join(name);
            fs::rename(path.with_file_name(format!("{name}.new")), path).unwrap();
        }
    };
    take("certs");
    let (mut master, at) = start(&folder, "master", &flags("now", "now", "master"));
    let mut before = MastersClient::new(channel(&folder, &at, Roles::MASTER, Some("master")));
    before.level(node::LevelRequest {}).await.unwrap();
    until("the node to answer", || is_answered(&folder, &at, "certs"));
    assert!(!is_answered(&folder, &at, "new"));

    // The node notices new files by itself.
    take("new");
    master.says("loaded new certificates from now/master.pem");
    until("the node to use the new certificates", || is_answered(&folder, &at, "new"));
    assert!(!is_answered(&folder, &at, "certs"));
    // The old connection still works. A client that trusts only the old authority could not open another one.
    before.level(node::LevelRequest {}).await.unwrap();

    // On SIGHUP the node reads the files again. If one is invalid, it keeps the old certificates.
    let own = folder.read("now/master.pem");
    folder.file("now/master.pem", "nothing");
    master.signal(Signal::HUP);
    master.says("keeping the old ones: no certificate found in now/master.pem");
    until("the node to answer with the old certificates", || is_answered(&folder, &at, "new"));
    // Both authorities are trusted while one replaces the other.
    folder.file("now/master.pem", own);
    folder.file("now/ca.pem", folder.read("certs/ca.pem") + &folder.read("new/ca.pem"));
    master.signal(Signal::HUP);
    let both = format!("raft members --timeout 5 --at {at} {}", flags("new", "certs", "master"));
    until("the node to accept a certificate of the old authority", || folder.run(&both).code == Some(0));
    assert!(master.is_up());
}

#[test]
fn certs_commands_create_issue_and_show_certificates() {
    let folder = Folder::new();
    let told = folder.out("certs init certs --name master-0.example.com --name 10.0.0.5");
    assert!(told.contains("--tls-cert certs/master.pem"), "{told}");
    let keys = ["ca-key.pem", "master-key.pem", "node-key.pem", "worker-key.pem"];
    let all = [
        "ca-key.pem",
        "ca.pem",
        "master-key.pem",
        "master.pem",
        "node-key.pem",
        "node.pem",
        "worker-key.pem",
        "worker.pem",
    ];
    assert_eq!(folder.names("certs"), all);
    for name in all {
        let mode = fs::metadata(folder.path().join("certs").join(name)).unwrap().permissions().mode() & 0o777;
        assert_eq!(mode, if keys.contains(&name) { 0o600 } else { 0o644 }, "{name}");
    }

    let shown = folder.out("certs show certs/node.pem");
    let row =
        |name: &str| shown.lines().find_map(|line| line.strip_prefix(name)).unwrap_or_else(|| panic!("{shown}")).trim();
    assert_eq!(row("subject"), "CN=gristmill master and worker");
    assert_eq!(
        row("names"),
        "master-0.example.com, 10.0.0.5, localhost, 127.0.0.1, ::1, gristmill://master, gristmill://worker"
    );
    assert_eq!((row("roles"), row("sha256").len()), ("master and worker", 32 * 3 - 1));
    assert!(row("not before").ends_with(" UTC") && row("not before") < row("not after"), "{shown}");
    assert!(folder.out("certs show certs/ca.pem").contains("roles       none\n"));

    // Files are replaced only with --force.
    let before = folder.read("certs/ca.pem");
    let done = folder.run("certs init certs --name m");
    assert!(done.code == Some(2) && done.err.contains("certs/ca-key.pem already exists"), "{done:?}");
    assert_eq!(folder.read("certs/ca.pem"), before);
    folder.out("certs issue certs --role worker --name w1 --out w1 --days 2");
    assert!(folder.out("certs show certs/w1.pem").contains("\nroles       worker\n"));
    let w1 = folder.read("certs/w1.pem");
    let again = "certs issue certs --role worker --name w1 --out w1";
    assert_eq!((folder.run(again).code, folder.read("certs/w1.pem") == w1), (Some(2), true));
    folder.out(&format!("{again} --force"));
    assert_ne!(folder.read("certs/w1.pem"), w1);

    folder.out("certs init other --name m");
    folder.file("mixed/ca.pem", folder.read("certs/ca.pem"));
    folder.file("mixed/ca-key.pem", folder.read("other/ca-key.pem"));
    folder.file("empty", "");
    for (arguments, code, told) in [
        ("certs issue mixed --role worker --name w --out w", 2, "this authority cannot sign"),
        ("certs issue none --role worker --name w --out w", 1, "none/ca.pem"),
        ("certs issue certs --role worker --name w --out ca --force", 2, "--out"),
        ("certs issue certs --role worker --name w:1 --out w", 2, "without a port"),
        ("certs issue certs --role operator --name w --out w", 2, "possible values: master, worker, node"),
        ("certs show empty", 2, "it contains no certificate"),
        ("certs show certs/ca-key.pem", 2, "it contains no certificate"),
        ("certs init x", 2, "--name"),
    ] {
        let done = folder.run(arguments);
        assert!(done.code == Some(code) && done.err.contains(told), "{arguments}: {done:?}");
    }
    assert_eq!(folder.names("mixed"), ["ca-key.pem", "ca.pem"]);
}

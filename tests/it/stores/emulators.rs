//! Starts servers for S3 and Azure: MinIO and Azurite, from their package registries.
//!
//! `.ci/tools` installs them among the [`tools`], so their tests are ignored by default. The server for Google's protocol
//! is in `google`.

use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU32, Ordering};

use gristmill_engine::scratch::TempFolder;

use super::google;
use crate::cluster::api::http_once;
use crate::program::until;
use crate::tools;

/// The user and the password of MinIO.
pub(super) const KEYS: (&str, &str) = ("miller", "only-for-tests");
/// Azurite's account, which is fixed.
const ACCOUNT: &str = "devstoreaccount1";
/// The key of Azurite's account, which is fixed.
const KEY: &str = "Eby8vdM02xNOcqFlqUwJPLlmEtlCDXJ1OUzFT50uSRZ6IFsuFq2UVErCz4I6tq/K1SZFPTOtr/KBHBeksoGMGw==";

/// Creates a container of Azurite. The request must be signed.
const MAKE: &str = r#"
import base64, email.utils, hashlib, hmac, sys, urllib.request
address, name, account, key = sys.argv[1:]
date = email.utils.formatdate(usegmt=True)
text = "PUT" + "\n" * 12 + f"x-ms-date:{date}\nx-ms-version:2020-10-02\n/{account}/{account}/{name}\nrestype:container"
digest = hmac.new(base64.b64decode(key), text.encode(), hashlib.sha256).digest()
headers = {"x-ms-date": date, "x-ms-version": "2020-10-02",
           "Authorization": f"SharedKey {account}:" + base64.b64encode(digest).decode()}
url = f"http://{address}/{account}/{name}?restype=container"
urllib.request.urlopen(urllib.request.Request(url, method="PUT", headers=headers), timeout=60)
"#;

/// Runs a program until this process ends. Then the pipe that the shell reads closes, and the shell kills the program.
const UNTIL_GONE: &str = r#""$@" </dev/null & read -r _; kill -9 $!"#;

/// A free port. An emulator takes seconds to start, and the port must stay free meanwhile: the system assigns none of
/// these ports, nodes of tests use those from 10,000 on, and each call continues where the last one stopped.
fn free_port() -> u16 {
    static TRIED: AtomicU32 = AtomicU32::new(0);
    let next = |_| 9_000 + ((std::process::id() + TRIED.fetch_add(1, Ordering::Relaxed)) % 1000) as u16;
    let mut ports = (0..1000).map(next);
    ports.find(|port| TcpListener::bind(("127.0.0.1", *port)).is_ok()).expect("a port from 9000 to 9999 is free")
}

/// Starts a program, which runs for as long as the returned shell's standard input is open.
fn spawn(program: &Path, arguments: &str) -> Child {
    assert!(program.exists(), "{} is missing: .ci/tools installs it", program.display());
    let mut shell = Command::new("sh");
    shell.args(["-c", UNTIL_GONE, "sh"]).arg(program).args(arguments.split(' '));
    shell.envs([
        ("MINIO_ROOT_USER", KEYS.0),
        ("MINIO_ROOT_PASSWORD", KEYS.1),
        ("MINIO_UPDATE", "off"),
        ("MINIO_BROWSER", "off"),
    ]);
    shell.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap()
}

/// A server with buckets.
pub(crate) struct Emulator {
    pub(super) kind: &'static str,
    pub(crate) address: SocketAddr,
    shell: Option<Child>,
    /// The program and the data of MinIO.
    minio: Option<(PathBuf, TempFolder)>,
}

impl Emulator {
    /// The server for Google Cloud. `google`, `s3` and `azure` each start one server, which all tests of this process share.
    pub(super) fn google() -> &'static Self {
        static SHARED: OnceLock<Emulator> = OnceLock::new();
        SHARED.get_or_init(|| Self { kind: "gs", address: google::start(), shell: None, minio: None })
    }

    pub(crate) fn s3() -> &'static Self {
        static SHARED: OnceLock<Emulator> = OnceLock::new();
        SHARED.get_or_init(|| Self::minio(Ipv4Addr::LOCALHOST.into()))
    }

    pub(super) fn azure() -> &'static Self {
        static SHARED: OnceLock<Emulator> = OnceLock::new();
        SHARED.get_or_init(Self::azurite)
    }

    /// A MinIO for one test, at this machine's address in the network of `node`.
    pub(crate) fn reachable_from(node: IpAddr) -> Self {
        // Connecting a UDP socket selects the local address without sending a packet.
        let route = UdpSocket::bind("0.0.0.0:0").and_then(|socket| socket.connect((node, 9)).and(socket.local_addr()));
        Self::minio(route.unwrap().ip())
    }

    fn minio(host: IpAddr) -> Self {
        // A shared server is never dropped, so the next run removes its data.
        let parent = Path::new(env!("CARGO_TARGET_TMPDIR"));
        TempFolder::remove_abandoned(parent);
        let data = TempFolder::new(parent, "minio").unwrap();
        google::BUCKETS.iter().for_each(|bucket| std::fs::create_dir(data.path().join(bucket)).unwrap());
        let minio = Some((tools::folder().join("minio/bin/minio"), data));
        let mut emulator = Self { kind: "s3", address: SocketAddr::new(host, free_port()), shell: None, minio };
        emulator.restart();
        emulator
    }

    /// Kills the server with SIGKILL.
    pub(crate) fn kill(&mut self) {
        // Waiting closes the shell's standard input.
        self.shell.take().unwrap().wait().unwrap();
    }

    /// Starts MinIO with the data that it has.
    pub(crate) fn restart(&mut self) {
        let ((program, data), at) = (self.minio.as_ref().unwrap(), self.address.to_string());
        self.shell = Some(spawn(program, &format!("server --address {at} {}", data.path().display())));
        // MinIO briefly opens and closes its port at startup, so one successful connection does not
        // mean that it is ready.
        until("MinIO", || matches!(http_once(&at, "GET", "/minio/health/cluster", "", ""), Ok((200, _))));
    }

    fn azurite() -> Self {
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, free_port()));
        let flags = "--blobHost 127.0.0.1 --inMemoryPersistence --skipApiVersionCheck --disableTelemetry --silent";
        let shell = spawn(
            &tools::folder().join("node_modules/.bin/azurite-blob"),
            &format!("{flags} --blobPort {}", address.port()),
        );
        until("Azurite", || TcpStream::connect(address).is_ok());
        for bucket in google::BUCKETS {
            let made = Command::new("python3").args(["-c", MAKE, &address.to_string(), bucket, ACCOUNT, KEY]).status();
            assert!(made.unwrap().success(), "cannot create a container in Azurite");
        }
        Self { kind: "az", address, shell: Some(shell), minio: None }
    }

    /// The URL of a store in this emulator.
    pub(crate) fn url(&self, prefix: &str) -> String {
        format!("{}://{}/{prefix}", self.kind, google::BUCKETS[0])
    }

    /// The environment variables for a client that reaches the store by way of `through`.
    pub(crate) fn variables(&self, through: SocketAddr) -> Vec<(String, String)> {
        let all = match self.kind {
            "s3" => vec![
                ("AWS_ENDPOINT_URL", format!("http://{through}")),
                ("AWS_ALLOW_HTTP", "true".into()),
                ("AWS_ACCESS_KEY_ID", KEYS.0.into()),
                ("AWS_SECRET_ACCESS_KEY", KEYS.1.into()),
            ],
            "az" => {
                let endpoint = format!("http://{through}/{ACCOUNT}");
                let string = format!("AccountName={ACCOUNT};AccountKey={KEY};BlobEndpoint={endpoint};");
                vec![("AZURE_STORAGE_CONNECTION_STRING", string), ("AZURE_ALLOW_HTTP", "true".into())]
            }
            _ => vec![("STORAGE_EMULATOR_HOST", through.to_string())],
        };
        all.into_iter().map(|(name, value)| (name.to_string(), value)).collect()
    }
}

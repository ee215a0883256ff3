//! Starts emulators of S3 and Azure: moto and azurite, from their package registries.
//!
//! They are in the folder that `GRISTMILL_EMULATORS` names (`.ci/run` creates it): `venv/bin/moto_server` and
//! `node_modules/.bin/azurite-blob`. Without that variable their tests are skipped. The server for Google's protocol is
//! in `google`.

use std::net::{SocketAddr, TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::OnceLock;
use std::time::{Duration, Instant};

use super::google;

/// Environment variable with the path of the folder.
const VARIABLE: &str = "GRISTMILL_EMULATORS";
/// Longest time until an emulator listens, on a loaded machine.
const PATIENCE: Duration = Duration::from_secs(120);
/// Azurite's account, which is fixed.
const ACCOUNT: &str = "devstoreaccount1";
/// The key of Azurite's account, which is fixed.
const KEY: &str = "Eby8vdM02xNOcqFlqUwJPLlmEtlCDXJ1OUzFT50uSRZ6IFsuFq2UVErCz4I6tq/K1SZFPTOtr/KBHBeksoGMGw==";

/// Creates a bucket or a container. The request for a container must be signed.
const MAKE: &str = r#"
import base64, email.utils, hashlib, hmac, sys, urllib.request
kind, port, name, account, key = sys.argv[1:]
if kind == "s3":
    request = urllib.request.Request(f"http://127.0.0.1:{port}/{name}", method="PUT")
else:
    date = email.utils.formatdate(usegmt=True)
    text = "PUT" + "\n" * 12 + f"x-ms-date:{date}\nx-ms-version:2020-10-02\n/{account}/{account}/{name}\nrestype:container"
    digest = hmac.new(base64.b64decode(key), text.encode(), hashlib.sha256).digest()
    headers = {"x-ms-date": date, "x-ms-version": "2020-10-02",
               "Authorization": f"SharedKey {account}:" + base64.b64encode(digest).decode()}
    url = f"http://127.0.0.1:{port}/{account}/{name}?restype=container"
    request = urllib.request.Request(url, method="PUT", headers=headers)
urllib.request.urlopen(request, timeout=60)
"#;

/// Runs a program until this process ends. Then the pipe that the shell reads closes, and the shell kills the program.
const UNTIL_GONE: &str = r#""$@" </dev/null & read -r _; kill $!"#;

/// A free port. An emulator takes seconds to start, and the port must stay free meanwhile: the system assigns none of
/// these ports, and nodes of tests use those from 10,000 on.
fn free_port() -> u16 {
    let first = (std::process::id() % 1000) as u16;
    let mut ports = (0..1000).map(|n| 9_000 + (first + n) % 1000);
    ports.find(|port| TcpListener::bind(("127.0.0.1", *port)).is_ok()).expect("a port from 9000 to 9999 is free")
}

/// An emulated store.
pub(super) struct Emulator {
    pub(super) kind: &'static str,
    pub(super) address: SocketAddr,
    /// The emulator runs for as long as this shell's standard input is open, which is as long as this process runs.
    _child: Option<Child>,
}

impl Emulator {
    /// One emulator for each cloud, except for those that are skipped. All tests of this process share them.
    pub(super) fn all() -> &'static [Self] {
        static ALL: OnceLock<Vec<Emulator>> = OnceLock::new();
        ALL.get_or_init(|| {
            let mut all = vec![Self { kind: "gs", address: google::start(), _child: None }];
            let Some(folder) = std::env::var_os(VARIABLE).map(PathBuf::from) else {
                crate::program::skip_without(&format!("{VARIABLE}, the folder with moto and azurite,"));
                return all;
            };
            let python = folder.join("venv/bin/python");
            all.push(Self::start("s3", &python, |port| {
                let program = folder.join("venv/bin/moto_server").to_string_lossy().into_owned();
                [&program, "-H", "127.0.0.1", "-p", &port].map(String::from).to_vec()
            }));
            all.push(Self::start("az", &python, |port| {
                let program = folder.join("node_modules/.bin/azurite-blob").to_string_lossy().into_owned();
                let rest = ["--inMemoryPersistence", "--skipApiVersionCheck", "--disableTelemetry", "--silent"];
                let address = [&program, "--blobHost", "127.0.0.1", "--blobPort", &port];
                address.into_iter().chain(rest).map(String::from).collect()
            }));
            all
        })
    }

    fn start(kind: &'static str, python: &Path, command: impl Fn(String) -> Vec<String>) -> Self {
        let address = SocketAddr::from(([127, 0, 0, 1], free_port()));
        let command = command(address.port().to_string());
        assert!(Path::new(&command[0]).exists(), "{} is missing: .ci/run installs it", command[0]);
        let mut shell = Command::new("sh");
        shell.args(["-c", UNTIL_GONE, "sh"]).args(&command);
        let child = shell.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap();
        let emulator = Self { kind, address, _child: Some(child) };
        let begun = Instant::now();
        while TcpStream::connect(address).is_err() {
            assert!(begun.elapsed() < PATIENCE, "{command:?} does not listen");
            std::thread::sleep(Duration::from_millis(50));
        }
        for bucket in google::BUCKETS {
            let mut make = Command::new(python);
            make.args(["-c", MAKE, kind, &address.port().to_string(), bucket, ACCOUNT, KEY]);
            assert!(make.status().unwrap().success(), "cannot create a bucket in the emulator of {kind}");
        }
        emulator
    }

    /// The URL of a store in this emulator.
    pub(super) fn url(&self, prefix: &str) -> String {
        format!("{}://{}/{prefix}", self.kind, google::BUCKETS[0])
    }

    /// The environment variables for a client that reaches the store by way of `through`.
    pub(super) fn variables(&self, through: SocketAddr) -> Vec<(String, String)> {
        let all = match self.kind {
            "s3" => vec![
                ("AWS_ENDPOINT_URL", format!("http://{through}")),
                ("AWS_ALLOW_HTTP", "true".into()),
                ("AWS_ACCESS_KEY_ID", "key".into()),
                ("AWS_SECRET_ACCESS_KEY", "secret".into()),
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

//! `k8s`: commands for an installation on Kubernetes. They print its manifests and the definition of MapReduceJob, create
//! the Secrets of a new cluster, and diagnose an existing one.
//!
//! `gristmill-k8s` talks to Kubernetes. This file defines the command line, signs the certificates and generates the
//! password. No secret is ever printed.

use std::time::SystemTime;

use clap::{Arg, ArgAction, ArgMatches, Command, value_parser};
use gristmill_cluster::auth::Secret;
use gristmill_cluster::auth::password::{GENERATED_LENGTH, generate_password};
use gristmill_k8s::doctor::{Finding, Verdict};
use gristmill_k8s::{client, crd, doctor, manifests, secrets};
use serde_json::json;
use zeroize::Zeroizing;

use super::json_array;
use crate::cli::client::call::runtime;
use crate::cli::output::{Failure, format, one_line, say, stdout, table};
use gristmill_engine::sizes::counted;
use gristmill_server::tls::authority::{Authority, Error, NODE_DAYS, Pair};
use gristmill_server::tls::roles::Roles;

/// Default name of a cluster and its objects.
const NAME: &str = "gristmill";

pub(super) fn command(program: &str) -> Command {
    Command::new("k8s")
        .about("Install a cluster on Kubernetes, and check it")
        .subcommand_required(true)
        .arg_required_else_help(true)
        .subcommand(manifests_command(program))
        .subcommand(
            Command::new("crd").about("Print the definition of MapReduceJob, for kubectl apply").after_help(format!(
                "Example:\n  {program} k8s crd | kubectl apply --server-side --force-conflicts -f -"
            )),
        )
        .subcommand(secrets_command(program))
        .subcommand(doctor_command(program))
        .after_help(format!("Example:\n  {program} k8s manifests --namespace gristmill | kubectl apply -f -"))
}

fn namespace(help: &'static str) -> Arg {
    Arg::new("namespace").long("namespace").short('n').value_name("NAME").help(help)
}

fn manifests_command(program: &str) -> Command {
    let image = Arg::new("image").long("image").value_name("IMAGE");
    let masters = Arg::new("masters").long("masters").value_name("N").value_parser(value_parser!(u32));
    let store = Arg::new("store").long("store").value_name("URL");
    Command::new("manifests")
        .about("Print the manifests of a cluster on Kubernetes, for kubectl apply")
        .arg(namespace("Namespace of the cluster; by default gristmill"))
        .arg(image.help("Image of masters and workers; by default that of this version"))
        .arg(masters.help("Number of masters: 1, 3 or 5; by default 3"))
        .arg(store.help(
            "Bucket for inputs and outputs, as s3://BUCKET/PREFIX, az:// or gs://; by default a volume that all pods \
             share",
        ))
        .after_help(format!(
            "Examples:\n  {program} k8s manifests --namespace gristmill --image registry.example.com/gristmill:TAG | kubectl apply -f -\n  \
             {program} k8s manifests --store s3://my-bucket/gristmill --masters 1\n\n\
             For a bucket, add credentials to the printed manifests: a cloud identity for the ServiceAccounts gristmill-master\n\
             and gristmill-worker, or an envFrom with keys for their containers. The Helm chart has more options."
        ))
}

fn secrets_command(program: &str) -> Command {
    let name = Arg::new("name").long("name").value_name("NAME").default_value(NAME);
    Command::new("secrets")
        .about("Create the missing Secrets of a new cluster: an authority, certificates, the first password")
        .arg(name.help("Name of the cluster; the Secrets are NAME-ca, NAME-master-tls, NAME-worker-tls and NAME-admin"))
        .arg(Arg::new("extra-name").long("extra-name").value_name("HOST").action(ArgAction::Append).help(
            "Further host name or IP address for a new certificate of the masters, such as that of a load balancer; may be \
             given several times",
        ))
        .arg(namespace("Namespace of the Secrets; by default that of this pod, or of the kubeconfig file"))
        .after_help(format!(
            "Example:\n  {program} k8s secrets --name gristmill --namespace gristmill\n\n\
             Existing Secrets are not changed. A certificate is valid for {NODE_DAYS} days; to renew it, delete its Secret first."
        ))
}

fn doctor_command(program: &str) -> Command {
    let name = Arg::new("name").long("name").value_name("NAME").default_value(NAME);
    let output = Arg::new("output").long("output").short('o').value_name("FORMAT").default_value("table");
    Command::new("doctor")
        .about("Diagnose an installation, and suggest fixes; fails if it finds an error")
        .arg(name.help("Name of the cluster, which is that of its StatefulSet"))
        .arg(output.value_parser(["table", "json"]).help("Output format"))
        .arg(namespace("Namespace of the cluster; by default that of this pod, or of the kubeconfig file"))
        .after_help(format!("Example:\n  {program} k8s doctor --namespace gristmill"))
}

pub(super) fn run(program: &str, matches: &ArgMatches) -> Result<(), Failure> {
    match matches.subcommand() {
        Some(("manifests", matches)) => print_manifests(matches),
        Some(("crd", _)) => stdout::print(crd::YAML),
        Some(("secrets", matches)) => make_secrets(program, matches),
        Some(("doctor", matches)) => examine(matches),
        _ => Ok(()),
    }
}

fn text(matches: &ArgMatches, id: &str) -> Option<String> {
    matches.get_one::<String>(id).cloned()
}

/// Formats an error with its causes, and skips causes whose text is already included.
fn failed(e: impl std::error::Error) -> Failure {
    let mut text = e.to_string();
    for cause in std::iter::successors(e.source(), |cause| (*cause).source()) {
        let cause = cause.to_string();
        if !text.contains(&cause) {
            text = format!("{text}: {cause}");
        }
    }
    Failure::Kubernetes(text)
}

fn print_manifests(matches: &ArgMatches) -> Result<(), Failure> {
    let choices = manifests::Choices {
        namespace: text(matches, "namespace"),
        image: text(matches, "image"),
        masters: matches.get_one::<u32>("masters").copied(),
        store: text(matches, "store"),
    };
    stdout::print(manifests::render(&choices).map_err(|e| Failure::Usage(e.to_string()))?)
}

fn make_secrets(program: &str, matches: &ArgMatches) -> Result<(), Failure> {
    let name = text(matches, "name").unwrap_or_else(|| NAME.into());
    let created = runtime()?.block_on(async {
        let client = client::connect().await.map_err(failed)?;
        let namespace = text(matches, "namespace").unwrap_or_else(|| client.default_namespace().to_string());
        let found = secrets::find_existing(&client, &namespace, &name).await.map_err(failed)?;
        if found.missing.is_empty() {
            return Ok(Vec::new());
        }

        let extra: Vec<_> = matches.get_many::<String>("extra-name").into_iter().flatten().cloned().collect();
        let signed = Signed::new(found.authority.as_ref(), &name, &namespace, &extra, SystemTime::now())?;
        secrets::make(&client, &namespace, &name, &found, &signed.parts()).await.map_err(failed)
    })?;

    match created.as_slice() {
        [] => say(&format!("{program}: all Secrets of {name} already exist")),
        created => say(&format!("{program}: created {}", created.join(", "))),
    }
    Ok(())
}

fn examine(matches: &ArgMatches) -> Result<(), Failure> {
    let findings = runtime()?.block_on(async {
        let client = client::connect().await.map_err(failed)?;
        let options = doctor::Options {
            namespace: text(matches, "namespace").unwrap_or_else(|| client.default_namespace().to_string()),
            name: text(matches, "name").unwrap_or_else(|| NAME.into()),
            in_pod: std::env::var_os("KUBERNETES_SERVICE_HOST").is_some(),
        };
        Ok::<_, Failure>(doctor::examine(client, &options).await)
    })?;

    stdout::print(if format(matches) == "json" { as_json(&findings) } else { listed(&findings) })?;
    match findings.iter().filter(|finding| finding.verdict == Verdict::Bad).count() {
        0 => Ok(()),
        bad => Err(Failure::Kubernetes(format!("the doctor found {}; see above", counted(bad as u64, "problem")))),
    }
}

fn word(verdict: Verdict) -> &'static str {
    match verdict {
        Verdict::Good => "good",
        Verdict::Warning => "warning",
        Verdict::Bad => "bad",
    }
}

fn as_json(findings: &[Finding]) -> String {
    let finding = |finding: &Finding| {
        json!({
            "check": finding.check, "verdict": word(finding.verdict), "what": finding.what,
            "next_step": finding.next_step,
        })
    };
    json_array(findings.iter().map(finding))
}

/// A line for each finding, with the next step below it if there is one.
fn listed(findings: &[Finding]) -> String {
    let row = |first: &str, check: &str, text: &str| vec![first.to_string(), check.to_string(), one_line(text)];
    let mut rows = Vec::new();
    for finding in findings {
        rows.push(row(word(finding.verdict), finding.check, &finding.what));
        if !finding.next_step.is_empty() {
            rows.push(row("", "", &finding.next_step));
        }
    }
    table(&rows)
}

/// The content of a cluster's Secrets.
struct Signed {
    authority: Pair,
    master: Pair,
    worker: Pair,
    password: Secret,
}

impl Signed {
    /// Signs certificates with the `existing` authority (certificate and key), or with a new authority if that
    /// is `None`. The masters' certificate also gets the `extra` names.
    fn new(
        existing: Option<&(String, String)>,
        name: &str,
        namespace: &str,
        extra: &[String],
        now: SystemTime,
    ) -> Result<Self, Failure> {
        let usage_error = |e: Error| Failure::Usage(e.to_string());
        let (signer, authority) = match existing {
            Some((certificate, key)) => {
                let authority = Pair { certificate: certificate.clone(), key: Zeroizing::new(key.clone()) };
                (Authority::of(certificate, key).map_err(usage_error)?, authority)
            }
            None => Authority::new(now).map_err(usage_error)?,
        };

        let sign = |roles, extra: &[String]| {
            let names = [&names_of(roles, name, namespace), extra].concat();
            signer.sign(roles, &names, now, NODE_DAYS).map_err(usage_error)
        };
        let password = generate_password(&rand::random::<[u8; GENERATED_LENGTH]>());
        Ok(Self { authority, master: sign(Roles::MASTER, extra)?, worker: sign(Roles::WORKER, &[])?, password })
    }

    fn parts(&self) -> secrets::Parts<'_> {
        secrets::Parts {
            authority: pair(&self.authority),
            master: pair(&self.master),
            worker: pair(&self.worker),
            password: secrets::Password(self.password.expose()),
        }
    }
}

fn pair(pair: &Pair) -> secrets::Pair<'_> {
    secrets::Pair { certificate: &pair.certificate, key: &pair.key }
}

/// Host names for the certificates of masters or workers, besides those of the local machine: the names that pods pass
/// to `--advertise`, and the names that clients connect to.
fn names_of(roles: Roles, name: &str, namespace: &str) -> Vec<String> {
    match roles {
        Roles::MASTER => vec![
            format!("*.{name}-masters.{namespace}.svc"),
            format!("{name}-masters.{namespace}.svc"),
            format!("{name}.{namespace}.svc"),
            name.to_string(),
        ],
        _ => vec![format!("*.{name}-workers.{namespace}.svc")],
    }
}

#[cfg(test)]
mod tests {
    use tokio_rustls::rustls::pki_types::CertificateDer;
    use tokio_rustls::rustls::pki_types::pem::PemObject as _;

    use serde_json::Value;

    use super::*;
    use gristmill_server::tls::x509;

    fn names(pair: &Pair) -> (Roles, Vec<String>) {
        let der = CertificateDer::from_pem_slice(pair.certificate.as_bytes()).unwrap();
        (Roles::of(&der), x509::Certificate::read(&der).unwrap().names)
    }

    #[test]
    fn certificates_name_the_addresses_of_pods() {
        let now = SystemTime::now();
        let first = Signed::new(None, "gm", "batch", &["gm.example.com".into(), "192.0.2.7".into()], now).unwrap();
        let here = ["localhost", "127.0.0.1", "::1"];
        let of_master =
            ["*.gm-masters.batch.svc", "gm-masters.batch.svc", "gm.batch.svc", "gm", "gm.example.com", "192.0.2.7"];
        let master = of_master.into_iter().chain(here).chain(["gristmill://master"]).map(String::from).collect();
        assert_eq!(names(&first.master), (Roles::MASTER, master));
        let worker = ["*.gm-workers.batch.svc"].into_iter().chain(here).chain(["gristmill://worker"]);
        assert_eq!(names(&first.worker), (Roles::WORKER, worker.map(String::from).collect()));
        // Secrets that are created later must be signed by the same authority.
        let there = (first.authority.certificate.clone(), first.authority.key.to_string());
        let again = Signed::new(Some(&there), "gm", "batch", &[], now).unwrap();
        assert_eq!(again.authority.certificate, first.authority.certificate);
        assert_ne!(again.password.expose(), first.password.expose());
        assert_eq!(again.parts().authority.key, first.authority.key.as_str());
        let other = Signed::new(None, "gm", "batch", &[], now).unwrap();
        let mixed = (first.authority.certificate.clone(), other.authority.key.to_string());
        assert!(Signed::new(Some(&mixed), "gm", "batch", &[], now).is_err(), "a key of another authority is rejected");
    }

    #[test]
    fn next_steps_are_listed_below_findings() {
        let finding =
            |check, verdict, next: &str| Finding { check, verdict, what: "x y".into(), next_step: next.into() };
        let found = [finding("version", Verdict::Good, ""), finding("store", Verdict::Bad, "do that")];
        assert_eq!(listed(&found), "good  version  x y\nbad   store    x y\n               do that\n");
        let told: Value = serde_json::from_str(&as_json(&found)).unwrap();
        assert_eq!((&told[0]["verdict"], &told[1]["next_step"]), (&json!("good"), &json!("do that")));
    }

    #[test]
    fn clap_accepts_the_commands() {
        command("g").debug_assert();
        let read = |line: &str| command("g").no_binary_name(true).try_get_matches_from(line.split(' ')).map(drop);
        read("manifests --namespace n --image i:1 --masters 5 --store s3://b/p").unwrap();
        read("secrets --name gm --namespace n").unwrap();
        read("doctor -n n").unwrap();
        assert!(read("manifests --masters x").is_err() && read("crd x").is_err());
    }
}

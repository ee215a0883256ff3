//! Creates a cluster's certificates and its administrator's password as Secrets, and never changes an existing one.
//!
//! This runs before the cluster exists, and again at each upgrade. Its service account may only create Secrets, and
//! read the four that it manages. Missing certificates must be signed by the existing certificate authority: [`found`]
//! reads the authority, the caller signs the certificates, and [`make`] creates the Secrets. Errors and output never
//! contain secret values. Copies of secrets in the HTTP client's buffers are not wiped from memory.

use std::collections::BTreeMap;
use std::fmt;

use futures_util::future::BoxFuture;
use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::Secret;
use kube::api::{ObjectMeta, PostParams};
use kube::{Api, Client};

/// Suffixes of the Secrets' names, in the order of creation: the authority comes before the certificates that it signs.
const SUFFIXES: [&str; 4] = ["ca", "master-tls", "worker-tls", "admin"];

/// A certificate and its key, in PEM. `Debug` shows neither.
#[derive(Clone, Copy)]
pub struct Pair<'p> {
    pub certificate: &'p str,
    pub key: &'p str,
}

impl fmt::Debug for Pair<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Pair")
    }
}

/// Contents of all four Secrets.
#[derive(Debug, Clone, Copy)]
pub struct Parts<'p> {
    /// The authority that signed the other certificates: a new one, or the one that [`found`] read.
    pub authority: Pair<'p>,
    /// The masters' certificate, for `*.NAME-masters.NAMESPACE.svc`, `NAME.NAMESPACE.svc`, `NAME` and localhost.
    pub master: Pair<'p>,
    /// The workers' certificate, for `*.NAME-workers.NAMESPACE.svc` and localhost.
    pub worker: Pair<'p>,
    /// The administrator's password.
    pub password: Password<'p>,
}

/// A password. `Debug` does not show it.
#[derive(Clone, Copy)]
pub struct Password<'p>(pub &'p str);

impl fmt::Debug for Password<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Password")
    }
}

/// Which Secrets exist already.
#[derive(Default)]
pub struct Found {
    /// Names of the Secrets that must be created. Empty if there is nothing to do.
    pub missing: Vec<String>,
    /// The authority's certificate and key in PEM, if the authority exists and a missing certificate must be signed.
    pub authority: Option<(String, String)>,
}

impl fmt::Debug for Found {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Found").field("missing", &self.missing).finish_non_exhaustive()
    }
}

/// Why Secrets could not be read or created.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The request to the API server failed.
    #[error("cannot {what} Secret {name}{hint}")]
    Api {
        /// "read" or "create".
        what: &'static str,
        /// Name of the Secret.
        name: String,
        /// Advice to append to the message. It starts with a colon, or is empty.
        hint: &'static str,
        /// The API server's error.
        #[source]
        source: Box<kube::Error>,
    },
    /// Another process created a certificate authority at the same time. The certificates that this process signed
    /// would not match it.
    #[error("another process created Secret {0} at the same time: run this command again to use that authority")]
    Meanwhile(String),
    /// A certificate is missing and cannot be signed, because the authority that signed the others is missing too.
    #[error(
        "cannot sign a certificate for Secret {missing}: Secret {authority} is missing; restore it, or delete the Secrets of all certificates"
    )]
    Lost {
        /// Name of the authority's Secret.
        authority: String,
        /// Name of the first missing certificate's Secret.
        missing: String,
    },
    /// The authority's Secret lacks its certificate or its key.
    #[error("Secret {0} needs both ca.crt and ca.key: add them, or delete the Secret to create a new authority")]
    Authority(String),
}

/// Names of the four Secrets of a cluster.
pub fn names(name: &str) -> [String; 4] {
    SUFFIXES.map(|suffix| format!("{name}-{suffix}"))
}

/// Checks which of a cluster's Secrets exist. The authority may be missing if all certificates exist: some users remove it
/// after the installation.
///
/// # Errors
/// [`Error::Api`]; [`Error::Lost`] or [`Error::Authority`] if a certificate must be signed and there is no usable authority.
pub fn find_existing<'a>(client: &'a Client, namespace: &'a str, name: &'a str) -> BoxFuture<'a, Result<Found, Error>> {
    Box::pin(async move {
        let api: Api<Secret> = Api::namespaced(client.clone(), namespace);
        let secret_names = names(name);
        let mut existing = Vec::new();
        for name in &secret_names {
            let secret = api.get_opt(name).await.map_err(|e| failed("read", name, e))?;
            existing.push(secret);
        }

        let exists = std::array::from_fn(|index| existing[index].is_some());
        let missing = missing(&secret_names, exists)?;

        let [authority_name, _, _, admin_name] = &secret_names;
        let is_signing = missing.iter().any(|name| name != admin_name);
        let mut authority = None;
        if is_signing && let Some(authority_secret) = &existing[0] {
            let pair = pair(authority_secret).ok_or_else(|| Error::Authority(authority_name.clone()))?;
            authority = Some(pair);
        }
        Ok(Found { missing, authority })
    })
}

/// Names of the Secrets that must be created, given which of the four exist.
fn missing(secret_names: &[String; 4], exists: [bool; 4]) -> Result<Vec<String>, Error> {
    let [ca, master, worker, admin] = secret_names;
    let [has_ca, has_master, has_worker, has_admin] = exists;
    let must_sign = !has_master || !has_worker;
    let needs_ca = must_sign && !has_ca;
    let has_certificate = has_master || has_worker;
    if needs_ca && has_certificate {
        let missing = if has_master { worker } else { master };
        return Err(Error::Lost { authority: ca.clone(), missing: missing.clone() });
    }

    let mut missing = Vec::new();
    for (name, is_needed) in [(ca, needs_ca), (master, !has_master), (worker, !has_worker), (admin, !has_admin)] {
        if is_needed {
            missing.push(name.clone());
        }
    }
    Ok(missing)
}

/// The authority's certificate and key from its Secret.
fn pair(secret: &Secret) -> Option<(String, String)> {
    let text = |key: &str| {
        let ByteString(bytes) = secret.data.as_ref()?.get(key)?;
        String::from_utf8(bytes.clone()).ok().filter(|text| !text.trim().is_empty())
    };
    text("ca.crt").zip(text("ca.key"))
}

/// Creates the Secrets that [`found`] reported as missing, and returns their names. Does not overwrite a Secret that
/// another process has created since.
///
/// # Errors
/// [`Error::Api`], or [`Error::Meanwhile`] if another process has created the authority's Secret since.
pub fn make<'a>(
    client: &'a Client,
    namespace: &'a str,
    name: &'a str,
    found: &'a Found,
    parts: &'a Parts<'_>,
) -> BoxFuture<'a, Result<Vec<String>, Error>> {
    Box::pin(async move {
        let api: Api<Secret> = Api::namespaced(client.clone(), namespace);
        let [authority, ..] = names(name);
        let mut created = Vec::new();
        for secret in secrets(name, parts) {
            let secret_name = secret.metadata.name.clone().unwrap_or_default();
            if !found.missing.contains(&secret_name) {
                continue;
            }

            match api.create(&PostParams::default(), &secret).await {
                Ok(_) => created.push(secret_name),
                Err(kube::Error::Api(status)) if status.code == 409 && secret_name == authority => {
                    return Err(Error::Meanwhile(secret_name));
                }
                Err(kube::Error::Api(status)) if status.code == 409 => {}
                Err(e) => return Err(failed("create", &secret_name, e)),
            }
        }
        Ok(created)
    })
}

/// The four Secrets, in the order of creation.
fn secrets(name: &str, parts: &Parts<'_>) -> [Secret; 4] {
    let [ca, master, worker, admin] = names(name);
    let signed = |secret_name, pair: &Pair<'_>| {
        let data = [("ca.crt", parts.authority.certificate), ("tls.crt", pair.certificate), ("tls.key", pair.key)];
        secret(name, secret_name, "kubernetes.io/tls", &data)
    };

    let authority = [("ca.crt", parts.authority.certificate), ("ca.key", parts.authority.key)];
    [
        secret(name, ca, "Opaque", &authority),
        signed(master, &parts.master),
        signed(worker, &parts.worker),
        secret(name, admin, "Opaque", &[("password", parts.password.0)]),
    ]
}

fn secret(instance: &str, name: String, kind: &str, data: &[(&str, &str)]) -> Secret {
    let labels = [
        ("app.kubernetes.io/name", "gristmill"),
        ("app.kubernetes.io/instance", instance),
        ("app.kubernetes.io/component", "init"),
        ("app.kubernetes.io/managed-by", "gristmill"),
    ];
    let data = data.iter().map(|(key, value)| ((*key).to_string(), ByteString(value.as_bytes().to_vec())));
    Secret {
        metadata: ObjectMeta {
            name: Some(name),
            labels: Some(labels.map(|(key, value)| (key.to_string(), value.to_string())).into()),
            ..ObjectMeta::default()
        },
        type_: Some(kind.into()),
        data: Some(data.collect::<BTreeMap<_, _>>()),
        ..Secret::default()
    }
}

fn failed(what: &'static str, name: &str, source: kube::Error) -> Error {
    let hint = match &source {
        kube::Error::Api(status) if status.code == 403 => {
            ": the service account needs the rights of the Role NAME-init in the chart"
        }
        _ => "",
    };
    Error::Api { what, name: name.into(), hint, source: Box::new(source) }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PARTS: Parts<'static> = Parts {
        authority: Pair { certificate: "A-CERT", key: "A-CANARY" },
        master: Pair { certificate: "M-CERT", key: "M-CANARY" },
        worker: Pair { certificate: "W-CERT", key: "W-CANARY" },
        password: Password("P-CANARY"),
    };

    #[test]
    fn each_secret_has_the_keys_that_its_mount_needs() {
        let all = secrets("gm", &PARTS);
        let found = all.map(|secret| {
            let text = |(key, value): (String, ByteString)| format!("{key}={}", String::from_utf8(value.0).unwrap());
            let data: Vec<String> = secret.data.unwrap().into_iter().map(text).collect();
            (secret.metadata.name.unwrap(), secret.type_.unwrap(), data.join(" "))
        });
        let wanted = [
            ("gm-ca", "Opaque", "ca.crt=A-CERT ca.key=A-CANARY"),
            ("gm-master-tls", "kubernetes.io/tls", "ca.crt=A-CERT tls.crt=M-CERT tls.key=M-CANARY"),
            ("gm-worker-tls", "kubernetes.io/tls", "ca.crt=A-CERT tls.crt=W-CERT tls.key=W-CANARY"),
            ("gm-admin", "Opaque", "password=P-CANARY"),
        ];
        assert_eq!(found, wanted.map(|(name, kind, data)| (name.to_string(), kind.to_string(), data.to_string())));
    }

    #[test]
    fn missing_certificates_need_the_existing_authority() {
        let all = names("gm");
        let found = |there: [bool; 4]| {
            let made = missing(&all, there).map_err(|e| e.to_string());
            made.map(|made| made.iter().map(|name| name.trim_start_matches("gm-")).collect::<Vec<_>>().join(" "))
        };
        let table = [
            ([false; 4], "ca master-tls worker-tls admin"),
            ([true, false, false, false], "master-tls worker-tls admin"),
            ([true, true, false, true], "worker-tls"),
            ([true, true, true, false], "admin"),
            ([true; 4], ""),
            // The authority was removed, but no certificate has to be signed.
            ([false, true, true, true], ""),
            ([false, true, true, false], "admin"),
        ];
        for (there, wanted) in table {
            assert_eq!(found(there).as_deref(), Ok(wanted), "{there:?}");
        }
        for (there, wanted) in
            [([false, true, false, true], "gm-worker-tls"), ([false, false, true, true], "gm-master-tls")]
        {
            let why = found(there).unwrap_err();
            assert!(why.contains(wanted) && why.contains("Secret gm-ca is missing"), "{why}");
        }
    }

    #[test]
    fn debug_output_has_no_key_and_no_password() {
        let found = Found { missing: vec!["gm-admin".into()], authority: Some(("A-CERT".into(), "A-CANARY".into())) };
        let printed = format!("{PARTS:?} {found:?}");
        assert!(!printed.contains("CANARY") && printed.contains("gm-admin"), "{printed}");
    }
}

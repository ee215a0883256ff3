//! Connects to the Kubernetes API, as this pod's service account or with a kubeconfig file.
//!
//! kube's automatic retries are off: only the caller knows whether a call is still needed, and it must see rate
//! limiting at once instead of blocking in a silent retry.

use std::path::Path;
use std::time::Duration;

use futures_util::future::BoxFuture;
use kube::config::{KubeConfigOptions, Kubeconfig};
use kube::{Client, Config};

/// The `User-Agent` of all requests.
pub(crate) const USER_AGENT: &str = concat!("gristmill/", env!("CARGO_PKG_VERSION"));
/// Timeout for establishing a connection.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// Timeout for writing a request.
const WRITE_TIMEOUT: Duration = Duration::from_secs(10);
/// Read timeout while waiting for a response. It must exceed the longest watch: kube's watches last 290 s, plus a
/// margin of 5 s. All other calls have their own deadlines.
const READ_TIMEOUT: Duration = Duration::from_secs(300);
/// Maximum number of causes that a message lists.
const MAX_CAUSES: usize = 16;

/// Why a client could not be created.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// There is neither a kubeconfig file nor a service account.
    #[error("no Kubernetes cluster is configured: set KUBECONFIG, or run in a pod with a service account token")]
    Nowhere,
    /// The kubeconfig file cannot be read or is invalid.
    #[error("cannot use the kubeconfig file: {0}")]
    Kubeconfig(String),
    /// The token or certificate of this pod's service account cannot be read.
    #[error("cannot use this pod's service account: {0}; check that automountServiceAccountToken is not false")]
    Account(String),
    /// The configuration is complete, but no client can be built from it.
    #[error("cannot create a client for the Kubernetes API: {0}")]
    Client(String),
}

/// Creates a client from the first configuration that exists: the file in KUBECONFIG, this pod's service account, or
/// the user's own kubeconfig file. Sends no request, so an unreachable server is only noticed on the first call.
///
/// # Errors
/// The configuration is missing or invalid.
pub fn connect() -> BoxFuture<'static, Result<Client, Error>> {
    Box::pin(async move {
        let has_kubeconfig_variable = std::env::var_os("KUBECONFIG").is_some_and(|path| !path.is_empty());
        let in_pod = std::env::var_os("KUBERNETES_SERVICE_HOST").is_some();

        // Only check that the user's kubeconfig file exists. kube reads it.
        let has_home_file = std::env::home_dir().is_some_and(|home| home.join(".kube").join("config").exists());
        let config = if in_pod && !has_kubeconfig_variable {
            Config::incluster().map_err(|e| Error::Account(with_causes(&e)))?
        } else if has_kubeconfig_variable || has_home_file {
            let options = KubeConfigOptions::default();
            Config::from_kubeconfig(&options).await.map_err(|e| Error::Kubeconfig(with_causes(&e)))?
        } else {
            return Err(Error::Nowhere);
        };
        from_config(config)
    })
}

/// Makes a client from this kubeconfig file and ignores the environment.
///
/// # Errors
/// The file cannot be read or used.
pub async fn connect_by(file: &Path) -> Result<Client, Error> {
    let kubeconfig = Kubeconfig::read_from(file).map_err(|e| Error::Kubeconfig(with_causes(&e)))?;
    let config = Config::from_custom_kubeconfig(kubeconfig, &KubeConfigOptions::default()).await;
    from_config(config.map_err(|e| Error::Kubeconfig(with_causes(&e)))?)
}

/// Makes a client with this crate's timeouts and `User-Agent`.
///
/// # Errors
/// Certificates or credentials are unusable.
pub fn from_config(mut config: Config) -> Result<Client, Error> {
    // rustls needs a process-wide crypto provider. Installing fails if another thread has just installed one, which is
    // fine.
    if rustls::crypto::CryptoProvider::get_default().is_none() {
        #[allow(deprecated, reason = "ring has no post-quantum key exchange; see SECURITY.md")]
        let _ = rustls::crypto::ring::default_provider().install_default();
    }

    config.connect_timeout = Some(CONNECT_TIMEOUT);
    config.write_timeout = Some(WRITE_TIMEOUT);
    config.read_timeout = Some(READ_TIMEOUT);
    config.reset_reader_on_write = true;
    config.default_retry = false;
    if let (Ok(name), Ok(value)) = ("user-agent".parse(), USER_AGENT.parse()) {
        config.headers.push((name, value));
    }
    Client::try_from(config).map_err(|e| Error::Client(describe(&e)))
}

/// Describes a failed call in one line: the server's message, or the connection error.
pub(crate) fn describe(error: &kube::Error) -> String {
    match error {
        kube::Error::Api(status) if !status.message.is_empty() => {
            format!("{} ({})", line(&status.message), status.code)
        }
        kube::Error::Api(status) => format!("{} ({})", status.reason, status.code),
        other => with_causes(other),
    }
}

/// Joins an error and its causes in one line, and skips causes whose text is already part of it.
pub(crate) fn with_causes(error: &(dyn std::error::Error + 'static)) -> String {
    let mut text = line(&error.to_string());
    let mut cause = error.source();

    // Bounded, in case an error is its own cause.
    for _ in 0..MAX_CAUSES {
        let Some(next) = cause else { break };
        let message = line(&next.to_string());
        if !text.contains(&message) {
            text = format!("{text}: {message}");
        }
        cause = next.source();
    }
    text
}

/// Joins the lines of a text with single spaces.
pub(crate) fn line(text: &str) -> String {
    text.split_whitespace().collect::<Vec<_>>().join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug, thiserror::Error)]
    #[error("it is\n  down")]
    struct Down;

    #[derive(Debug, thiserror::Error)]
    #[error("no answer")]
    struct Outer(#[source] Down);

    #[derive(Debug, thiserror::Error)]
    #[error("no answer: it is down")]
    struct Repeats(#[source] Down);

    #[test]
    fn errors_are_joined_in_one_line_without_repetition() {
        assert_eq!(with_causes(&Outer(Down)), "no answer: it is down");
        assert_eq!(with_causes(&Repeats(Down)), "no answer: it is down");
        let status = kube::core::Status::failure("pods is\nforbidden", "Forbidden").with_code(403);
        assert_eq!(describe(&kube::Error::Api(status.boxed())), "pods is forbidden (403)");
    }

    #[tokio::test]
    async fn clients_can_be_created_twice_and_a_missing_file_is_an_error() {
        let none = connect_by(Path::new("/nonexistent/kubeconfig")).await;
        let message = none.err().expect("the file cannot be read").to_string();
        assert!(message.starts_with("cannot use the kubeconfig file: ") && !message.contains('\n'), "{message}");
        // Create two clients. The second finds the crypto provider already installed.
        for _ in 0..2 {
            let config = Config::new("https://127.0.0.1:1".parse().expect("the URL is valid"));
            assert_eq!(from_config(config).expect("the client can be created").default_namespace(), "default");
        }
    }
}

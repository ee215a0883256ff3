//! Finds the credentials, region and endpoint for S3 in the same places as Amazon's own tools, using the `aws-config`
//! library: <https://docs.aws.amazon.com/sdkref/latest/guide/standardized-credentials.html>.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use async_trait::async_trait;
use aws_config::default_provider::credentials::DefaultCredentialsChain;
use aws_config::provider_config::ProviderConfig;
use aws_config::{BehaviorVersion, Region};
use aws_credential_types::Credentials;
use aws_credential_types::provider::ProvideCredentials as _;
use aws_credential_types::provider::error::CredentialsError;
use aws_smithy_runtime_api::client::http::{HttpConnector, HttpConnectorFuture, SharedHttpConnector, http_client_fn};
use aws_smithy_runtime_api::client::orchestrator::{HttpRequest, HttpResponse};
use aws_smithy_runtime_api::client::result::ConnectorError;
use aws_smithy_types::body::SdkBody;
use aws_types::os_shim_internal::{Env, Fs};
use futures_util::FutureExt as _;
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey as Key, AwsCredential};
use object_store::client::{HttpClient, HttpError, HttpErrorKind};
use object_store::{ClientOptions, CredentialProvider};
use tokio::sync::Mutex;

use super::failure::NO_CREDENTIALS;
use super::open::is_yes;
use super::silence;

/// Credentials are renewed this long before they expire. Credentials without an expiry are reloaded at this interval,
/// because their file may have changed.
const RENEWAL_MARGIN: Duration = Duration::from_secs(300);
/// Minimum interval between lookups while the cached credentials are still valid.
const MIN_LOOKUP_INTERVAL: Duration = Duration::from_secs(10);

type Cause = Box<dyn std::error::Error + Send + Sync>;

/// Completes the builder from the selected profile in `~/.aws`, for settings that environment variables have not set.
/// Also sets the source of credentials.
pub(super) fn configured(
    mut builder: AmazonS3Builder,
    variables: &[(String, String)],
    options: &ClientOptions,
) -> Result<AmazonS3Builder, Cause> {
    let files = Fs::real();
    let env = Env::from(HashMap::from_iter(variables.iter().cloned()));

    // `load` is async but reads the files synchronously, so it is ready at the first poll.
    let default_paths = Default::default();
    let profile_override = None;
    let profiles = aws_config::profile::load(&files, &env, &default_paths, profile_override).now_or_never();
    let profiles = profiles.ok_or("cannot read the profiles in ~/.aws")?;
    let has = |builder: &AmazonS3Builder, key| builder.get_config_value(&key).is_some_and(|value| !value.is_empty());
    let is_enabled = |key| builder.get_config_value(&key).is_some_and(|value| is_yes(&value));

    // Credentials from environment variables take precedence. Leave those to `object_store`, which reads them itself
    // and, unlike `aws-config`, can fall back to IMDSv1.
    let has_access_key = has(&builder, Key::AccessKeyId) || has(&builder, Key::SecretAccessKey);
    let has_web_identity = has(&builder, Key::WebIdentityTokenFile) && has(&builder, Key::RoleArn);
    let bypasses_chain = is_enabled(Key::SkipSignature) || is_enabled(Key::ImdsV1Fallback);
    let env_decides_credentials = has_access_key || has_web_identity || bypasses_chain;
    let profiles = match profiles {
        Err(_) if env_decides_credentials => return Ok(builder),
        profiles => profiles.map_err(|e| with_causes(&e))?,
    };

    // Fail if the named profile does not exist. With no profiles at all, `aws-config` would silently fall back to the
    // machine's credentials.
    let name = env.get("AWS_PROFILE").unwrap_or_default();
    let is_profile_missing = !name.is_empty() && profiles.get_profile(&name).is_none();
    if is_profile_missing && !env_decides_credentials {
        return Err(format!("AWS_PROFILE names the profile '{name}', which is not in ~/.aws").into());
    }

    for (key, name) in [(Key::Region, "region"), (Key::Endpoint, "endpoint_url")] {
        if let Some(value) = profiles.get(name)
            && !has(&builder, key)
        {
            builder = builder.with_config(key, value);
        }
    }

    if env_decides_credentials {
        return Ok(builder);
    }

    let chain = Chain {
        // The credential endpoints of machines and containers use plain HTTP.
        http: silence::client(&options.clone().with_allow_http(true))?,
        region: builder.get_config_value(&Key::Region).unwrap_or_else(|| "us-east-1".into()),
        metadata: builder.get_config_value(&Key::MetadataEndpoint),
        cached: Mutex::default(),
    };
    Ok(builder.with_credentials(Arc::new(chain)))
}

/// Looks for credentials in the profile, then in the container, then on the machine.
#[derive(Debug)]
struct Chain {
    http: HttpClient,
    region: String,
    /// The address of the instance metadata service, if `object_store`'s variable for it is set.
    metadata: Option<String>,
    /// The cached credentials, and when to renew them.
    cached: Mutex<Option<(Credentials, SystemTime)>>,
}

impl Chain {
    async fn look_up(&self) -> Result<Credentials, CredentialsError> {
        let client = self.http.clone();
        let region = Region::new(self.region.clone());
        let http = http_client_fn(move |settings, _| {
            let timeouts = settings.connect_timeout().zip(settings.read_timeout());
            let within = timeouts.map(|(connect, read)| connect + read);
            SharedHttpConnector::new(Http { client: client.clone(), within })
        });

        let config = ProviderConfig::without_region()
            .with_behavior_version(Some(BehaviorVersion::latest()))
            .with_http_client(http);
        let mut chain = DefaultCredentialsChain::builder().region(region);
        if let Some(address) = &self.metadata {
            let client = aws_config::imds::Client::builder().configure(&config).endpoint(address);
            let client = client.map_err(CredentialsError::invalid_configuration)?;
            chain = chain.imds_client(client.build());
        }
        let provider = chain.configure(config).build().await;
        provider.provide_credentials().await
    }
}

#[async_trait]
impl CredentialProvider for Chain {
    type Credential = AwsCredential;

    async fn get_credential(&self) -> object_store::Result<Arc<AwsCredential>> {
        let mut cached = self.cached.lock().await;
        let now = SystemTime::now();
        let failed = |source: Cause| object_store::Error::Generic { store: "S3", source };
        let credentials = match cached.clone() {
            Some((last, renewal)) if now < renewal => last,
            last => {
                let new = match (self.look_up().await, last) {
                    (Ok(new), _) => new,
                    (Err(_), Some((last, _))) if last.expiry().is_none_or(|end| now < end) => last,
                    // The lookup has succeeded before, so the failure is reported as temporary.
                    (Err(e), Some(_)) => {
                        let e = std::io::Error::other(format!("cannot renew the credentials: {}", with_causes(&e)));
                        return Err(failed(HttpError::new(HttpErrorKind::Unknown, e).into()));
                    }
                    (Err(CredentialsError::CredentialsNotLoaded(_)), None) => {
                        return Err(failed(NO_CREDENTIALS.into()));
                    }
                    (Err(e), None) => return Err(failed(with_causes(&e).into())),
                };

                let renewal =
                    new.expiry().and_then(|end| end.checked_sub(RENEWAL_MARGIN)).unwrap_or(now + RENEWAL_MARGIN);
                *cached = Some((new.clone(), renewal.max(now + MIN_LOOKUP_INTERVAL)));
                new
            }
        };

        Ok(Arc::new(AwsCredential {
            key_id: credentials.access_key_id().into(),
            secret_key: credentials.secret_access_key().into(),
            token: credentials.session_token().map(String::from),
        }))
    }
}

fn with_causes(e: &dyn std::error::Error) -> String {
    let causes = std::iter::successors(Some(e), |e| e.source());
    causes.map(ToString::to_string).collect::<Vec<_>>().join(": ")
}

/// Sends the requests of `aws-config` through the store's own HTTP client, so that they use the same proxy.
#[derive(Clone, Debug)]
struct Http {
    client: HttpClient,
    /// The request timeout that `aws-config` asks for. It must be enforced: `aws-config` relies on a request to the
    /// instance metadata service timing out to conclude that this machine has no credentials.
    within: Option<Duration>,
}

impl Http {
    async fn send(self, request: HttpRequest) -> Result<HttpResponse, Cause> {
        let request = request.try_into_http1x()?;
        let request = request.map(|body| {
            let bytes = body.bytes().unwrap_or_default();
            bytes.to_vec().into()
        });

        let within = self.within.unwrap_or(Duration::MAX);
        let response = tokio::time::timeout(within, self.client.execute(request)).await??;

        let (head, body) = response.into_parts();
        let body = SdkBody::from(body.bytes().await?);
        let response = hyper::Response::from_parts(head, body);
        Ok(response.try_into()?)
    }
}

impl HttpConnector for Http {
    fn call(&self, request: HttpRequest) -> HttpConnectorFuture {
        let sending = self.clone().send(request);
        HttpConnectorFuture::new(sending.map(|sent| sent.map_err(ConnectorError::io)))
    }
}

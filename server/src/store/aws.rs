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
const RENEWAL: Duration = Duration::from_secs(300);
/// Minimum interval between lookups while the cached credentials are still valid.
const PAUSE: Duration = Duration::from_secs(10);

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
    let profiles = aws_config::profile::load(&files, &env, &<_>::default(), None).now_or_never();
    let profiles = profiles.ok_or("cannot read the profiles in ~/.aws")?;
    let has = |builder: &AmazonS3Builder, key| builder.get_config_value(&key).is_some_and(|value| !value.is_empty());
    let is_enabled = |key| builder.get_config_value(&key).is_some_and(|value| is_yes(&value));

    // Credentials from environment variables take precedence. Leave those to `object_store`, which reads them itself
    // and, unlike `aws-config`, can fall back to IMDSv1.
    let is_settled = [Key::AccessKeyId, Key::SecretAccessKey].into_iter().any(|key| has(&builder, key))
        || [Key::WebIdentityTokenFile, Key::RoleArn].into_iter().all(|key| has(&builder, key))
        || [Key::SkipSignature, Key::ImdsV1Fallback].into_iter().any(is_enabled);
    let profiles = match profiles {
        Err(_) if is_settled => return Ok(builder),
        profiles => profiles.map_err(|e| with_causes(&e))?,
    };

    // Fail if the named profile does not exist. With no profiles at all, `aws-config` would silently fall back to the
    // machine's credentials.
    if let Ok(name) = env.get("AWS_PROFILE")
        && !(is_settled || name.is_empty() || profiles.get_profile(&name).is_some())
    {
        return Err(format!("AWS_PROFILE names the profile '{name}', which is not in ~/.aws").into());
    }

    for (key, name) in [(Key::Region, "region"), (Key::Endpoint, "endpoint_url")] {
        if let Some(value) = profiles.get(name)
            && !has(&builder, key)
        {
            builder = builder.with_config(key, value);
        }
    }

    if is_settled {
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
            let within = settings.connect_timeout().zip(settings.read_timeout()).map(|(connect, read)| connect + read);
            SharedHttpConnector::new(Http { client: client.clone(), within })
        });

        let config = ProviderConfig::without_region()
            .with_behavior_version(Some(BehaviorVersion::latest()))
            .with_http_client(http);
        let mut chain = DefaultCredentialsChain::builder().region(region);
        if let Some(address) = &self.metadata {
            let client = aws_config::imds::Client::builder().configure(&config).endpoint(address);
            chain = chain.imds_client(client.map_err(CredentialsError::invalid_configuration)?.build());
        }
        chain.configure(config).build().await.provide_credentials().await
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

                let renewal = new.expiry().and_then(|end| end.checked_sub(RENEWAL)).unwrap_or(now + RENEWAL);
                *cached = Some((new.clone(), renewal.max(now + PAUSE)));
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
        let request = request.try_into_http1x()?.map(|body| body.bytes().unwrap_or_default().to_vec().into());
        let response = tokio::time::timeout(self.within.unwrap_or(Duration::MAX), self.client.execute(request));
        let (head, body) = response.await??.into_parts();
        Ok(hyper::Response::from_parts(head, SdkBody::from(body.bytes().await?)).try_into()?)
    }
}

impl HttpConnector for Http {
    fn call(&self, request: HttpRequest) -> HttpConnectorFuture {
        HttpConnectorFuture::new(self.clone().send(request).map(|sent| sent.map_err(ConnectorError::io)))
    }
}

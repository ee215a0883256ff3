//! Opens the client of a bucket from its URL and environment variables.
//!
//! The variables are those of each cloud's own tools and of the `object_store` library (`AWS_…`, `AZURE_…`,
//! `GOOGLE_…`). S3 and Azure use plain HTTP only if `AWS_ALLOW_HTTP` or `AZURE_ALLOW_HTTP` allows it. Google uses plain
//! HTTP only if a variable contains an `http://` address.

use std::time::Duration;

use gristmill_cluster::store::{Error, Kind};
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey};
use object_store::azure::{AzureConfigKey, MicrosoftAzureBuilder};
use object_store::gcp::{GoogleCloudStorageBuilder, GoogleConfigKey};
use object_store::{BackoffConfig, ClientConfigKey, ClientOptions, RetryConfig};

use super::answers::Connector;
use super::objects::{Client, Limits};
use super::signed::Signer;
use super::{Cloud, Location, aws, silence};

/// Creates the client of a bucket.
pub(super) fn client(location: &Location, variables: &[(String, String)], limits: &Limits) -> Result<Client, Error> {
    let Location::Bucket { cloud, bucket, .. } = location else {
        return Err(Error::new(Kind::Denied, format!("{location} is not a bucket")));
    };
    let connector = Connector(*cloud);
    let open = || -> Result<_, Box<dyn std::error::Error + Send + Sync>> {
        Ok(match cloud {
            Cloud::S3 => {
                let options = s3_options(variables, limits);
                let builder = s3(variables, &options);
                let builder = aws::configured(builder, variables, &options)?;
                let builder = with_virtual_hosting(builder, bucket);
                let allow_http = options.get_config_value(&ClientConfigKey::AllowHttp);
                check_scheme(endpoint(&builder), allow_http, "AWS_ALLOW_HTTP")?;
                let builder = builder.with_bucket_name(bucket).with_retry(retry(limits));
                let builder = builder.with_http_connector(connector);
                let signer = Signer { s3: builder.clone().build()?, http: silence::client(&options)? };
                let checksum = settings(variables, "AWS_").find(|(key, _)| *key == AmazonS3ConfigKey::Checksum);
                match checksum {
                    Some((key, algorithm)) => Client::S3(builder.with_config(key, algorithm).build()?, signer),
                    None => Client::S3(signer.s3.clone(), signer),
                }
            }
            Cloud::Azure => {
                let builder = azure(bucket, variables, limits);
                let get = |key| builder.get_config_value(&key);
                let emulated = get(AzureConfigKey::UseEmulator).filter(|value| is_yes(value));
                let allow_http = emulated.or_else(|| get(AzureConfigKey::Client(ClientConfigKey::AllowHttp)));
                check_scheme(get(AzureConfigKey::Endpoint), allow_http, "AZURE_ALLOW_HTTP")?;
                Client::Azure(builder.with_http_connector(connector).build()?)
            }
            Cloud::Google => {
                let builder = google(bucket, variables, limits);
                Client::Google(builder.with_http_connector(connector).build()?)
            }
        })
    };

    open().map_err(|e| {
        let text = format!("cannot use {location}: {e}; see docs/guides/stores.md for the variables that configure it");
        Error::new(Kind::Denied, text)
    })
}

/// Rejects an invalid endpoint with a clear message. The library would panic on it, or report only "builder error".
fn check_scheme(endpoint: Option<String>, allow_http: Option<String>, variable: &str) -> Result<(), String> {
    let Some(endpoint) = endpoint else { return Ok(()) };
    match reqwest::Url::parse(&endpoint).as_ref().map(reqwest::Url::scheme) {
        Ok("https") => Ok(()),
        Ok("http") if allow_http.is_some_and(|value| is_yes(&value)) => Ok(()),
        Ok("http") => Err(format!("its address has no TLS; use https://, or allow it with {variable}=true")),
        _ => Err("its address is not a URL that begins with https:// or http://".into()),
    }
}

fn retry(limits: &Limits) -> RetryConfig {
    let (init_backoff, max_backoff) = limits.pauses;
    RetryConfig {
        backoff: BackoffConfig { init_backoff, max_backoff, base: 2.0 },
        max_retries: limits.tries.saturating_sub(1),
        retry_timeout: limits.within,
    }
}

/// Default timeouts, which the variables can change.
fn timeouts(limits: &Limits) -> [(ClientConfigKey, Duration); 3] {
    [
        (ClientConfigKey::ConnectTimeout, limits.connect),
        (ClientConfigKey::ReadTimeout, limits.silence),
        (ClientConfigKey::Timeout, limits.request),
    ]
}

fn in_ms(time: Duration) -> String {
    format!("{}ms", time.as_millis())
}

/// Reads the settings from variables with this prefix. The library's settings have the same names in lower case.
fn settings<'v, K: std::str::FromStr>(
    variables: &'v [(String, String)],
    prefix: &'static str,
) -> impl Iterator<Item = (K, &'v str)> {
    let named = variables.iter().filter(move |(name, _)| name.starts_with(prefix));
    named.filter_map(|(name, value)| {
        let key = name.to_ascii_lowercase().parse().ok()?;
        Some((key, value.as_str()))
    })
}

fn value<'v>(variables: &'v [(String, String)], name: &str) -> Option<&'v str> {
    let (_, value) = variables.iter().find(|(known, _)| known == name)?;
    if value.is_empty() { None } else { Some(value) }
}

/// The client options for requests to S3 and for requests that fetch its credentials.
fn s3_options(variables: &[(String, String)], limits: &Limits) -> ClientOptions {
    let mut options = ClientOptions::new();
    for (key, time) in timeouts(limits) {
        options = options.with_config(key, in_ms(time));
    }

    for (key, value) in settings(variables, "AWS_") {
        if let AmazonS3ConfigKey::Client(key) = key {
            options = options.with_config(key, value);
        }
    }
    options
}

fn s3(variables: &[(String, String)], options: &ClientOptions) -> AmazonS3Builder {
    let mut builder = AmazonS3Builder::new();
    for (key, value) in settings(variables, "AWS_") {
        if !value.is_empty() && key != AmazonS3ConfigKey::Checksum {
            builder = builder.with_config(key, value);
        }
    }
    builder.with_client_options(options.clone())
}

fn endpoint(builder: &AmazonS3Builder) -> Option<String> {
    [AmazonS3ConfigKey::S3Endpoint, AmazonS3ConfigKey::Endpoint].iter().find_map(|key| builder.get_config_value(key))
}

/// Adds the bucket's name to the endpoint's host if virtual-hosted-style requests are enabled.
fn with_virtual_hosting(builder: AmazonS3Builder, bucket: &str) -> AmazonS3Builder {
    let setting = builder.get_config_value(&AmazonS3ConfigKey::VirtualHostedStyleRequest);
    let is_hosted = setting.is_some_and(|value| is_yes(&value));
    match endpoint(&builder) {
        Some(endpoint) if is_hosted => {
            builder.with_config(AmazonS3ConfigKey::S3Endpoint, bucket_endpoint(&endpoint, bucket))
        }
        _ => builder,
    }
}

/// Whether `object_store` parses this value as true.
pub(super) fn is_yes(value: &str) -> bool {
    ["1", "true", "on", "yes", "y"].iter().any(|yes| yes.eq_ignore_ascii_case(value))
}

/// Converts a service endpoint (`s3.example.org`) to the bucket's endpoint (`BUCKET.s3.example.org`), unless it already
/// has that form. The library needs the bucket's endpoint, but Amazon's tools expect the service endpoint in the
/// variable, so both are accepted.
fn bucket_endpoint(endpoint: &str, bucket: &str) -> String {
    let (scheme, host) = endpoint.split_once("://").unwrap_or(("https", endpoint));
    if host.strip_prefix(bucket).is_some_and(|rest| rest.starts_with('.')) {
        return endpoint.to_string();
    }
    format!("{scheme}://{bucket}.{host}")
}

fn azure(container: &str, variables: &[(String, String)], limits: &Limits) -> MicrosoftAzureBuilder {
    let mut builder = MicrosoftAzureBuilder::new();
    for (key, time) in timeouts(limits) {
        builder = builder.with_config(AzureConfigKey::Client(key), in_ms(time));
    }

    for (key, value) in settings(variables, "AZURE_") {
        builder = builder.with_config(key, value);
    }

    // Names that Azure's own tools use.
    let aliases = [
        ("AZURE_STORAGE_ACCOUNT", AzureConfigKey::AccountName),
        ("AZURE_STORAGE_KEY", AzureConfigKey::AccessKey),
        ("AZURE_STORAGE_SAS_TOKEN", AzureConfigKey::SasKey),
    ];
    for (name, key) in aliases {
        if let Some(value) = value(variables, name) {
            builder = builder.with_config(key, value);
        }
    }

    let fields = value(variables, "AZURE_STORAGE_CONNECTION_STRING").unwrap_or_default();
    for (key, value) in connection_settings(fields) {
        builder = builder.with_config(key, value);
    }
    builder.with_container_name(container).with_retry(retry(limits))
}

/// The settings in a connection string:
/// <https://learn.microsoft.com/azure/storage/common/storage-configure-connection-string>.
fn connection_settings(fields: &str) -> Vec<(AzureConfigKey, String)> {
    let fields: Vec<_> = fields.split(';').filter_map(|field| field.trim().split_once('=')).collect();
    let value = |name: &str| {
        let (_, value) = fields.iter().find(|(known, _)| *known == name)?;
        Some(value.to_string())
    };

    // Connection strings select Azure's sovereign clouds by the suffix of their addresses.
    let endpoint_from_suffix = || {
        let protocol = value("DefaultEndpointsProtocol").unwrap_or_else(|| "https".into());
        let account = value("AccountName")?;
        let suffix = value("EndpointSuffix")?;
        Some(format!("{protocol}://{account}.blob.{suffix}"))
    };

    let settings = [
        (AzureConfigKey::AccountName, value("AccountName")),
        (AzureConfigKey::AccessKey, value("AccountKey")),
        (AzureConfigKey::Endpoint, value("BlobEndpoint").or_else(endpoint_from_suffix)),
        (AzureConfigKey::SasKey, value("SharedAccessSignature")),
        (AzureConfigKey::UseEmulator, value("UseDevelopmentStorage")),
    ];
    settings.into_iter().filter_map(|(key, value)| Some((key, value?))).collect()
}

fn google(bucket: &str, variables: &[(String, String)], limits: &Limits) -> GoogleCloudStorageBuilder {
    // Disable bulk deletion, which uses the JSON API even for one object. All other requests need only the XML API.
    // Plain HTTP stays allowed, because the metadata server provides the machine's credentials over it.
    let mut builder = GoogleCloudStorageBuilder::new().with_disable_bulk_delete(true);
    for (key, time) in timeouts(limits) {
        builder = builder.with_config(GoogleConfigKey::Client(key), in_ms(time));
    }

    for (key, value) in settings(variables, "GOOGLE_") {
        builder = builder.with_config(key, value);
    }

    if let Some(host) = value(variables, "STORAGE_EMULATOR_HOST") {
        let url = if host.contains("://") { host.to_string() } else { format!("http://{host}") };
        builder = builder.with_config(GoogleConfigKey::BaseUrl, url.trim_end_matches('/'));
        // Emulators ignore the token, but without a token the library would ask the metadata server for credentials.
        builder = builder.with_config(GoogleConfigKey::BearerToken, "emulator");
    }
    builder.with_bucket_name(bucket).with_retry(retry(limits))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_bucket_name_is_added_to_the_host_name() {
        assert_eq!(bucket_endpoint("https://s3.example.org:9000", "logs"), "https://logs.s3.example.org:9000");
        assert_eq!(bucket_endpoint("https://logs.s3.example.org", "logs"), "https://logs.s3.example.org");
        assert_eq!(bucket_endpoint("http://logs-old.example.org", "logs"), "http://logs.logs-old.example.org");
        let endpoint = |value: &str| {
            let variables =
                [("AWS_ENDPOINT_URL_S3", "https://s3.example.org"), ("AWS_VIRTUAL_HOSTED_STYLE_REQUEST", value)];
            let variables = variables.map(|(name, value)| (name.to_string(), value.to_string()));
            super::endpoint(&with_virtual_hosting(s3(&variables, &ClientOptions::new()), "logs"))
        };
        for yes in ["true", "TRUE", "1", "yes", "On"] {
            assert_eq!(endpoint(yes).as_deref(), Some("https://logs.s3.example.org"), "{yes}");
        }
        assert_eq!(endpoint("0").as_deref(), Some("https://s3.example.org"));
    }

    #[test]
    fn azure_connection_strings_are_parsed() {
        let endpoint = |fields: &str| {
            let found = connection_settings(fields).into_iter().find(|(key, _)| *key == AzureConfigKey::Endpoint);
            found.map(|(_, endpoint)| endpoint)
        };
        let china =
            "DefaultEndpointsProtocol=https;AccountName=mill;AccountKey=a==;EndpointSuffix=core.chinacloudapi.cn";
        assert_eq!(endpoint(china).as_deref(), Some("https://mill.blob.core.chinacloudapi.cn"));
        assert!(connection_settings(china).contains(&(AzureConfigKey::AccessKey, "a==".into())));
        let named = "AccountName=mill;EndpointSuffix=core.windows.net;BlobEndpoint=http://localhost:1/mill";
        assert_eq!(endpoint(named).as_deref(), Some("http://localhost:1/mill"));
        assert_eq!(endpoint("AccountName=mill;AccountKey=a=="), None);
    }
}

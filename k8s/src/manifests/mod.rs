//! Manifests for an installation without Helm. The program embeds the Helm chart as rendered with default values, and
//! edits it according to the user's `Choices`. `k8s/deploy/check` generates the embedded file, `deploy/manifests.yaml`.
//!
//! Documents are edited as parsed YAML, so comments are lost. It is an error if a field to be edited is missing.
//! Credentials for an object store cannot be set here: nodes use their service accounts (NAME-master and NAME-worker),
//! or environment variables that the user adds to the containers.

use crate::crd;

mod edit;
mod node;

use node::Node;

/// The chart, rendered with its default values.
pub(crate) const EMBEDDED: &str = include_str!("../../deploy/manifests.yaml");

/// Maximum number of characters in a namespace's name, which is a DNS label.
const NAMESPACE_CHARS: usize = 63;
const MAX_IMAGE_BYTES: usize = 512;
const MAX_URL_BYTES: usize = 1_024;

/// The settings that `render` can change. For all others use Helm or edit the output.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Choices {
    /// Namespace of all objects; `None`: "gristmill".
    pub namespace: Option<String>,
    /// Image of the masters, the workers and the Job that creates the certificates; `None`: the image of this version.
    pub image: Option<String>,
    /// Number of masters: 1, 3 or 5; `None`: 3.
    pub masters: Option<u32>,
    /// URL of an object store: `s3://`, `az://` or `gs://`; `None`: a volume that all nodes can write.
    pub store: Option<String>,
}

/// Why the manifests could not be rendered.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The number of masters is not 1, 3 or 5.
    #[error("invalid number of masters, {0}: choose 1, 3 or 5")]
    Masters(u32),
    /// The namespace is not a DNS label.
    #[error("'{0}' is not a valid namespace: use at most 63 lower-case letters, digits and '-'")]
    Namespace(String),
    /// The image name is invalid.
    #[error("'{0}' is not a valid image: write it as NAME:TAG")]
    Image(String),
    /// The store's URL has an unsupported scheme or invalid characters.
    #[error(
        "pods cannot use the store '{0}': choose s3://BUCKET, az://CONTAINER or gs://BUCKET, or leave it out for a volume"
    )]
    Store(String),
    /// The embedded manifests lack a field that has to be edited.
    #[error("the manifests in this program lack {0}; report this as a bug")]
    Rendering(String),
    /// The embedded manifests are not valid YAML.
    #[error("cannot parse the manifests in this program: {0}; report this as a bug")]
    Yaml(String),
}

/// Renders all manifests as one text for `kubectl apply -f -`, the CustomResourceDefinition first. Deterministic.
///
/// # Errors
/// A field of `choices` is invalid.
pub fn render(choices: &Choices) -> Result<String, Error> {
    check(choices)?;
    let mut manifests = documents(EMBEDDED)?;
    edit::apply(&mut manifests, choices)?;
    let mut text = crd::YAML.to_string();
    for manifest in &manifests {
        text.push_str("---\n");
        text.push_str(&print(manifest)?);
    }
    Ok(text)
}

fn check(choices: &Choices) -> Result<(), Error> {
    if let Some(masters) = choices.masters
        && ![1, 3, 5].contains(&masters)
    {
        return Err(Error::Masters(masters));
    }
    if let Some(namespace) = &choices.namespace
        && !is_dns_label(namespace)
    {
        return Err(Error::Namespace(namespace.clone()));
    }
    if let Some(image) = &choices.image
        && !is_image(image)
    {
        return Err(Error::Image(image.clone()));
    }
    if let Some(url) = &choices.store
        && !is_store(url)
    {
        return Err(Error::Store(url.clone()));
    }
    Ok(())
}

fn is_dns_label(name: &str) -> bool {
    let is_allowed = |b: u8| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'-';
    let has_dash_at_end = name.starts_with('-') || name.ends_with('-');
    let has_valid_length = (1..=NAMESPACE_CHARS).contains(&name.len());
    has_valid_length && name.bytes().all(is_allowed) && !has_dash_at_end
}

fn is_image(image: &str) -> bool {
    let is_allowed = |b: u8| b.is_ascii_alphanumeric() || b"-._:/@+".contains(&b);
    let has_valid_length = (1..=MAX_IMAGE_BYTES).contains(&image.len());
    let looks_like_flag = image.starts_with('-');
    has_valid_length && image.bytes().all(is_allowed) && !looks_like_flag
}

fn is_store(url: &str) -> bool {
    let Some(bucket) = ["s3://", "az://", "gs://"].iter().find_map(|scheme| url.strip_prefix(scheme)) else {
        return false;
    };

    // No `$`, because Kubernetes expands $(NAME) in arguments.
    let is_allowed = |b: u8| b.is_ascii_graphic() && b != b'$';
    let names_bucket = !bucket.is_empty() && !bucket.starts_with('/');
    url.len() <= MAX_URL_BYTES && url.bytes().all(is_allowed) && names_bucket
}

fn documents(text: &str) -> Result<Vec<Node>, Error> {
    serde_saphyr::from_multiple(text).map_err(|e| Error::Yaml(e.to_string()))
}

fn document(text: &str) -> Result<Node, Error> {
    serde_saphyr::from_str(text).map_err(|e| Error::Yaml(e.to_string()))
}

fn print(node: &Node) -> Result<String, Error> {
    serde_saphyr::to_string(node).map_err(|e| Error::Yaml(e.to_string()))
}

#[cfg(test)]
mod tests;

//! Requests to S3 that the `object_store` library cannot send. The library signs their URLs; this module sends and retries
//! them.
//!
//! S3 can make the completion of a multipart upload conditional on the name being free (`If-None-Match: *`), and the
//! parts of an upload can be ranges of another object. Together, these features give a create-only copy of any size.

use std::time::Duration;

use backon::{ExponentialBuilder, Retryable as _};
use gristmill_cluster::store::{Error, Kind};
use object_store::aws::AmazonS3;
use object_store::client::HttpClient;
use object_store::multipart::{MultipartStore as _, PartId};
use object_store::path::Path;
use object_store::signer::{SignedUrlOptions, Signer as _};
use object_store::{HeaderMap, HeaderValue, MultipartId, ObjectMeta};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use quick_xml::escape::escape;
use quick_xml::events::Event;
use reqwest::Method;
use reqwest::header::CONTENT_LENGTH;
use tokio::time::Instant;

use super::failure;
use super::objects::Limits;
use super::upload::changed_means_exists;

/// Validity of a signed URL.
const URL_LIFETIME: Duration = Duration::from_secs(900);
/// The bytes of a key that are percent-encoded in a header.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'/').remove(b'-').remove(b'_').remove(b'.').remove(b'~');

/// An uploaded part, as XML for the request that completes the upload: its entity tag, and its checksum if
/// `AWS_CHECKSUM_ALGORITHM` asks for one.
pub(super) struct Part(String);

impl Part {
    /// Reads a part from XML: its entity tag from the element `tag`, and its checksum from the elements `sums`.
    fn from_xml(xml: &str, tag: &str, sums: [&str; 2]) -> Option<Self> {
        let mut part = format!("<ETag>{}</ETag>", element(xml, tag)?);
        for (element_name, name) in sums.iter().zip(["ChecksumSHA256", "ChecksumCRC64NVME"]) {
            if let Some(sum) = element(xml, element_name) {
                part += &format!("<{name}>{sum}</{name}>");
            }
        }
        Some(Self(part))
    }
}

impl From<&PartId> for Part {
    /// The library's id of a part is its entity tag, or XML if the part has checksums.
    fn from(part: &PartId) -> Self {
        let id = &part.content_id;
        Self::from_xml(id, "e_tag", ["checksum_sha256", "checksum_crc64nvme"])
            .unwrap_or_else(|| Self(format!("<ETag>{}</ETag>", escape(id))))
    }
}

/// The clients for the requests of this module.
pub(super) struct Signer {
    /// This client requests no checksums: MinIO computes none for copied parts, and then refuses to complete the copy.
    pub(super) s3: AmazonS3,
    pub(super) http: HttpClient,
}

/// Sends the requests of one operation to S3.
pub(super) struct Signed<'s> {
    s3: &'s AmazonS3,
    http: &'s HttpClient,
    limits: &'s Limits,
    action: &'static str,
    subject: String,
}

impl<'s> Signed<'s> {
    pub(super) fn new(
        Signer { s3, http }: &'s Signer,
        limits: &'s Limits,
        action: &'static str,
        subject: impl std::fmt::Display,
    ) -> Self {
        Self { s3, http, limits, action, subject: subject.to_string() }
    }

    /// Completes a multipart upload, unless an object with this key already exists.
    pub(super) async fn complete(&self, key: &Path, id: &MultipartId, parts: &[Part]) -> Result<(), Error> {
        let mut elements = String::new();
        for (index, Part(part)) in parts.iter().enumerate() {
            elements += &format!("<Part><PartNumber>{}</PartNumber>{part}</Part>", index + 1);
        }

        let body = format!("<CompleteMultipartUpload>{elements}</CompleteMultipartUpload>");
        let condition = HeaderMap::from_iter([(reqwest::header::IF_NONE_MATCH, HeaderValue::from_static("*"))]);
        let query = [("uploadId".to_string(), id.clone())];
        let signed = HeaderMap::new();
        let result = self.send(Method::POST, key, &query, signed, condition, body).await;
        result.map(drop).map_err(|e| match e.kind {
            // The upload is gone: an earlier attempt may have completed it.
            Kind::NotFound => Error::new(Kind::Retryable, e.text),
            _ => changed_means_exists(e, self.action, &self.subject),
        })
    }

    /// Copies an object in parts, unless the target already exists. The source must still have the version in `meta`.
    pub(super) async fn copy(&self, from: &Path, to: &Path, meta: &ObjectMeta) -> Result<(), Error> {
        // Check first, so that no parts are copied if the target exists.
        if object_store::ObjectStoreExt::head(self.s3, to).await.is_ok() {
            return Err(Error::new(Kind::AlreadyExists, format!("cannot copy {from} to {to}: it already exists")));
        }

        let id =
            self.s3.create_multipart(to).await.map_err(|e| failure::from_library(self.action, &self.subject, &e))?;
        let result = match self.copy_parts(from, to, &id, meta).await {
            Ok(parts) => self.complete(to, &id, &parts).await,
            Err(e) => Err(e),
        };
        if result.is_err() {
            // Ignore an error: a lifecycle rule of the bucket deletes unfinished uploads.
            let _ = self.s3.abort_multipart(to, &id).await;
        }
        result
    }

    async fn copy_parts(
        &self,
        from: &Path,
        to: &Path,
        id: &MultipartId,
        meta: &ObjectMeta,
    ) -> Result<Vec<Part>, Error> {
        let source = format!("{}/{}", self.bucket()?, utf8_percent_encode(from.as_ref(), ESCAPED));
        let mut parts = Vec::new();
        let mut offset = 0;
        while offset < meta.size {
            let end = meta.size.min(offset + self.limits.copy_part);
            let headers = vec![
                ("x-amz-copy-source", source.clone()),
                ("x-amz-copy-source-range", format!("bytes={offset}-{}", end - 1)),
            ];
            let number = (parts.len() + 1).to_string();
            let query = [("partNumber".to_string(), number), ("uploadId".to_string(), id.clone())];
            let headers = self.headers(headers)?;
            let unsigned = HeaderMap::new();
            let body = String::new();
            let answer = self.send(Method::PUT, to, &query, headers, unsigned, body).await?;
            let Some(part) = Part::from_xml(&answer, "ETag", ["ChecksumSHA256", "ChecksumCRC64NVME"]) else {
                let text = format!("cannot {} {}: the answer has no entity tag", self.action, self.subject);
                return Err(Error::new(Kind::Retryable, text));
            };
            parts.push(part);
            offset = end;
        }

        // Compare the entity tags afterwards instead of sending `x-amz-copy-source-if-match`, to which SeaweedFS 4.18
        // answers 412 even if the tag matches.
        let current = object_store::ObjectStoreExt::head(self.s3, from).await;
        let current = current.map_err(|e| failure::from_library(self.action, &self.subject, &e))?;
        if current.e_tag != meta.e_tag {
            return Err(Error::new(Kind::Retryable, format!("cannot copy {from}: it has been changed meanwhile")));
        }
        Ok(parts)
    }

    /// The bucket's name. The library exposes it only through `Display`, as `AmazonS3(NAME)`.
    fn bucket(&self) -> Result<String, Error> {
        let shown = self.s3.to_string();
        let name = shown.strip_prefix("AmazonS3(").and_then(|rest| rest.strip_suffix(')'));
        name.map(String::from).ok_or_else(|| Error::new(Kind::Denied, format!("'{shown}' does not name a bucket")))
    }

    fn headers(&self, pairs: Vec<(&'static str, String)>) -> Result<HeaderMap, Error> {
        let bad = |_| {
            Error::new(Kind::Denied, format!("cannot {} {}: invalid value for a header", self.action, self.subject))
        };
        let mut headers = HeaderMap::new();
        for (name, value) in pairs {
            let value = HeaderValue::from_str(&value).map_err(bad)?;
            headers.append(reqwest::header::HeaderName::from_static(name), value);
        }
        Ok(headers)
    }

    /// Sends a request, retries temporary errors, and returns the body of the response.
    async fn send(
        &self,
        method: Method,
        key: &Path,
        query: &[(String, String)],
        signed: HeaderMap,
        unsigned: HeaderMap,
        body: String,
    ) -> Result<String, Error> {
        let begun = Instant::now();
        let (first_pause, longest_pause) = self.limits.pauses;
        let pauses = ExponentialBuilder::new()
            .with_min_delay(first_pause)
            .with_max_delay(longest_pause)
            .with_max_times(self.limits.tries.saturating_sub(1));

        let send = || self.send_once(&method, key, query, &signed, &unsigned, &body);
        let may_retry = |e: &Error| e.kind == Kind::Retryable && begun.elapsed() < self.limits.within;
        send.retry(pauses).when(may_retry).await
    }

    async fn send_once(
        &self,
        method: &Method,
        key: &Path,
        query: &[(String, String)],
        signed: &HeaderMap,
        unsigned: &HeaderMap,
        body: &str,
    ) -> Result<String, Error> {
        let mut options = SignedUrlOptions::new();
        options.extra_query = query.to_vec();
        options.signed_headers = signed.clone();
        let url = self.s3.signed_url_opts(method.clone(), key, URL_LIFETIME, &options).await;
        let url = url.map_err(|e| failure::from_library(self.action, &self.subject, &e))?;
        let failed =
            |kind, e: &dyn std::fmt::Display| Error::new(kind, format!("cannot {} {}: {e}", self.action, self.subject));
        let request = hyper::Request::builder().method(method).uri(url.as_str()).header(CONTENT_LENGTH, body.len());
        let mut request = request.body(body.to_string().into()).map_err(|e| failed(Kind::Denied, &e))?;
        request.headers_mut().extend(signed.clone());
        request.headers_mut().extend(unsigned.clone());

        // Errors must not include the URL, because it contains the signature.
        let answer = self.http.execute(request).await.map_err(|e| failed(Kind::Retryable, &e))?;
        let status = answer.status().as_u16();
        let text = answer.into_body().bytes().await.map_err(|e| failed(Kind::Retryable, &e))?;
        let text = String::from_utf8_lossy(&text).into_owned();

        // S3 may report an error after it has started a response with status 200.
        if status == 200 && text.contains("<Error>") {
            return Err(failure::from_status(self.action, &self.subject, 500, &text));
        }

        match status {
            200..=299 => Ok(text),
            _ => Err(failure::from_status(self.action, &self.subject, status, &text)),
        }
    }
}

/// The content of the first element with this name, still escaped.
fn element(xml: &str, name: &str) -> Option<String> {
    let mut reader = quick_xml::Reader::from_str(xml);
    loop {
        match reader.read_event().ok()? {
            Event::Start(tag) if tag.name().as_ref() == name => {
                let content = reader.read_text(tag.name()).ok()?;
                return Some(content.to_string());
            }
            Event::Eof => return None,
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_escaped_and_elements_are_found() {
        assert_eq!(utf8_percent_encode("a/b c/é~.-_", ESCAPED).to_string(), "a/b%20c/%C3%A9~.-_");
        assert_eq!(element("<R><ETag>&quot;x&quot;</ETag></R>", "ETag").unwrap(), "&quot;x&quot;");
        assert_eq!(element("<?xml version=\"1.0\"?>\n<R><ETag xmlns=\"s3\">x</ETag></R>", "ETag").unwrap(), "x");
        assert_eq!(element("<R></R>", "ETag"), None);
    }

    #[test]
    fn parts_have_a_tag_and_an_optional_checksum() {
        let named = |id: &str| Part::from(&PartId { content_id: id.into() }).0;
        assert_eq!(named("\"x\""), "<ETag>&quot;x&quot;</ETag>");
        let summed = "<PartMetadata><e_tag>&quot;x&quot;</e_tag><checksum_sha256>q+/=</checksum_sha256></PartMetadata>";
        assert_eq!(named(summed), "<ETag>&quot;x&quot;</ETag><ChecksumSHA256>q+/=</ChecksumSHA256>");
    }
}

//! Preprocesses the responses of object stores for the `object_store` library.
//!
//! The library drops some headers that are needed here, and it rejects a whole page of a listing because of one invalid
//! key.

use async_trait::async_trait;
use bytes::Bytes;
use object_store::ClientOptions;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService,
};
use object_store::path::Path;
use quick_xml::escape::unescape;
use quick_xml::events::Event;
use reqwest::Method;
use reqwest::header::{ACCEPT_ENCODING, HeaderValue};

use super::{Cloud, silence};

/// The header `x-ms-copy-status` of an Azure object, attached to the response as an extension.
#[derive(Clone, Debug)]
pub(super) struct CopyStatus(pub(super) String);

/// Keys that were removed from a page of a listing because the library cannot represent them. Attached to the response as
/// an extension.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct OddKeys(pub(super) Vec<String>);

/// Creates HTTP clients that preprocess responses for the library.
#[derive(Debug)]
pub(super) struct Connector(pub(super) Cloud);

impl HttpConnector for Connector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        let client = silence::client(options)?;
        Ok(HttpClient::new(Reader { client, cloud: self.0 }))
    }
}

#[derive(Debug)]
struct Reader {
    client: HttpClient,
    cloud: Cloud,
}

#[async_trait]
impl HttpService for Reader {
    async fn call(&self, mut request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let query = request.uri().query().unwrap_or_default();
        let is_listing = query.split('&').any(|part| matches!(part, "list-type=2" | "comp=list"));
        let is_read = matches!(*request.method(), Method::GET | Method::HEAD);
        let reads_object = is_read && query.is_empty();
        if self.cloud == Cloud::Google && reads_object {
            // Without this header, Google decompresses objects that have `Content-Encoding: gzip`. It then sends no
            // length, and ignores a requested range: https://cloud.google.com/storage/docs/transcoding
            request.headers_mut().insert(ACCEPT_ENCODING, HeaderValue::from_static("gzip"));
        }

        // After refusing a write, MinIO closes the connection without notice, which breaks the next request on it. The
        // library retries that request after a clean close, but not after a reset. Map a reset to an error kind that
        // the library retries.
        let mut response = self.client.execute(request).await.map_err(|e| match e.kind() {
            HttpErrorKind::Interrupted => HttpError::new(HttpErrorKind::Request, std::io::Error::other(e)),
            _ => e,
        })?;
        if let Some(header) = response.headers().get("x-ms-copy-status")
            && let Ok(status) = header.to_str()
        {
            let status = CopyStatus(status.to_string());
            response.extensions_mut().insert(status);
        }
        let has_listing_page = is_listing && is_read && response.status().is_success();
        if !has_listing_page {
            return Ok(response);
        }

        let (mut parts, body) = response.into_parts();
        let page = body.bytes().await?;
        let (body, odd) = without_odd_keys(&page).map_err(|e| HttpError::new(HttpErrorKind::Decode, e))?;
        parts.extensions.insert(odd);
        Ok(HttpResponse::from_parts(parts, body.into()))
    }
}

/// Removes the keys that the library cannot represent, such as `a//b`, from a page of a listing. Returns the page and
/// the removed keys. Folder markers (empty objects named `folder/`, which web consoles create) are removed but not
/// returned.
fn without_odd_keys(page: &[u8]) -> Result<(Bytes, OddKeys), quick_xml::Error> {
    let mut reader = quick_xml::Reader::from_reader(page);
    let mut kept = Vec::with_capacity(page.len());
    let mut odd = OddKeys::default();
    let mut copied_until = 0;

    // The current entry's offset in the page, its key, and its object size.
    let mut entry_start = 0;
    let mut key = None;
    let mut length = None;

    loop {
        let position = reader.buffer_position() as usize;
        match reader.read_event()? {
            Event::Start(tag) => match tag.name().as_ref() {
                "Contents" | "Blob" | "CommonPrefixes" | "BlobPrefix" => {
                    entry_start = position;
                    key = None;
                    length = None;
                }
                "Key" | "Name" | "Prefix" if key.is_none() => {
                    let text = reader.read_text(tag.name())?;
                    key = Some(unescape(&text)?.into_owned());
                }
                "Size" | "Content-Length" if length.is_none() => {
                    length = Some(reader.read_text(tag.name())?.to_string());
                }
                _ => {}
            },
            Event::End(tag) => {
                let is_prefix = match tag.name().as_ref() {
                    "Contents" | "Blob" => false,
                    "CommonPrefixes" | "BlobPrefix" => true,
                    _ => continue,
                };
                let Some(key) = key.take() else { continue };
                let path = if is_prefix { key.strip_suffix('/').unwrap_or(&key) } else { &key };
                if !path.is_empty() && is_representable(path) {
                    continue;
                }
                kept.extend_from_slice(&page[copied_until..entry_start]);
                copied_until = reader.buffer_position() as usize;
                let is_empty_folder = key.ends_with('/') && length.as_deref() == Some("0");
                if !is_empty_folder {
                    odd.0.push(key);
                }
            }
            Event::Eof => break,
            _ => {}
        }
    }

    kept.extend_from_slice(&page[copied_until..]);
    Ok((kept.into(), odd))
}

/// Whether the library represents a key without changing it.
fn is_representable(key: &str) -> bool {
    Path::parse(key).is_ok_and(|path| path.as_ref() == key)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sift(page: &str) -> (String, Vec<String>) {
        let (kept, odd) = without_odd_keys(page.as_bytes()).unwrap();
        (String::from_utf8(kept.into()).unwrap(), odd.0)
    }

    #[test]
    fn odd_keys_and_empty_folders_are_removed_from_a_page() {
        let entry = |key: &str, size: u64| format!("<Contents><Key>{key}</Key><Size>{size}</Size></Contents>\n");
        let page = |entries: &[String]| {
            let entries = entries.concat();
            format!("<?xml version=\"1.0\"?>\n<ListBucketResult><Prefix>a//</Prefix>{entries}</ListBucketResult>")
        };
        let (one, two) = (entry("a/&amp;b &#233;", 3), entry("z", 0));
        let odd = [entry("a//b", 1), entry("folder/", 0), entry("/x", 1), entry("full/", 7), entry("a/&quot;//", 2)];
        let [a, folder, x, full, quoted] = odd;
        let (kept, left_out) = sift(&page(&[a, one.clone(), folder, x, full, two.clone(), quoted]));
        assert_eq!(kept.replace('\n', ""), page(&[one.clone(), two.clone()]).replace('\n', ""));
        assert_eq!(left_out, ["a//b", "/x", "full/", "a/\"//"]);
        assert_eq!(sift(&page(&[one.clone(), two.clone()])), (page(&[one, two]), Vec::new()));
        let azure = "<E><Blobs><Blob><Name>a//b</Name><Properties><Content-Length>1</Content-Length></Properties><Metadata><Name>c\
                     </Name></Metadata></Blob><BlobPrefix><Name>p/</Name></BlobPrefix></Blobs></E>";
        let without = "<E><Blobs><BlobPrefix><Name>p/</Name></BlobPrefix></Blobs></E>";
        assert_eq!(sift(azure), (without.to_string(), vec!["a//b".to_string()]));

        let folder = |prefix: &str| format!("<CommonPrefixes><Prefix>{prefix}</Prefix></CommonPrefixes>");
        let (kept, left_out) = sift(&page(&["/", "a//", "a/b/"].map(folder)));
        assert_eq!(kept, page(&[folder("a/b/")]));
        assert_eq!(left_out, ["/", "a//"]);
    }

    #[test]
    fn an_incomplete_listing_is_an_error() {
        assert!(without_odd_keys(b"<a><Contents><Key>x").is_err());
    }
}

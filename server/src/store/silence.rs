//! An HTTP client whose uploads time out only if they make no progress.
//!
//! `reqwest`'s read timeout runs from the start of a request until the response headers arrive, so it would also abort
//! an upload that is merely slow. Large requests therefore use a client without that timeout. While the body is being
//! sent, the kernel closes a connection that accepts no data for 30 seconds (`reqwest` sets `TCP_USER_TIMEOUT`). After
//! that, this module times out the wait for the response.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use http_body_util::BodyExt as _;
use object_store::client::{
    HttpClient, HttpConnector as _, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService, ReqwestConnector,
};
use object_store::{ClientConfigKey, ClientOptions, PutPayload};
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep};

/// A request whose body has more bytes than this is treated as an upload.
const UPLOAD_THRESHOLD_BYTES: usize = 64 << 10;

#[derive(Debug)]
struct Client {
    plain: HttpClient,
    /// The client without a read timeout. It is built on the first upload, because building loads the system's
    /// certificates.
    uploads: tokio::sync::OnceCell<HttpClient>,
    options: ClientOptions,
    silence: Option<Duration>,
}

pub(super) fn client(options: &ClientOptions) -> object_store::Result<HttpClient> {
    let silence = options.get_config_value(&ClientConfigKey::ReadTimeout);
    Ok(HttpClient::new(Client {
        plain: ReqwestConnector::default().connect(options)?,
        uploads: tokio::sync::OnceCell::new(),
        options: options.clone().with_read_timeout_disabled(),
        silence: silence.and_then(|time| humantime::parse_duration(&time).ok()),
    }))
}

/// A piece of a request's body. All pieces share one `oneshot` sender. The connection drops the pieces once it has
/// written the last one, which closes the channel and signals that the body has been sent.
struct Piece {
    bytes: Bytes,
    _unsent: Arc<oneshot::Sender<()>>,
}

impl AsRef<[u8]> for Piece {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

#[async_trait]
impl HttpService for Client {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let silence = match self.silence {
            Some(silence) if request.body().content_length() > UPLOAD_THRESHOLD_BYTES => silence,
            _ => return self.plain.execute(request).await,
        };

        let uploads = self.uploads.get_or_try_init(async || ReqwestConnector::default().connect(&self.options)).await;
        let uploads = uploads.map_err(|e| HttpError::new(HttpErrorKind::Unknown, e))?;
        let (mut head, mut body) = request.into_parts();
        let (unsent, sent) = oneshot::channel();
        head.headers.entry(reqwest::header::CONTENT_LENGTH).or_insert(body.content_length().into());
        let unsent = Arc::new(unsent);
        let mut pieces = Vec::new();
        while let Some(frame) = body.frame().await {
            if let Ok(bytes) = frame?.into_data() {
                pieces.push(Bytes::from_owner(Piece { bytes, _unsent: unsent.clone() }));
            }
        }

        drop(unsent);
        let unanswered = async {
            let begun = Instant::now();
            let _ = sent.await;
            // Socket buffers may still hold part of the body, so extend the timeout by the time that sending took.
            sleep(begun.elapsed() + silence).await;
        };

        let request = HttpRequest::from_parts(head, PutPayload::from_iter(pieces).into());
        let mut response = tokio::select! {
            response = uploads.execute(request) => response?,
            () = unanswered => return Err(timed_out()),
        };

        let body = std::mem::replace(response.body_mut(), Bytes::new().into());
        let bytes = tokio::time::timeout(silence, body.bytes()).await.map_err(|_| timed_out())??;
        *response.body_mut() = bytes.into();
        Ok(response)
    }
}

fn timed_out() -> HttpError {
    HttpError::new(HttpErrorKind::Timeout, std::io::Error::new(std::io::ErrorKind::TimedOut, "the upload timed out"))
}

//! Retries and timeouts below the object store library, so that each object and each page of a listing has its own.
//!
//! A write is not retried here, because it may have taken effect. `Remote::put` looks for the object first.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt as _;
use futures_util::future::{Either, select};
use object_store::ClientOptions;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService,
};
use reqwest::header::{CONTENT_LENGTH, RETRY_AFTER};
use reqwest::{Method, StatusCode};

use crate::backup::backoff::{MAX_SILENCE, MAX_SILENCE_WITHIN_BODY, RetryPolicy, Transient, causes};
use crate::backup::settings::error_code;

/// The retry period while the store has never responded, which usually means a wrong endpoint.
const MAX_FIRST_CONTACT: Duration = Duration::from_secs(30);

#[derive(Debug)]
pub(crate) struct RetryingConnector {
    pub(crate) transport: Arc<dyn HttpConnector>,
    pub(crate) policy: Arc<RetryPolicy>,
}

#[derive(Debug)]
struct RetryingClient {
    transport: HttpClient,
    policy: Arc<RetryPolicy>,
    has_responded: AtomicBool,
}

/// What the attempts of one request have received of its response's body.
struct Download {
    max_silence: Duration,
    most_bytes: usize,
}

enum Failure {
    Transient(Transient),
    Permanent(HttpError),
}

impl HttpConnector for RetryingConnector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        let (transport, policy) = (self.transport.connect(options)?, Arc::clone(&self.policy));
        Ok(HttpClient::new(RetryingClient { transport, policy, has_responded: AtomicBool::new(false) }))
    }
}

#[async_trait::async_trait]
impl HttpService for RetryingClient {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let mut backoff = self.policy.backoff();
        let mut download = Download { max_silence: MAX_SILENCE, most_bytes: 0 };
        loop {
            let most_bytes = download.most_bytes;
            let failure = match self.attempt(request.clone(), &mut download).await {
                Ok(response) => return Ok(response),
                Err(Failure::Permanent(error)) => return Err(error),
                Err(Failure::Transient(failure)) => failure,
            };
            // The retry period counts from the last progress.
            if download.most_bytes > most_bytes {
                backoff = self.policy.backoff();
            }
            let period = match self.has_responded.load(Ordering::Relaxed) {
                true => self.policy.period,
                false => self.policy.period.min(MAX_FIRST_CONTACT),
            };
            if request.method() == Method::PUT || !backoff.wait(&failure, period).await {
                return Err(HttpError::new(HttpErrorKind::Unknown, failure));
            }
        }
    }
}

impl RetryingClient {
    /// Sends the request and receives the whole response.
    async fn attempt(&self, request: HttpRequest, download: &mut Download) -> Result<HttpResponse, Failure> {
        let sent = request.body().content_length();
        let response = self.within(self.policy.response_timeout(sent), self.transport.execute(request)).await;
        let (head, body) = response.inspect_err(|_| self.policy.response_timed_out(sent))??.into_parts();
        self.has_responded.store(true, Ordering::Relaxed);
        let number = |name| head.headers.get(name)?.to_str().ok()?.parse::<u64>().ok();
        let max_bytes = self.policy.max_response_bytes;
        // The caller rejects such an object by its declared size.
        if head.status.is_success() && number(CONTENT_LENGTH).is_some_and(|length| length > max_bytes) {
            return Ok(HttpResponse::from_parts(head, body));
        }
        let (mut frames, mut received) = (body.bytes_stream(), Vec::new());
        loop {
            let next = self.within(download.max_silence, frames.next()).await;
            if next.is_err() && !received.is_empty() {
                download.max_silence = MAX_SILENCE_WITHIN_BODY.min(2 * download.max_silence);
            }
            let Some(frame) = next? else { break };
            received.extend_from_slice(&frame?);
            if head.status.is_success() {
                download.most_bytes = download.most_bytes.max(received.len());
            }
            if received.len() as u64 > max_bytes {
                return Err(permanent("the response is larger than any backup object".to_owned()));
            }
        }
        if !head.status.is_success() {
            let document = String::from_utf8_lossy(&received);
            let code = error_code(&document).unwrap_or_default();
            if is_transient(head.status) || code == "RequestTimeout" {
                let reason = format!("status {} {code}", head.status).trim_end().to_owned();
                let retry_after = number(RETRY_AFTER).map(Duration::from_secs);
                let is_throttled = head.status == StatusCode::TOO_MANY_REQUESTS;
                return Err(Failure::Transient(Transient { reason, retry_after, is_throttled }));
            }
        }
        Ok(HttpResponse::from_parts(head, Bytes::from(received).into()))
    }

    async fn within<T>(&self, timeout: Duration, future: impl Future<Output = T>) -> Result<T, Failure> {
        match select(pin!(future), self.policy.clock.sleep(timeout)).await {
            Either::Left((output, _)) => Ok(output),
            Either::Right(_) => Err(transient(format!("the store sent nothing for {timeout:?}"))),
        }
    }
}

impl From<HttpError> for Failure {
    fn from(error: HttpError) -> Failure {
        if let Some(rejection) = causes(&error).find_map(|cause| cause.downcast_ref::<rustls::Error>()) {
            let advice = match rejection {
                rustls::Error::InvalidCertificate(_) => "; --backup-ca-file names the store's CA",
                _ => "",
            };
            return permanent(format!("{}{advice}", net::tls::error_text(rejection)));
        }
        if causes(&error).any(|cause| cause.is::<crate::backup::Error>()) {
            return Failure::Permanent(error);
        }
        transient(causes(&error).last().map(ToString::to_string).unwrap_or_default())
    }
}

fn transient(reason: String) -> Failure {
    Failure::Transient(Transient { reason, retry_after: None, is_throttled: false })
}

fn permanent(reason: String) -> Failure {
    Failure::Permanent(HttpError::new_boxed(HttpErrorKind::Unknown, reason.into()))
}

fn is_transient(status: StatusCode) -> bool {
    status.is_server_error() && status != StatusCode::NOT_IMPLEMENTED
        || [StatusCode::TOO_MANY_REQUESTS, StatusCode::REQUEST_TIMEOUT].contains(&status)
}

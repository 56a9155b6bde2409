//! Names from earlier releases, kept so that programs that use them still compile.
#![expect(missing_docs, reason = "each item is documented under its new name")]

use std::time::Duration;

use crate::*;

#[deprecated(note = "use `Response`")]
pub type Answer = Response;
#[deprecated(note = "use `DialOptions`")]
pub type Dialing = DialOptions;
#[deprecated(note = "use `DecodeError`")]
pub type Malformed = DecodeError;
#[deprecated(note = "use `Metrics`")]
pub type Meters = Metrics;
#[deprecated(note = "use `HttpFuture`")]
pub type Page = HttpFuture;
#[deprecated(note = "use `SnapshotHeader`")]
pub type SnapshotHead = SnapshotHeader;
#[deprecated(note = "use `SnapshotMetrics`")]
pub type SnapshotMeters = SnapshotMetrics;
#[deprecated(note = "use `HttpHandler`")]
pub use crate::HttpHandler as Pages;

impl Client {
    #[doc(hidden)]
    #[deprecated(note = "use `request`")]
    pub async fn ask(&self, url: &str, request: Request, time_limit: Duration) -> Result<Response, Error> {
        self.request(url, request, time_limit).await
    }
}
impl Client {
    #[doc(hidden)]
    #[deprecated(note = "use `request_blocking`")]
    pub fn ask_blocking(&self, url: &str, request: Request, time_limit: Duration) -> Result<Response, Error> {
        self.request_blocking(url, request, time_limit)
    }
}
impl Encoder {
    #[doc(hidden)]
    #[deprecated(note = "use `link_heartbeat`")]
    pub fn sign_of_life(&mut self, out: &mut bytes::BytesMut) {
        self.link_heartbeat(out)
    }
}
impl Peers {
    #[doc(hidden)]
    #[deprecated(note = "use `request`")]
    pub async fn ask(&self, id: u64, request: &Request, time_limit: Duration) -> Result<Response, Error> {
        self.request(id, request, time_limit).await
    }
}

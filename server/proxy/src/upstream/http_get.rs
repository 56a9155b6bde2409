//! Fetches a page from a member.

use std::sync::Arc;

use bytes::Bytes;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::Upstream;

const MAX_PAGE_BYTES: u64 = 32 << 20;

impl Upstream {
    /// The body of `path` at the first connected endpoint, so that successive scrapes see the same member.
    pub(crate) async fn get(self: &Arc<Self>, path: &str) -> Result<Bytes, String> {
        let member = {
            let members = crate::sync::lock(&self.members);
            let connected = members.iter().find(|(member, _)| member.connection().is_some());
            Arc::clone(&connected.ok_or("no endpoint is reachable")?.0)
        };
        let mut stream = member.dial(self, "http/1.1").await?;
        // A response to HTTP/1.0 is not chunked, and ends with the connection.
        let request = format!("GET {path} HTTP/1.0\r\nHost: {}\r\n\r\n", member.authority());
        stream.write_all(request.as_bytes()).await.map_err(|error| error.to_string())?;
        stream.flush().await.map_err(|error| error.to_string())?;
        let mut page = Vec::new();
        let length =
            stream.take(MAX_PAGE_BYTES).read_to_end(&mut page).await.map_err(|error| error.to_string())?;
        if length as u64 == MAX_PAGE_BYTES {
            return Err(format!("{path} is larger than {MAX_PAGE_BYTES} bytes"));
        }
        let mut headers = [httparse::EMPTY_HEADER; 64];
        let mut head = httparse::Response::new(&mut headers);
        match (head.parse(&page), head.code) {
            (Ok(httparse::Status::Complete(start)), Some(200)) => Ok(Bytes::copy_from_slice(&page[start..])),
            (_, Some(code)) => Err(format!("{path} returned HTTP {code}")),
            (_, None) => Err(format!("{path} returned no HTTP response")),
        }
    }
}

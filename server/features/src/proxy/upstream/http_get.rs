//! Fetches a page from a member.

use std::io::ErrorKind;
use std::sync::Arc;

use bytes::Bytes;

use super::Upstream;

const MAX_PAGE_BYTES: usize = 32 << 20;

impl Upstream {
    /// The body of `path` at the first connected endpoint, so that successive scrapes see the same member.
    pub(crate) async fn get(self: &Arc<Self>, path: &str) -> Result<Bytes, String> {
        let member = {
            let members = base::threads::lock(&self.members);
            let connected = members.iter().find(|(member, _)| member.connection().is_some());
            Arc::clone(&connected.ok_or("no endpoint is reachable")?.0)
        };
        let stream = member.dial(self, "http/1.1").await?;
        match net::dial::http_get(stream, member.authority(), path, MAX_PAGE_BYTES).await {
            Ok(page) if page.status() == 200 => Ok(page.into_body()),
            Ok(page) => Err(format!("{path} returned HTTP {}", page.status().as_u16())),
            Err(error) => Err(match error.kind() {
                ErrorKind::FileTooLarge => format!("{path} is larger than {MAX_PAGE_BYTES} bytes"),
                ErrorKind::InvalidData => format!("{path} returned no HTTP response"),
                _ => error.to_string(),
            }),
        }
    }
}

//! Finds out whether anything runs at a URL. Unlike an ordinary request, it tells silence from an error.

use std::time::Duration;

use tokio::time;

use super::{Client, Request, Response};
use crate::dial::{Connection, dial_error, is_closed_or_silent};
use crate::error::{Error, Result};
use crate::url::Url;

/// The result of [`Client::contact`].
#[derive(Debug)]
pub enum Contact {
    /// The name has no address. Nothing was sent.
    UnknownHost(Error),
    /// The lookup has failed or timed out, so the name may have an address. Nothing was sent.
    LookupFailed(Error),
    /// The port is closed, or the other side has sent nothing.
    Silent(Error),
    /// The other side has sent something that is no response, or this machine could not send the request.
    Failed(Error),
    /// With any status.
    Response(Response),
}

impl Client {
    /// Sends one request on a new connection. Call it in a task of [`Client::spawn`].
    pub async fn contact(&self, url: &str, request: Request, timeout: Duration) -> Contact {
        // What a timeout means at the current step.
        let mut on_timeout: fn(Error) -> Contact = Contact::LookupFailed;
        let exchange = async {
            let url = Url::parse(url)?;
            if !url.unix
                && let Err(error) = net::dial::lookup_host(&url.address).await
            {
                let contact = if net::dial::is_unknown_host(&error) {
                    Contact::UnknownHost
                } else {
                    Contact::LookupFailed
                };
                return Ok(contact(dial_error(&url, &error)));
            }

            on_timeout = Contact::Silent;
            let socket = match self.0.dialer.open_socket(&url).await {
                Ok(socket) => socket,
                Err(error) if is_closed_or_silent(&error) => {
                    return Ok(Contact::Silent(dial_error(&url, &error)));
                }
                Err(error) => return Err(dial_error(&url, &error)),
            };
            // The kernel accepts connections for a frozen process too, but only a running one completes a handshake.
            let stream = self.0.dialer.secure(&url, socket).await?;
            if url.secure {
                on_timeout = Contact::Failed;
            }

            let mut connection = Connection::over(stream).await?;
            let head = connection.requests.send_request(request.to(&url)?).await?;
            on_timeout = Contact::Failed;
            Response::read(head, timeout).await.map(Contact::Response)
        };
        let result: Option<Result<Contact>> = time::timeout(timeout, exchange).await.ok();
        match result {
            Some(result) => result.unwrap_or_else(Contact::Failed),
            None => on_timeout(Error::Timeout),
        }
    }
}

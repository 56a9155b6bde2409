//! The console on the client port. Its calls are those of the JSON gateway, so they are admitted like all others.

use std::sync::Arc;

use features::console::{Site, security_headers};
use net::front::http::{GatewayRpc, HttpRequest, HttpResponse};

use super::{Router, http};
use crate::config::Clients;
use crate::gateway;

impl Router {
    pub(crate) fn with_console(self, clients: &Clients) -> Router {
        let advertised = clients.advertise_urls.iter().map(String::as_str);
        self.with_site(Site::new(advertised.chain(clients.http.hosts.names())))
    }

    pub(crate) fn with_site(self, site: Site) -> Router {
        Router { console: Some(Arc::new(site)), ..self }
    }

    /// The RPC that a call of the console's page maps to, if it is allowed.
    pub(super) fn console_rpc(&self, head: &HttpRequest) -> Option<GatewayRpc> {
        let path = self.console.as_ref()?.gateway_path(head)?;
        if http::rejection(&self.http_options, head).is_some() {
            return None;
        }
        let mut rpc = gateway::rpc(&HttpRequest { path: path.to_owned(), ..head.clone() }).ok()?;
        // `gateway_path` has made sure that no page of another site sent the request.
        rpc.metadata.trust_certificate();
        rpc.metadata.from_console = true;
        Some(GatewayRpc { headers: security_headers(), ..rpc })
    }

    /// The response to any other request for a path of the console. `--cors` does not apply to it.
    pub(super) fn console_response(&self, request: &HttpRequest) -> Option<HttpResponse> {
        let site = self.console.as_ref().filter(|site| site.owns(&request.path))?;
        Some(http::rejection(&self.http_options, request).unwrap_or_else(|| site.respond(request)))
    }
}

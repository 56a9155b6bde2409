//! Member lists: the one that the proxy shows to its clients, and the one from which it learns its endpoints.

use std::sync::Arc;
use std::time::Duration;

use api::etcdserverpb::{
    LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveRequest, LeaseKeepAliveResponse, LeaseRevokeRequest,
    LeaseRevokeResponse, Member, MemberListRequest, MemberListResponse, PutRequest, PutResponse,
    RangeRequest, RangeResponse,
};
use bytes::Bytes;
use net::front::grpc::{self, Method, Status};
use prost::Message;
use serde_json::{Value, json};
use server_base::pflag::Flags;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};
use tracing::{info, warn};

use super::Context;
use crate::proxy::Error;
use crate::proxy::config::Endpoint;
use crate::proxy::upstream::Upstream;

const CALL_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// How long a stopping proxy waits for the removal of its registration, which otherwise expires.
const END_TIMEOUT: Duration = CALL_TIMEOUT;

/// Lists proxies instead of members, so that a client that syncs its endpoints stays with the proxies.
#[derive(Clone)]
pub(super) struct MemberList {
    own: Member,
    resolver: Option<Resolver>,
}

/// Where proxies register, in the format of etcd's `naming/endpoints` package.
#[derive(Clone)]
struct Resolver {
    prefix: String,
    ttl: i64,
}

pub(super) struct Registration {
    stop: oneshot::Sender<()>,
    task: JoinHandle<()>,
}

impl MemberList {
    /// `None` if the proxy has no URL to advertise.
    pub(super) fn from_flags(flags: &Flags) -> Result<Option<MemberList>, Error> {
        let (url, prefix) = (flags.text("advertise-client-url"), flags.text("resolver-prefix"));
        let resolver = match (prefix, flags.int("resolver-ttl")) {
            ("", 0) => None,
            (_, ..=0) => {
                return Err(Error::flag("resolver-ttl", "must be at least 1 with --resolver-prefix"));
            }
            ("", _) => return Err(Error::flag("resolver-prefix", "must be given with --resolver-ttl")),
            _ if url.is_empty() => {
                return Err(Error::flag("advertise-client-url", "must be given with --resolver-prefix"));
            }
            (_, ttl) => Some(Resolver { prefix: prefix.to_owned(), ttl }),
        };
        let name = rustix::system::uname().nodename().to_string_lossy().into_owned();
        Ok((!url.is_empty()).then(|| MemberList { own: proxy_member(&name, url), resolver }))
    }

    /// The registered proxies, or this one alone if none can be read.
    pub(super) async fn response(self, context: &Context) -> Bytes {
        let mut members = Vec::new();
        if let Some(Resolver { prefix, .. }) = &self.resolver {
            let (key, range_end) = (format!("{prefix}/").into(), format!("{prefix}0").into());
            let range = RangeRequest { key, range_end, ..RangeRequest::default() };
            let found: RangeResponse = call(context, Method::Range, &range).await.unwrap_or_default();
            members.extend(found.kvs.iter().filter_map(|kv| decode(&kv.value)));
        }
        if members.is_empty() {
            members.push(self.own);
        }
        MemberListResponse { header: None, members }.encode_to_vec().into()
    }

    /// Keeps this proxy registered, if there is a resolver prefix.
    pub(super) fn register(self, context: Arc<Context>) -> Option<Registration> {
        let (resolver, own) = (self.resolver?, self.own);
        let (stop, stopped) = oneshot::channel();
        let task = context.runtime.clone().spawn(async move {
            let mut lease = None;
            let stay_registered = async {
                loop {
                    let Err(error) = resolver.hold(&context, &own, &mut lease).await;
                    warn!(%error, "failed to keep the proxy registered; retrying");
                    sleep(RETRY_DELAY).await;
                }
            };
            tokio::select! {
                () = stay_registered => {}
                _ = stopped => {}
            }
            if let Some(id) = lease {
                let _ =
                    call::<LeaseRevokeResponse>(&context, Method::LeaseRevoke, &LeaseRevokeRequest { id })
                        .await;
            }
        });
        Some(Registration { stop, task })
    }
}

impl Registration {
    pub(super) async fn end(self) {
        drop(self.stop);
        let _ = timeout(END_TIMEOUT, self.task).await;
    }
}

impl Resolver {
    /// Writes the proxy's key with a lease, and renews the lease until that fails.
    async fn hold(
        &self,
        context: &Context,
        own: &Member,
        lease: &mut Option<i64>,
    ) -> Result<std::convert::Infallible, Status> {
        let grant = LeaseGrantRequest { ttl: self.ttl, id: 0 };
        let LeaseGrantResponse { id, mut ttl, .. } = call(context, Method::LeaseGrant, &grant).await?;
        let addr = &own.client_urls[0];
        let value = json!({"Op": 0, "Addr": addr, "Metadata": json!({"name": own.name}).to_string()});
        let (key, value) = (format!("{}/{addr}", self.prefix).into(), value.to_string().into());
        call::<PutResponse>(
            context,
            Method::Put,
            &PutRequest { key, value, lease: id, ..PutRequest::default() },
        )
        .await?;
        *lease = Some(id);
        info!(addr, lease_ttl = self.ttl, "registered session with lease");
        while ttl > 0 {
            sleep(Duration::from_secs(ttl.min(3600) as u64) / 3).await;
            let renewed: LeaseKeepAliveResponse =
                call(context, Method::LeaseKeepAlive, &LeaseKeepAliveRequest { id }).await?;
            ttl = renewed.ttl;
        }
        Err(grpc::LEASE_NOT_FOUND)
    }
}

async fn call<R: Message + Default>(
    context: &Context,
    method: Method,
    request: &impl Message,
) -> Result<R, Status> {
    let request = context.namespace.request(method, request.encode_to_vec().into())?;
    context.upstream.own_call(method, request, CALL_TIMEOUT).await
}

fn proxy_member(name: &str, url: &str) -> Member {
    Member { name: name.to_owned(), client_urls: vec![url.to_owned()], ..Member::default() }
}

/// `None` for a value that is not a registration.
fn decode(value: &[u8]) -> Option<Member> {
    let value: Value = serde_json::from_slice(value).ok()?;
    let metadata: Option<Value> = value["Metadata"].as_str().and_then(|text| serde_json::from_str(text).ok());
    let name = metadata.as_ref().and_then(|metadata| metadata["name"].as_str()).unwrap_or_default();
    Some(proxy_member(name, value["Addr"].as_str()?))
}

/// Replaces the endpoints with the client URLs of the voters, periodically.
pub(super) async fn sync_endpoints(upstream: Arc<Upstream>, interval: Duration) {
    let request = Bytes::from(MemberListRequest { linearizable: true }.encode_to_vec());
    loop {
        sleep(interval).await;
        let listed = upstream.own_call(Method::MemberList, request.clone(), CALL_TIMEOUT).await;
        let MemberListResponse { members, .. } = match listed {
            Ok(listed) => listed,
            Err(error) => {
                warn!(%error, "failed to sync endpoints");
                continue;
            }
        };
        let urls = members.iter().filter(|member| !member.is_learner).flat_map(|member| &member.client_urls);
        let endpoints: Vec<_> = urls.filter_map(|url| Endpoint::parse(url).ok()).collect();
        let listed = Value::from_iter(endpoints.iter().map(|endpoint| endpoint.url.as_str())).to_string();
        if !endpoints.is_empty() && upstream.set_endpoints(endpoints) {
            info!(endpoints = listed.as_bytes(), "set etcd endpoints by autoSync");
        }
    }
}

//! Finds out whether a limit can stop Kubernetes, so that it needs `--yes`.

use std::collections::VecDeque;
use std::sync::Arc;

use base::text::quote;
use engine::{Error, KeyRange, View};
use features::limiter::Target;
use features::usage::Scope;
use net::front::grpc::{self, Code, Status};
use server_base::admin_api::gravenpb::TrafficRequest;
use server_base::kubernetes::{
    DEFAULT_ROOT, DecodeError, Keys, ObjectKey, SEVERAL_NAMESPACES, risk_of_limit,
};
use state::auth::Principal;

use crate::Member;

/// Every API server creates these keys below its root.
const ROOT_MARKERS: [&[u8]; 3] = [b"namespaces/kube-system", b"namespaces/default", b"ranges/serviceips"];
/// The search for an object looks at this many keys in all, and at this many children of one prefix.
const MAX_SEARCHED_KEYS: usize = 2000;
const MAX_SEARCHED_CHILDREN: usize = 500;
/// It reads the first value of each child, but only this many of the children that are single keys.
const MAX_SINGLE_VALUES: usize = 4;

/// A key of Kubernetes.
struct Object {
    key: Vec<u8>,
    /// False also if the value is encrypted.
    has_namespace: bool,
}

pub(super) async fn check_kubernetes(member: &Arc<Member>, target: &Target) -> Result<(), Status> {
    let (owned, copy) = (Arc::clone(member), target.clone());
    let search = move || {
        let view = owned.reader().view().for_random_reads();
        match copy.client() {
            Some(name) => risk_of_client(&owned, &view, &String::from_utf8_lossy(name)),
            None => risk_of_keys(&view, &copy)?.map(|risk| with_advice(&view, &copy, risk)).transpose(),
        }
    };
    let risk = member.run_blocking(search).await.ok_or(grpc::STOPPED)?;
    let Some(reason) = risk.map_err(|error| member.status_of(error))? else { return Ok(()) };
    Err(Status::new(
        Code::FailedPrecondition,
        format!("graven: a limit on {target} can stop Kubernetes: {reason}"),
    ))
}

fn with_advice(view: &View, target: &Target, risk: &str) -> Result<String, Error> {
    if risk != SEVERAL_NAMESPACES {
        return Ok(risk.to_owned());
    }
    let mut is_cluster_scoped = false;
    if let Some(Object { key, .. }) = find_object(view, target.name())? {
        let root = root_of(view, &key)?.unwrap_or(DEFAULT_ROOT);
        // A shorter prefix may cover other resources too.
        is_cluster_scoped = ObjectKey::parse(root, &key).is_some_and(|key| {
            key.namespace.is_empty() && target.name().len() >= root.len() + key.path.len()
        });
    }
    let namespace = if is_cluster_scoped { "" } else { "end the prefix with NAMESPACE/, or " };
    Ok(format!("{risk} ({namespace}name a key with --exact)"))
}

fn risk_of_keys(view: &View, target: &Target) -> Result<Option<&'static str>, Error> {
    let name = target.name();
    let keys = if target.is_key() { Keys::One(name) } else { Keys::Prefix(name) };
    if let Some(root) = root_of(view, name)? {
        return Ok(risk_of_limit(root, keys));
    }
    let default = risk_of_limit(DEFAULT_ROOT, keys);
    if default.is_some() || target.is_key() {
        return Ok(default);
    }
    let Some(Object { key, has_namespace }) = find_object(view, name)? else { return Ok(None) };
    Ok(match root_of(view, &key)? {
        Some(root) => risk_of_limit(root, keys),
        None if key.starts_with(DEFAULT_ROOT) || (has_namespace && !key[name.len()..].contains(&b'/')) => {
            None
        }
        None => Some(SEVERAL_NAMESPACES),
    })
}

/// The longest prefix of `key` that is the root of an API server.
fn root_of<'k>(view: &View, key: &'k [u8]) -> Result<Option<&'k [u8]>, Error> {
    for root in (1..=key.len()).rev().map(|length| &key[..length]).filter(|root| root.ends_with(b"/")) {
        for marker in ROOT_MARKERS {
            if view.get(&[root, marker].concat(), 0)?.is_some() {
                return Ok(Some(root));
            }
        }
    }
    Ok(None)
}

/// Searches the levels below `prefix` breadth first.
fn find_object(view: &View, prefix: &[u8]) -> Result<Option<Object>, Error> {
    let (mut prefixes, mut searched) = (VecDeque::from([prefix.to_vec()]), 0);
    while let Some(prefix) = prefixes.pop_front().filter(|_| searched < MAX_SEARCHED_KEYS) {
        let (mut rest, mut single_keys) = (KeyRange::prefix(&prefix), 0);
        for _ in 0..MAX_SEARCHED_CHILDREN {
            let mut keys = view.range(&rest, 0).heads_only();
            let Some(item) = keys.try_next()? else { break };
            searched += 1;
            let slash = item.key[prefix.len()..].iter().position(|byte| *byte == b'/');
            single_keys += usize::from(slash.is_none());
            if (slash.is_some() || single_keys <= MAX_SINGLE_VALUES)
                && let Some(object) = object_of(item.key, &item.read_key_value(&mut Vec::new())?.value)
            {
                return Ok(Some(object));
            }
            rest.start = match slash.map(|at| prefix.len() + at) {
                Some(at) => {
                    prefixes.push_back(item.key[..=at].to_vec());
                    // The byte after the slash.
                    [&item.key[..at], b"0"].concat().into()
                }
                None => [item.key, b"\0"].concat().into(),
            };
        }
    }
    Ok(None)
}

fn object_of(key: &[u8], value: &[u8]) -> Option<Object> {
    let has_namespace = match server_base::kubernetes::decode(value) {
        Ok(object) if key.ends_with(format!("/{}", object.name()).as_bytes()) => {
            !object.namespace().is_empty()
        }
        Err(DecodeError::Encrypted { .. }) => false,
        _ if value.starts_with(b"k8s\0") => false,
        _ => return None,
    };
    Some(Object { key: key.to_vec(), has_namespace })
}

/// Goes by the usual names, by who has used Kubernetes' keys through this member, and by who may use them.
fn risk_of_client(member: &Member, view: &View, name: &str) -> Result<Option<String>, Error> {
    if name.contains("apiserver") {
        return Ok(Some("all its requests come from that client".to_owned()));
    }
    let mut default_keys = view.range(&KeyRange::prefix(DEFAULT_ROOT), 0).heads_only();
    let key = match default_keys.try_next()? {
        Some(item) => Some(item.key.to_vec()),
        None => find_object(view, b"")?.map(|object| object.key),
    };
    let root = match &key {
        Some(key) => {
            root_of(view, key)?.or_else(|| key.get(..key.iter().skip(1).position(|byte| *byte == b'/')? + 2))
        }
        None => None,
    };
    let root = root.unwrap_or(DEFAULT_ROOT);
    let request = TrafficRequest {
        prefix: root.to_vec().into(),
        depth: 2,
        seconds: 120,
        limit: 1000,
        ..Default::default()
    };
    let rows = member.metrics().statistics.traffic(&request, &Scope::ROOT).rows;
    let (policy, place) = (member.authorizer().policy(), quote(root));
    let may_read = |key: &[u8]| match policy.readable(Principal { name, revision: policy.revision }) {
        Ok(Some(ranges)) => ranges.iter().any(|range| range.contains(key)),
        readable => readable.is_ok(),
    };
    Ok(match &key {
        _ if rows.iter().filter_map(|row| row.top_client.as_ref()).any(|client| client.user == name) => {
            Some(format!("that client uses its keys below {place}"))
        }
        Some(key) if policy.enabled && may_read(key) => {
            Some(format!("that user may use its keys below {place}"))
        }
        Some(_) if !policy.enabled && rows.is_empty() => {
            Some(format!("it has keys below {place}, and this member does not know which client uses them"))
        }
        _ => None,
    })
}

//! The members and the cluster version, as stored and as clients see them.

use std::sync::{Arc, Mutex, PoisonError};

use api::etcdserverpb;
use api::graven::MemberRecord;
use arc_swap::ArcSwap;
use engine::{Contents, Store, SystemBucket};
use prost::Message;
use serde::{Deserialize, Serialize};
use snapshot::{DOWNGRADE_KEY, VERSION_KEY, context_of, member_in};

use crate::config::ClusterOptions;

const CONF_STATE_KEY: &[u8] = b"confState";

/// The membership at one moment.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Membership {
    /// Ascending by id.
    pub members: Vec<MemberRecord>,
    /// As `major.minor.patch`; `None` until it is decided.
    pub cluster_version: Option<String>,
    /// Ids of former members, ascending.
    pub removed: Vec<u64>,
    /// The target of the downgrade under way, as `major.minor.patch`.
    pub downgrade: Option<String>,
}

/// As etcd stores it.
#[derive(Serialize, Deserialize)]
struct Downgrade {
    #[serde(rename = "target-version")]
    target: String,
    enabled: bool,
}

impl Membership {
    /// Reads what the store holds.
    pub(crate) fn load(contents: Contents<'_>) -> Result<Membership, engine::Error> {
        let mut members = Vec::new();
        for (_, record) in contents.system_range(SystemBucket::Members)? {
            // The page was intact, so the record is what we once wrote.
            members.extend(MemberRecord::decode(record).ok());
        }
        members.sort_by_key(|member| member.id);
        let version = contents.system_get(SystemBucket::Cluster, VERSION_KEY)?;
        let cluster_version = version.map(|version| String::from_utf8_lossy(version).into_owned());
        let removed = contents.system_range(SystemBucket::MembersRemoved)?.into_iter();
        let removed =
            removed.filter_map(|(id, _)| id.first_chunk().copied().map(u64::from_be_bytes)).collect();
        let downgrade = contents.system_get(SystemBucket::Cluster, DOWNGRADE_KEY)?;
        let downgrade = downgrade.and_then(|json| serde_json::from_slice::<Downgrade>(json).ok());
        let downgrade = downgrade.and_then(|downgrade| downgrade.enabled.then_some(downgrade.target));
        Ok(Membership { members, cluster_version, removed, downgrade })
    }

    /// One member.
    pub fn member(&self, id: u64) -> Option<&MemberRecord> {
        self.members.iter().find(|member| member.id == id)
    }

    pub(crate) fn voters(&self) -> impl Iterator<Item = &MemberRecord> {
        self.members.iter().filter(|member| !member.is_learner)
    }

    /// All members but this one.
    pub(crate) fn others(&self, id: u64) -> impl Iterator<Item = &MemberRecord> {
        self.members.iter().filter(move |member| member.id != id)
    }

    /// For `MemberList`.
    pub fn listed(&self) -> Vec<etcdserverpb::Member> {
        self.members.iter().map(listed).collect()
    }

    /// Members 1, 2, ..., a letter each: `V` votes, `L` learns; in lower case it has never started.
    #[cfg(test)]
    pub(super) fn from_letters(letters: &str) -> Membership {
        let members = (1..).zip(letters.chars()).map(|(id, letter)| MemberRecord {
            id,
            name: if letter.is_uppercase() { format!("m{id}") } else { String::new() },
            peer_urls: vec![format!("peer-{id}")],
            client_urls: Vec::new(),
            is_learner: letter.eq_ignore_ascii_case(&'l'),
        });
        Membership { members: members.collect(), ..Membership::default() }
    }
}

/// A member as clients see it.
pub(crate) fn listed(member: &MemberRecord) -> etcdserverpb::Member {
    let MemberRecord { id, name, peer_urls, client_urls, is_learner } = member.clone();
    etcdserverpb::Member { id, name, peer_urls, client_urls, is_learner }
}

/// The members as peers list them.
pub(crate) fn members_to_json(members: &[MemberRecord]) -> String {
    let each: Vec<_> = members.iter().map(context_of).collect();
    format!("[{}]\n", String::from_utf8_lossy(&each.join(&b',')))
}

/// Reads such a list.
pub(crate) fn members_from_json(page: &[u8]) -> Option<Vec<MemberRecord>> {
    let each: Vec<serde_json::Map<_, _>> = serde_json::from_slice(page).ok()?;
    each.iter().map(|member| member_in(&serde_json::to_vec(member).ok()?)).collect()
}

type Observer = Box<dyn Fn(&Membership) + Send + Sync>;

/// Where every thread finds the newest membership, and the settings under which it changes.
#[derive(Clone, Default)]
pub struct Members(Arc<Shared>);

#[derive(Default)]
struct Shared {
    newest: ArcSwap<Membership>,
    options: ClusterOptions,
    observers: Mutex<Vec<Observer>>,
}

impl Members {
    /// Nobody, until a store has been read.
    pub fn new(options: ClusterOptions) -> Members {
        Members(Arc::new(Shared { options, ..Shared::default() }))
    }

    /// The newest one.
    pub fn get(&self) -> Arc<Membership> {
        self.0.newest.load_full()
    }

    /// The settings.
    pub fn options(&self) -> &ClusterOptions {
        &self.0.options
    }

    /// Calls `observer` now, and after each change on the thread that applies: it must not wait.
    pub fn on_change(&self, observer: impl Fn(&Membership) + Send + Sync + 'static) {
        let mut observers = self.0.observers.lock().unwrap_or_else(PoisonError::into_inner);
        observer(&self.get());
        observers.push(Box::new(observer));
    }

    pub(crate) fn set(&self, membership: Membership) {
        let observers = self.0.observers.lock().unwrap_or_else(PoisonError::into_inner);
        self.0.newest.store(Arc::new(membership));
        observers.iter().for_each(|observer| observer(&self.get()));
    }
}

/// The raft membership as last stored.
pub(crate) fn conf_state(contents: Contents<'_>) -> Result<Vec<u8>, engine::Error> {
    Ok(contents.system_get(SystemBucket::Cluster, CONF_STATE_KEY)?.unwrap_or_default().to_vec())
}

/// Stores the raft membership, if it is not the one that is there.
pub(crate) fn store_conf_state(store: &mut Store, conf_state: &[u8]) -> Result<(), engine::Error> {
    if store.system_get(SystemBucket::Cluster, CONF_STATE_KEY)? == Some(conf_state) {
        return Ok(());
    }
    store.system_put(SystemBucket::Cluster, CONF_STATE_KEY, conf_state)
}

pub(super) fn store_member(store: &mut Store, member: &MemberRecord) -> Result<(), engine::Error> {
    store.system_put(SystemBucket::Members, &member.id.to_be_bytes(), &member.encode_to_vec())
}

/// Stores what a member says about itself once it has started.
pub(crate) fn store_attributes(
    store: &mut Store,
    id: u64,
    name: String,
    client_urls: Vec<String>,
) -> Result<(), engine::Error> {
    let key = id.to_be_bytes();
    let Some(bytes) = store.system_get(SystemBucket::Members, &key)? else { return Ok(()) };
    let Ok(member) = MemberRecord::decode(bytes) else { return Ok(()) };
    store_member(store, &MemberRecord { name, client_urls, ..member })
}

/// Stores the cluster version.
pub(crate) fn store_version(store: &mut Store, version: &str) -> Result<(), engine::Error> {
    store.system_put(SystemBucket::Cluster, VERSION_KEY, version.as_bytes())
}

/// Stores the target of a downgrade, or that there is none.
pub(crate) fn store_downgrade(store: &mut Store, target: Option<String>) -> Result<(), engine::Error> {
    let downgrade = Downgrade { enabled: target.is_some(), target: target.unwrap_or_default() };
    let json = serde_json::to_vec(&downgrade).expect("text has a JSON form");
    store.system_put(SystemBucket::Cluster, DOWNGRADE_KEY, &json)
}

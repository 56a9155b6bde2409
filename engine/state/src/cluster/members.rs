//! The members and the cluster version: their stored form, and the copy that all threads read.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use api::etcdserverpb;
use api::graven::MemberRecord;
use arc_swap::{ArcSwap, ArcSwapOption};
use base::threads::lock;
use engine::{Contents, Store, SystemBucket};
use entries::witness::is_witness;
use prost::Message;

use super::{ClusterOptions, EtcdRelease, Witness, json};
use crate::snapshot::{CONF_STATE_KEY, DOWNGRADE_KEY, VERSION_KEY, decode_member, encode_member};

/// The members and the version of the cluster.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Membership {
    /// Sorted by id. A witness is not among them.
    pub members: Vec<MemberRecord>,
    /// As `major.minor.patch`; `None` until it is decided.
    pub cluster_version: Option<String>,
    /// The ids of removed members, sorted.
    pub removed: Vec<u64>,
    /// The target of the downgrade in progress, as `major.minor.patch`.
    pub downgrade: Option<String>,
}

impl Membership {
    /// Reads the stored membership.
    pub fn load(contents: Contents<'_>) -> Result<Membership, engine::Error> {
        let mut members = Vec::new();
        for (_, record) in contents.system_range(SystemBucket::Members)? {
            // The page passed its checksum, so the record decodes.
            let Ok(member) = MemberRecord::decode(record) else { continue };
            if !is_witness(member.id) {
                members.push(member);
            }
        }
        members.sort_by_key(|member| member.id);

        let version = contents.system_get(SystemBucket::Cluster, VERSION_KEY)?;
        let cluster_version = version.map(|version| String::from_utf8_lossy(version).into_owned());

        // The keys are big-endian, so the ids come out sorted.
        let mut removed = Vec::new();
        for (key, _) in contents.system_range(SystemBucket::MembersRemoved)? {
            if let Some(id) = key.first_chunk() {
                removed.push(u64::from_be_bytes(*id));
            }
        }

        let downgrade = match contents.system_get(SystemBucket::Cluster, DOWNGRADE_KEY)? {
            Some(stored) if json::field(stored, "enabled") == Some(true) => {
                json::field(stored, "target-version")
            }
            _ => None,
        };
        Ok(Membership { members, cluster_version, removed, downgrade })
    }

    /// The member with this id.
    pub fn member(&self, id: u64) -> Option<&MemberRecord> {
        self.members.iter().find(|member| member.id == id)
    }

    /// The members that are not learners.
    pub fn voters(&self) -> impl Iterator<Item = &MemberRecord> {
        self.members.iter().filter(|member| !member.is_learner)
    }

    /// All members but this one.
    pub fn others(&self, id: u64) -> impl Iterator<Item = &MemberRecord> {
        self.members.iter().filter(move |member| member.id != id)
    }

    /// The members in the form of `MemberList`.
    pub fn listed(&self) -> Vec<etcdserverpb::Member> {
        self.members.iter().map(listed).collect()
    }

    /// Members 1, 2, ..., one letter each: `V` is a voter, `L` a learner. Lower case means never started.
    #[cfg(any(test, feature = "testing"))]
    pub fn from_letters(letters: &str) -> Membership {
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

/// A member in the form of the client API.
pub fn listed(member: &MemberRecord) -> etcdserverpb::Member {
    let MemberRecord { id, name, peer_urls, client_urls, is_learner } = member.clone();
    etcdserverpb::Member { id, name, peer_urls, client_urls, is_learner }
}

/// Encodes the body of the peer endpoint `/members`.
pub fn members_to_json(members: &[MemberRecord]) -> String {
    let each: Vec<_> = members.iter().map(encode_member).collect();
    format!("[{}]\n", String::from_utf8_lossy(&each.join(&b',')))
}

/// Decodes the body of the peer endpoint `/members`.
pub fn members_from_json(page: &[u8]) -> Option<Vec<MemberRecord>> {
    let page = json::parse(page)?;
    let mut members = Vec::new();
    for member in page.value().to_array().ok()? {
        // `decode_member` would read any other value as protobuf.
        if !member.kind().is_object() {
            return None;
        }
        members.push(decode_member(member.as_raw_str().as_bytes())?);
    }
    Some(members)
}

type Observer = Box<dyn Fn(&Membership, Option<&Witness>) + Send + Sync>;

/// A shared handle to the current membership and its options.
#[derive(Clone, Default)]
pub struct Members(Arc<ClusterState>);

#[derive(Default)]
struct ClusterState {
    newest: ArcSwap<Membership>,
    witness: ArcSwapOption<Witness>,
    options: ClusterOptions,
    allows_outdated_etcd: AtomicBool,
    observers: Mutex<Vec<Observer>>,
    /// Each peer's release of etcd in its last response; `None` for Graven.
    etcd_peers: Mutex<BTreeMap<u64, Option<EtcdRelease>>>,
}

impl Members {
    /// Empty until a store is loaded.
    pub fn new(options: ClusterOptions) -> Members {
        Members(Arc::new(ClusterState { options, ..ClusterState::default() }))
    }

    /// The current membership.
    pub fn get(&self) -> Arc<Membership> {
        self.0.newest.load_full()
    }

    /// The current witness.
    pub fn witness(&self) -> Option<Arc<Witness>> {
        self.0.witness.load_full()
    }

    /// Call it before [`Members::set`], which notifies the observers.
    pub(crate) fn set_witness(&self, witness: Option<Witness>) {
        self.0.witness.store(witness.map(Arc::new));
    }

    /// The options for membership changes.
    pub fn options(&self) -> &ClusterOptions {
        &self.0.options
    }

    /// Calls `observer` now, and in the apply stage after each change. It must not block.
    pub fn on_change(&self, observer: impl Fn(&Membership) + Send + Sync + 'static) {
        self.on_change_with_witness(move |membership, _| observer(membership));
    }

    /// Like [`Members::on_change`].
    pub fn on_change_with_witness(
        &self,
        observer: impl Fn(&Membership, Option<&Witness>) + Send + Sync + 'static,
    ) {
        // `set` holds the same lock, so no change falls between the first call and the registration.
        let mut observers = lock(&self.0.observers);
        observer(&self.get(), self.witness().as_deref());
        observers.push(Box::new(observer));
    }

    /// Records what a peer runs; `None` is Graven. Logs an error when an outdated etcd appears.
    pub fn set_release(&self, id: u64, release: Option<EtcdRelease>) {
        let mut peers = lock(&self.0.etcd_peers);
        let is_new = peers.insert(id, release) != Some(release);
        drop(peers);

        let Some(release) = release else { return };
        if is_new && let Some(upgrade) = release.required_upgrade() {
            tracing::error!(
                "remote-member-id" = format!("{id:x}"),
                "remote-member-version" = %release,
                "an outdated etcd member applies some requests that this member rejects; upgrade it to {upgrade} or replace it"
            );
        }
    }

    /// Whether a current member is known to be an etcd of such a release.
    pub fn has_etcd(&self, is_match: impl Fn(EtcdRelease) -> bool) -> bool {
        let peers = lock(&self.0.etcd_peers);
        peers.iter().any(|(id, release)| release.is_some_and(&is_match) && self.get().member(*id).is_some())
    }

    /// Whether a member other than `own_id` is not known to be Graven.
    pub fn may_have_etcd(&self, own_id: u64) -> bool {
        let peers = lock(&self.0.etcd_peers);
        let is_graven = |id| matches!(peers.get(&id), Some(None));
        self.get().others(own_id).any(|member| !is_graven(member.id))
    }

    /// Records `--allow-outdated-etcd`.
    pub fn allow_outdated_etcd(&self) {
        self.0.allows_outdated_etcd.store(true, Ordering::Relaxed);
    }

    /// With `--allow-outdated-etcd` this is true even before the peers have responded.
    pub fn may_have_outdated_etcd(&self) -> bool {
        self.0.allows_outdated_etcd.load(Ordering::Relaxed)
            || self.has_etcd(|release| release.required_upgrade().is_some())
    }

    /// Publishes the membership.
    pub fn set(&self, membership: Membership) {
        let observers = lock(&self.0.observers);
        self.0.newest.store(Arc::new(membership));
        for observer in observers.iter() {
            observer(&self.get(), self.witness().as_deref());
        }
    }
}

/// Raft's stored membership; empty if there is none.
pub fn conf_state(contents: Contents<'_>) -> Result<Vec<u8>, engine::Error> {
    let stored = contents.system_get(SystemBucket::Cluster, CONF_STATE_KEY)?;
    Ok(stored.unwrap_or_default().to_vec())
}

/// Stores raft's membership.
pub fn store_conf_state(store: &mut Store, conf_state: &[u8]) -> Result<(), engine::Error> {
    if store.system_get(SystemBucket::Cluster, CONF_STATE_KEY)? == Some(conf_state) {
        return Ok(());
    }
    store.system_put(SystemBucket::Cluster, CONF_STATE_KEY, conf_state)
}

pub(super) fn store_member(store: &mut Store, member: &MemberRecord) -> Result<(), engine::Error> {
    store.system_put(SystemBucket::Members, &member.id.to_be_bytes(), &member.encode_to_vec())
}

/// Stores the name and client URLs that a member publishes after it starts.
pub(crate) fn store_attributes(
    store: &mut Store,
    id: u64,
    name: String,
    client_urls: Vec<String>,
) -> Result<(), engine::Error> {
    let key = id.to_be_bytes();
    let Some(bytes) = store.system_get(SystemBucket::Members, &key)? else { return Ok(()) };
    let Ok(member) = MemberRecord::decode(bytes) else { return Ok(()) };
    // The name in a witness's record has its instance and its URL, and must stay.
    if is_witness(id) {
        return Ok(());
    }
    store_member(store, &MemberRecord { name, client_urls, ..member })
}

/// Stores the cluster version.
pub(crate) fn store_version(store: &mut Store, version: &str) -> Result<(), engine::Error> {
    store.system_put(SystemBucket::Cluster, VERSION_KEY, version.as_bytes())
}

/// Stores the target of a downgrade; `None` cancels it.
pub(crate) fn store_downgrade(store: &mut Store, target: Option<String>) -> Result<(), engine::Error> {
    let json = nojson::object(|object| {
        object.member("target-version", target.as_deref().unwrap_or_default())?;
        object.member("enabled", target.is_some())
    });
    store.system_put(SystemBucket::Cluster, DOWNGRADE_KEY, json.to_string().as_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_downgrade_is_stored_in_etcds_form() {
        let dir = tempfile::tempdir().unwrap();
        let file = engine::OsFile::open(&dir.path().join("db")).unwrap();
        let mut store = Store::open(Arc::new(file), engine::Options::default()).unwrap();
        for (target, expected) in [
            (Some("3.6.0".to_owned()), r#"{"target-version":"3.6.0","enabled":true}"#),
            (None, r#"{"target-version":"","enabled":false}"#),
        ] {
            store_downgrade(&mut store, target.clone()).unwrap();
            let stored = store.contents().system_get(SystemBucket::Cluster, DOWNGRADE_KEY).unwrap();
            assert_eq!(stored, Some(expected.as_bytes()));
            assert_eq!(Membership::load(store.contents()).unwrap().downgrade, target);
        }
    }

    #[test]
    fn a_list_of_members_is_an_array_of_objects() {
        let members = Membership::from_letters("VVL").members;
        assert_eq!(members_from_json(members_to_json(&members).as_bytes()), Some(members));
        assert_eq!(members_from_json(b" [\n { \"id\": 7 }\n ]").unwrap()[0].id, 7);
        // The bytes `88` are also a protobuf record.
        for invalid in ["", "null", "{}", "[88]", "[{}", "[] []"] {
            assert_eq!(members_from_json(invalid.as_bytes()), None, "{invalid}");
        }
    }

    #[test]
    fn a_cluster_may_have_etcd_until_all_other_members_are_known_to_be_graven() {
        let members = Members::default();
        members.set(Membership::from_letters("VVL"));
        members.set_release(2, None);
        assert!(members.may_have_etcd(1), "the learner has not responded");
        members.set_release(3, None);
        assert!(!members.may_have_etcd(1));
        members.set_release(3, EtcdRelease::parse("3.7.1"));
        assert!(members.may_have_etcd(1));
        members.set(Membership::from_letters("VV"));
        assert!(!members.may_have_etcd(1), "the etcd member was removed");
    }
}

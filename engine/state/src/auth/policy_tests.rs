//! Authorizes random transactions of random users twice: with the policy, and by checking each key separately.

use std::collections::BTreeSet;
use std::sync::Arc;

use api::Rejection;
use api::authpb::{self, Permission};
use api::etcdserverpb::request_op::Request;
use api::etcdserverpb::*;
use bytes::Bytes;
use engine::{OsFile, Store};
use harness::test_size::sized;
use prost::Message;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;

use super::Access;
use super::policy::{AuthPolicy, Principal, User};
use crate::kv::{Failure, Txn};

/// The transactions checked against each random policy.
const TREES_PER_WORLD: usize = 250;
const USERS: [&str; 4] = ["root", "ann", "bob", "nobody"];
const ROLES: [&str; 3] = ["one", "two", "gone"];
const KEYS: [&str; 9] = ["a", "a\0", "ab", "b", "ba", "c", "ca", "d", "e"];
/// Lease 1 has no key.
const ATTACHED: [(i64, &[&str]); 3] = [(1, &[]), (2, &["ab"]), (3, &["a", "c", "d"])];

/// Each key, and one key in the gap after it. A range built from `KEYS` contains either all of a gap or none of it.
fn places() -> BTreeSet<Vec<u8>> {
    KEYS.iter().flat_map(|key| [key.as_bytes().to_vec(), [key.as_bytes(), b"\0\0"].concat()]).collect()
}

fn is_in(place: &[u8], key: &[u8], end: &[u8]) -> bool {
    match end {
        b"" => place == key,
        b"\0" => place >= key,
        end => place >= key && place < end,
    }
}

struct World {
    policy: AuthPolicy,
    places: BTreeSet<Vec<u8>>,
}

impl World {
    fn new(rng: &mut ChaCha8Rng) -> World {
        let mut policy = AuthPolicy { enabled: true, revision: 7, ..AuthPolicy::default() };
        for name in &ROLES[..2] {
            let key_permission = (0..rng.random_range(0..4)).map(|_| {
                let (key, range_end) = range(rng);
                Permission { perm_type: rng.random_range(0..3), key, range_end }
            });
            let role = authpb::Role { name: (*name).into(), key_permission: key_permission.collect() };
            policy.roles.insert((*name).into(), Arc::new(role));
        }
        for name in &USERS[..3] {
            let mut roles: Vec<String> =
                ROLES.iter().filter(|_| rng.random()).map(|role| role.to_string()).collect();
            if *name == "root" {
                roles.push("root".into());
            }
            let record = authpb::User { name: (*name).into(), roles, ..authpb::User::default() };
            policy.users.insert((*name).into(), Arc::new(User::new(record)));
        }
        World { policy, places: places() }
    }

    /// Whether every key of the range is covered by a permission of this kind.
    fn may(&self, user: &str, kind: i32, key: &[u8], end: &[u8]) -> bool {
        let Some(user) = self.policy.users.get(user) else { return false };
        if user.record.roles.iter().any(|role| role == "root") {
            return true;
        }
        let held: Vec<&Permission> = (user.record.roles.iter())
            .filter_map(|role| self.policy.roles.get(role.as_str()))
            .flat_map(|role| &role.key_permission)
            .filter(|held| held.perm_type == kind || held.perm_type == 2)
            .collect();
        let is_held = |place: &&Vec<u8>| held.iter().any(|held| is_in(place, &held.key, &held.range_end));
        let is_endless = held.iter().any(|held| held.range_end[..] == b"\0"[..]);
        self.places.iter().filter(|place| is_in(place, key, end)).all(|place| is_held(&place))
            && (end != b"\0" || is_endless)
    }

    /// Recurses into nested transactions.
    fn txn(&self, user: &str, txn: &TxnRequest) -> bool {
        let compares = txn.compare.iter().all(|compare| self.may(user, 0, &compare.key, &compare.range_end));
        compares
            && txn.success.iter().chain(&txn.failure).all(|op| match op.request.as_ref().expect("one") {
                Request::RequestRange(range) => self.may(user, 0, &range.key, &range.range_end),
                Request::RequestPut(put) => {
                    let attached = ATTACHED.iter().filter(|(id, _)| *id == put.lease);
                    self.may(user, 1, &put.key, b"")
                        && (!put.prev_kv || self.may(user, 0, &put.key, b""))
                        && attached
                            .flat_map(|(_, keys)| *keys)
                            .all(|key| self.may(user, 1, key.as_bytes(), b""))
                }
                Request::RequestDeleteRange(delete) => {
                    self.may(user, 1, &delete.key, &delete.range_end)
                        && (!delete.prev_kv || self.may(user, 0, &delete.key, &delete.range_end))
                }
                Request::RequestTxn(txn) => self.txn(user, txn),
            })
    }
}

/// A single key, a bounded range, or an unbounded range.
fn range(rng: &mut ChaCha8Rng) -> (Bytes, Bytes) {
    let at = rng.random_range(0..KEYS.len());
    let end = match rng.random_range(0..5) {
        0 | 1 => "",
        2 => "\0",
        _ => KEYS.get(at + 1..).and_then(|rest| rest.choose(rng)).unwrap_or(&""),
    };
    (KEYS[at].into(), (*end).into())
}

fn tree(rng: &mut ChaCha8Rng, depth: usize) -> TxnRequest {
    let mut txn = TxnRequest::default();
    if rng.random_range(0..4) == 0 {
        let (key, range_end) = range(rng);
        txn.compare.push(Compare { key, range_end, ..Compare::default() });
    }
    for _ in 0..rng.random_range(0..3) {
        let (key, range_end) = range(rng);
        let prev_kv = rng.random_range(0..4) == 0;
        let request = match rng.random_range(0..if depth > 0 { 5 } else { 3 }) {
            0 => Request::RequestRange(RangeRequest { key, range_end, ..RangeRequest::default() }),
            1 => {
                let lease = rng.random_range(0..8);
                Request::RequestPut(PutRequest { key, lease, prev_kv, ..PutRequest::default() })
            }
            2 => Request::RequestDeleteRange(DeleteRangeRequest { key, range_end, prev_kv }),
            _ => Request::RequestTxn(tree(rng, depth - 1)),
        };
        let branch = if rng.random() { &mut txn.success } else { &mut txn.failure };
        branch.push(RequestOp { request: Some(request) });
    }
    txn
}

fn is_empty(txn: &TxnRequest) -> bool {
    txn.compare.is_empty()
        && txn.success.iter().chain(&txn.failure).all(|op| match &op.request {
            Some(Request::RequestTxn(txn)) => is_empty(txn),
            _ => false,
        })
}

#[test]
fn s05_authorization_matches_a_key_by_key_check() {
    let seed = harness::test_size::seed(20);
    println!("seed {seed}");
    let mut rng = ChaCha8Rng::seed_from_u64(seed);
    let dir = tempfile::tempdir().unwrap();
    let file = Arc::new(OsFile::open(&dir.path().join("db")).unwrap());
    let mut store = Store::open(file, engine::Options::default()).unwrap();
    for (lease, keys) in ATTACHED {
        for key in keys {
            let mut write = store.begin();
            write.put(key.as_bytes(), b"", lease).unwrap();
            write.finish().unwrap();
        }
    }
    let trees = sized(4000, 50_000);
    let mut allowed = 0;
    for _ in 0..trees / TREES_PER_WORLD {
        let world = World::new(&mut rng);
        for _ in 0..TREES_PER_WORLD {
            let request = tree(&mut rng, 4);
            let txn = Txn::decode_request(request.encode_to_vec().into()).expect("a transaction");
            let name = USERS.choose(&mut rng).unwrap();
            let revision = *[0, 6, 7, 7, 7, 7, 7, 8].choose(&mut rng).unwrap();
            let expected: Result<(), Rejection> = match revision {
                _ if is_empty(&request) => Ok(()),
                0 => Err(Rejection::UserEmpty),
                6 => Err(Rejection::AuthOldRevision),
                _ if world.txn(name, &request) && *name != "nobody" => Ok(()),
                _ => Err(Rejection::PermissionDenied),
            };
            let decided =
                world.policy.authorize(Principal { name, revision }, Access::Txn(&txn), &|| store.contents());
            let decided = decided.map_err(|failure| match failure {
                Failure::Rejected(status) => status,
                Failure::Storage(error) => panic!("{error}"),
            });
            assert_eq!(decided, expected, "{name} {:?} {request:?}", world.policy);
            allowed += usize::from(decided.is_ok());
        }
    }
    assert!((trees / 10..trees * 9 / 10).contains(&allowed), "{allowed} of {trees} were allowed");
}

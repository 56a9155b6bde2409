//! Checks what the members' own tasks propose. The oracle first sees these requests when they are applied.

use api::etcdserverpb::{AlarmRequest, CompactionRequest, LeaseCheckpointRequest, LeaseRevokeRequest};
use api::membershippb::{ClusterMemberAttrSetRequest, ClusterVersionSetRequest};
use bytes::Bytes;
use prost::Message as _;
use replication::Position;
use state::cluster::Version;
use state::kv::{Operation, Proposal};

use super::clients::LONG_TTL;
use super::oracle::Oracle;
use super::request::Request;
use super::world::World;

/// The seconds that a new leader adds to a lease's checkpoint: an election timeout.
const LEASE_EXTENSION: i64 = 1;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum TaskRequest {
    /// It has no user if authentication was disabled when it was proposed.
    Expire {
        lease: i64,
        has_user: bool,
    },
    /// (lease, remaining TTL); 0 clears a checkpoint.
    Checkpoint(Vec<(i64, i64)>),
    Compact(i64),
    Version(Version),
    /// Enables or cancels a downgrade.
    Downgrade,
    Publish(u64),
    /// Declares this member corrupt.
    Alarm(u64),
}

/// The member that made the proposal with this id. `None` for a request of the random clients.
pub(super) fn proposer_of(id: u64) -> Option<u64> {
    Some(id >> 48).filter(|member| *member > 0)
}

impl TaskRequest {
    pub(super) fn decode(entry: &Bytes) -> TaskRequest {
        let Proposal { operation, body } = Proposal::decode(entry.clone()).unwrap();
        match operation {
            Operation::LeaseRevoke => TaskRequest::Expire {
                lease: LeaseRevokeRequest::decode(body).unwrap().id,
                has_user: !Proposal::header(entry).unwrap().username.is_empty(),
            },
            Operation::LeaseCheckpoint => {
                let checkpoints = LeaseCheckpointRequest::decode(body).unwrap().checkpoints;
                TaskRequest::Checkpoint(checkpoints.iter().map(|one| (one.id, one.remaining_ttl)).collect())
            }
            Operation::Compaction => TaskRequest::Compact(CompactionRequest::decode(body).unwrap().revision),
            Operation::ClusterVersionSet => TaskRequest::Version(
                Version::parse(&ClusterVersionSetRequest::decode(body).unwrap().ver).unwrap(),
            ),
            Operation::DowngradeInfoSet => TaskRequest::Downgrade,
            Operation::ClusterMemberAttrSet => {
                TaskRequest::Publish(ClusterMemberAttrSetRequest::decode(body).unwrap().member_id)
            }
            Operation::Alarm => TaskRequest::Alarm(AlarmRequest::decode(body).unwrap().member_id),
            _ => panic!("a task proposes {operation:?}"),
        }
    }
}

impl Oracle {
    pub(super) fn choose_task(&mut self, at: Position, id: u64, request: &TaskRequest) {
        assert_eq!(self.tasks.insert(id, request.clone()), None, "a task's request is applied twice");
        if matches!(request, TaskRequest::Expire { .. } | TaskRequest::Checkpoint(_)) {
            assert_eq!(
                proposer_of(id).as_ref(),
                self.leaders.get(&at.term),
                "{request:?} of a former leader"
            );
        }
        match *request {
            TaskRequest::Expire { lease, has_user } if has_user || !self.model.protects(lease) => {
                self.expire(lease)
            }
            TaskRequest::Checkpoint(ref checkpoints) => {
                for &(lease, seconds) in checkpoints {
                    self.leases.entry(lease).or_default().seconds_left = (seconds > 0).then_some(seconds);
                }
            }
            TaskRequest::Compact(revision) => {
                let age = self.now - self.time_of(revision);
                assert!(
                    self.retention.is_some_and(|kept| age >= kept),
                    "revision {revision} is compacted after {age} ms"
                );
                self.model.apply(Request::Compact(revision));
            }
            TaskRequest::Publish(member) => assert_eq!(Some(member), proposer_of(id)),
            // 0 is the whole cluster, if too few hashes are comparable for a majority.
            TaskRequest::Alarm(member) => {
                assert!(
                    self.diverged.is_some_and(|id| [id, 0].contains(&member)),
                    "member {member} is called corrupt"
                )
            }
            TaskRequest::Expire { .. } | TaskRequest::Version(_) | TaskRequest::Downgrade => {}
        }
    }

    pub(super) fn has_corrupt_alarm(&self) -> bool {
        self.tasks.values().any(|request| matches!(request, TaskRequest::Alarm(_)))
    }

    fn expire(&mut self, id: i64) {
        if self.model.apply(Request::Revoke(id)) {
            let lease = self.leases.entry(id).or_default();
            assert!(self.now >= lease.promised_until, "lease {id} expires before {}", lease.promised_until);
            lease.ended = Some((self.now, true));
        }
    }
}

impl World {
    /// Counts a request that is about to become the next entry.
    pub(super) fn observe_task(&mut self, request: &TaskRequest) {
        if let TaskRequest::Version(version) = *request {
            let lowest = self.lowest_version();
            assert!(version <= lowest, "the cluster gets version {version}, and a member has {lowest}");
        }
        self.count(match request {
            TaskRequest::Expire { .. } => "task: lease expiry",
            TaskRequest::Checkpoint(all) if all.iter().any(|(_, left)| *left == 0) => {
                "task: lease checkpoint cleared"
            }
            TaskRequest::Checkpoint(_) => "task: lease checkpoint",
            TaskRequest::Compact(_) => "task: auto-compaction",
            TaskRequest::Version(_) => "task: cluster version",
            TaskRequest::Downgrade => "task: downgrade",
            TaskRequest::Publish(_) => "task: publish",
            TaskRequest::Alarm(_) => "task: corruption alarm",
        });
    }

    /// Of the hosts that are members. A member whose host is gone limits nothing, because no task can learn its version.
    fn lowest_version(&self) -> Version {
        let members = self.oracle.membership.members();
        let versions = self.hosts.values().filter(|host| members.contains(&host.id)).map(|host| host.version);
        Version::parse(versions.min().unwrap_or(crate::version::ETCD_VERSION)).unwrap()
    }

    /// A lease that is never renewed has no more time left than its last checkpoint allows.
    pub(super) fn check_remaining_ttls(&self, member: u64) {
        let Some(process) = &self.hosts[&member].process else { return };
        if process.shared.lessor.term() != Some(self.oracle.last().term) {
            return;
        }
        for (id, _) in self.oracle.model.leases.iter().filter(|(_, ttl)| **ttl == LONG_TTL) {
            if let Some(before) = self.oracle.leases[id].seconds_left
                && let Some(left) = process.shared.lessor.remaining(*id)
            {
                assert!(
                    left.seconds <= before + LEASE_EXTENSION,
                    "lease {id} had {before} s left, and has {left:?}"
                );
            }
        }
    }

    /// Every member has published its name, the cluster has its members' version, and no revocation is in flight.
    pub(super) fn have_tasks_finished(&self) -> bool {
        self.hosts.values().filter_map(|host| host.process.as_ref()).all(|process| {
            let membership = process.member.members().get();
            membership.members.iter().all(|member| !member.name.is_empty())
                && membership.version() == Some(self.lowest_version())
                && process.shared.lessor.revocations_in_flight() == 0
        })
    }
}

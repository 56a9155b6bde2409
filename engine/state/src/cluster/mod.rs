//! The cluster's membership and version, the rules for changing them, and the rules for detecting corrupt members. This
//! module sends no requests. The module `snapshot` computes member and cluster ids.

mod changes;
mod corruption;
mod etcd_releases;
pub mod json;
mod learner_limits;
mod members;
mod options;
mod quorum;
mod versions;
mod witness;

pub use changes::{Effect, promotion_context, store_change, validate};
pub use corruption::{Comparison, MemberHash, compare_compaction, first_offender};
pub use etcd_releases::{EtcdRelease, GRAVEN_HEADER};
pub use learner_limits::{LearnerLimits, learner_context};
pub use members::{
    Members, Membership, conf_state, listed, members_from_json, members_to_json, store_conf_state,
};
pub(crate) use members::{store_attributes, store_downgrade, store_version};
pub use options::{ClusterOptions, ETCD_VERSION};
pub use quorum::{Connections, is_caught_up};
pub use versions::Version;
pub use witness::{Witness, check_room, validate_with_witness};

pub use crate::snapshot::{cluster_id, encode_member, member_id};

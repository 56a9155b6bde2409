//! The cluster's membership and version, the rules for changing them, and the rules for detecting corrupt members. This
//! module sends no requests. The module `snapshot` computes member and cluster ids.

mod changes;
mod corruption;
pub mod json;
mod members;
mod options;
mod versions;
mod witness;

pub use changes::{
    Connections, Effect, LearnerLimits, is_caught_up, learner_context, promotion_context, store_change,
    validate,
};
pub use corruption::{Comparison, MemberHash, compare_compaction, first_offender};
pub use members::{
    Members, Membership, conf_state, listed, members_from_json, members_to_json, store_conf_state,
};
pub(crate) use members::{store_attributes, store_downgrade, store_version};
pub use options::{ClusterOptions, ETCD_VERSION};
pub use versions::{EtcdRelease, GRAVEN_HEADER, Version};
pub use witness::{Witness, check_room, validate_with_witness};

pub use crate::snapshot::{cluster_id, encode_member, member_id};

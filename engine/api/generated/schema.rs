/// Every method of etcd.
pub static CALLS: &[Call] = &[
Call { path: "/etcdserverpb.Auth/AuthEnable", request: &ETCDSERVERPB__AUTHENABLEREQUEST, response: &ETCDSERVERPB__AUTHENABLERESPONSE },
Call { path: "/etcdserverpb.Auth/AuthDisable", request: &ETCDSERVERPB__AUTHDISABLEREQUEST, response: &ETCDSERVERPB__AUTHDISABLERESPONSE },
Call { path: "/etcdserverpb.Auth/AuthStatus", request: &ETCDSERVERPB__AUTHSTATUSREQUEST, response: &ETCDSERVERPB__AUTHSTATUSRESPONSE },
Call { path: "/etcdserverpb.Auth/Authenticate", request: &ETCDSERVERPB__AUTHENTICATEREQUEST, response: &ETCDSERVERPB__AUTHENTICATERESPONSE },
Call { path: "/etcdserverpb.Auth/UserAdd", request: &ETCDSERVERPB__AUTHUSERADDREQUEST, response: &ETCDSERVERPB__AUTHUSERADDRESPONSE },
Call { path: "/etcdserverpb.Auth/UserGet", request: &ETCDSERVERPB__AUTHUSERGETREQUEST, response: &ETCDSERVERPB__AUTHUSERGETRESPONSE },
Call { path: "/etcdserverpb.Auth/UserList", request: &ETCDSERVERPB__AUTHUSERLISTREQUEST, response: &ETCDSERVERPB__AUTHUSERLISTRESPONSE },
Call { path: "/etcdserverpb.Auth/UserDelete", request: &ETCDSERVERPB__AUTHUSERDELETEREQUEST, response: &ETCDSERVERPB__AUTHUSERDELETERESPONSE },
Call { path: "/etcdserverpb.Auth/UserChangePassword", request: &ETCDSERVERPB__AUTHUSERCHANGEPASSWORDREQUEST, response: &ETCDSERVERPB__AUTHUSERCHANGEPASSWORDRESPONSE },
Call { path: "/etcdserverpb.Auth/UserGrantRole", request: &ETCDSERVERPB__AUTHUSERGRANTROLEREQUEST, response: &ETCDSERVERPB__AUTHUSERGRANTROLERESPONSE },
Call { path: "/etcdserverpb.Auth/UserRevokeRole", request: &ETCDSERVERPB__AUTHUSERREVOKEROLEREQUEST, response: &ETCDSERVERPB__AUTHUSERREVOKEROLERESPONSE },
Call { path: "/etcdserverpb.Auth/RoleAdd", request: &ETCDSERVERPB__AUTHROLEADDREQUEST, response: &ETCDSERVERPB__AUTHROLEADDRESPONSE },
Call { path: "/etcdserverpb.Auth/RoleGet", request: &ETCDSERVERPB__AUTHROLEGETREQUEST, response: &ETCDSERVERPB__AUTHROLEGETRESPONSE },
Call { path: "/etcdserverpb.Auth/RoleList", request: &ETCDSERVERPB__AUTHROLELISTREQUEST, response: &ETCDSERVERPB__AUTHROLELISTRESPONSE },
Call { path: "/etcdserverpb.Auth/RoleDelete", request: &ETCDSERVERPB__AUTHROLEDELETEREQUEST, response: &ETCDSERVERPB__AUTHROLEDELETERESPONSE },
Call { path: "/etcdserverpb.Auth/RoleGrantPermission", request: &ETCDSERVERPB__AUTHROLEGRANTPERMISSIONREQUEST, response: &ETCDSERVERPB__AUTHROLEGRANTPERMISSIONRESPONSE },
Call { path: "/etcdserverpb.Auth/RoleRevokePermission", request: &ETCDSERVERPB__AUTHROLEREVOKEPERMISSIONREQUEST, response: &ETCDSERVERPB__AUTHROLEREVOKEPERMISSIONRESPONSE },
Call { path: "/etcdserverpb.Cluster/MemberAdd", request: &ETCDSERVERPB__MEMBERADDREQUEST, response: &ETCDSERVERPB__MEMBERADDRESPONSE },
Call { path: "/etcdserverpb.Cluster/MemberRemove", request: &ETCDSERVERPB__MEMBERREMOVEREQUEST, response: &ETCDSERVERPB__MEMBERREMOVERESPONSE },
Call { path: "/etcdserverpb.Cluster/MemberUpdate", request: &ETCDSERVERPB__MEMBERUPDATEREQUEST, response: &ETCDSERVERPB__MEMBERUPDATERESPONSE },
Call { path: "/etcdserverpb.Cluster/MemberList", request: &ETCDSERVERPB__MEMBERLISTREQUEST, response: &ETCDSERVERPB__MEMBERLISTRESPONSE },
Call { path: "/etcdserverpb.Cluster/MemberPromote", request: &ETCDSERVERPB__MEMBERPROMOTEREQUEST, response: &ETCDSERVERPB__MEMBERPROMOTERESPONSE },
Call { path: "/etcdserverpb.KV/Range", request: &ETCDSERVERPB__RANGEREQUEST, response: &ETCDSERVERPB__RANGERESPONSE },
Call { path: "/etcdserverpb.KV/RangeStream", request: &ETCDSERVERPB__RANGEREQUEST, response: &ETCDSERVERPB__RANGESTREAMRESPONSE },
Call { path: "/etcdserverpb.KV/Put", request: &ETCDSERVERPB__PUTREQUEST, response: &ETCDSERVERPB__PUTRESPONSE },
Call { path: "/etcdserverpb.KV/DeleteRange", request: &ETCDSERVERPB__DELETERANGEREQUEST, response: &ETCDSERVERPB__DELETERANGERESPONSE },
Call { path: "/etcdserverpb.KV/Txn", request: &ETCDSERVERPB__TXNREQUEST, response: &ETCDSERVERPB__TXNRESPONSE },
Call { path: "/etcdserverpb.KV/Compact", request: &ETCDSERVERPB__COMPACTIONREQUEST, response: &ETCDSERVERPB__COMPACTIONRESPONSE },
Call { path: "/etcdserverpb.Lease/LeaseGrant", request: &ETCDSERVERPB__LEASEGRANTREQUEST, response: &ETCDSERVERPB__LEASEGRANTRESPONSE },
Call { path: "/etcdserverpb.Lease/LeaseRevoke", request: &ETCDSERVERPB__LEASEREVOKEREQUEST, response: &ETCDSERVERPB__LEASEREVOKERESPONSE },
Call { path: "/etcdserverpb.Lease/LeaseKeepAlive", request: &ETCDSERVERPB__LEASEKEEPALIVEREQUEST, response: &ETCDSERVERPB__LEASEKEEPALIVERESPONSE },
Call { path: "/etcdserverpb.Lease/LeaseTimeToLive", request: &ETCDSERVERPB__LEASETIMETOLIVEREQUEST, response: &ETCDSERVERPB__LEASETIMETOLIVERESPONSE },
Call { path: "/etcdserverpb.Lease/LeaseLeases", request: &ETCDSERVERPB__LEASELEASESREQUEST, response: &ETCDSERVERPB__LEASELEASESRESPONSE },
Call { path: "/etcdserverpb.Maintenance/Alarm", request: &ETCDSERVERPB__ALARMREQUEST, response: &ETCDSERVERPB__ALARMRESPONSE },
Call { path: "/etcdserverpb.Maintenance/Status", request: &ETCDSERVERPB__STATUSREQUEST, response: &ETCDSERVERPB__STATUSRESPONSE },
Call { path: "/etcdserverpb.Maintenance/Defragment", request: &ETCDSERVERPB__DEFRAGMENTREQUEST, response: &ETCDSERVERPB__DEFRAGMENTRESPONSE },
Call { path: "/etcdserverpb.Maintenance/Hash", request: &ETCDSERVERPB__HASHREQUEST, response: &ETCDSERVERPB__HASHRESPONSE },
Call { path: "/etcdserverpb.Maintenance/HashKV", request: &ETCDSERVERPB__HASHKVREQUEST, response: &ETCDSERVERPB__HASHKVRESPONSE },
Call { path: "/etcdserverpb.Maintenance/Snapshot", request: &ETCDSERVERPB__SNAPSHOTREQUEST, response: &ETCDSERVERPB__SNAPSHOTRESPONSE },
Call { path: "/etcdserverpb.Maintenance/MoveLeader", request: &ETCDSERVERPB__MOVELEADERREQUEST, response: &ETCDSERVERPB__MOVELEADERRESPONSE },
Call { path: "/etcdserverpb.Maintenance/Downgrade", request: &ETCDSERVERPB__DOWNGRADEREQUEST, response: &ETCDSERVERPB__DOWNGRADERESPONSE },
Call { path: "/v3electionpb.Election/Campaign", request: &V3ELECTIONPB__CAMPAIGNREQUEST, response: &V3ELECTIONPB__CAMPAIGNRESPONSE },
Call { path: "/v3electionpb.Election/Proclaim", request: &V3ELECTIONPB__PROCLAIMREQUEST, response: &V3ELECTIONPB__PROCLAIMRESPONSE },
Call { path: "/v3electionpb.Election/Leader", request: &V3ELECTIONPB__LEADERREQUEST, response: &V3ELECTIONPB__LEADERRESPONSE },
Call { path: "/v3electionpb.Election/Observe", request: &V3ELECTIONPB__LEADERREQUEST, response: &V3ELECTIONPB__LEADERRESPONSE },
Call { path: "/v3electionpb.Election/Resign", request: &V3ELECTIONPB__RESIGNREQUEST, response: &V3ELECTIONPB__RESIGNRESPONSE },
Call { path: "/v3lockpb.Lock/Lock", request: &V3LOCKPB__LOCKREQUEST, response: &V3LOCKPB__LOCKRESPONSE },
Call { path: "/v3lockpb.Lock/Unlock", request: &V3LOCKPB__UNLOCKREQUEST, response: &V3LOCKPB__UNLOCKRESPONSE },
Call { path: "/etcdserverpb.Watch/Watch", request: &ETCDSERVERPB__WATCHREQUEST, response: &ETCDSERVERPB__WATCHRESPONSE },
];
static ETCDSERVERPB__WATCHRESPONSE: Message = Message { name: "etcdserverpb.WatchResponse", fields: &[
Field { number: 1, name: "header", json_name: "header", kind: Kind::Message(&ETCDSERVERPB__RESPONSEHEADER), repeated: false, oneof: None },
Field { number: 2, name: "watch_id", json_name: "watchId", kind: Kind::Int64, repeated: false, oneof: None },
Field { number: 3, name: "created", json_name: "created", kind: Kind::Bool, repeated: false, oneof: None },
Field { number: 4, name: "canceled", json_name: "canceled", kind: Kind::Bool, repeated: false, oneof: None },
Field { number: 5, name: "compact_revision", json_name: "compactRevision", kind: Kind::Int64, repeated: false, oneof: None },
Field { number: 6, name: "cancel_reason", json_name: "cancelReason", kind: Kind::String, repeated: false, oneof: None },
Field { number: 7, name: "fragment", json_name: "fragment", kind: Kind::Bool, repeated: false, oneof: None },
Field { number: 11, name: "events", json_name: "events", kind: Kind::Message(&MVCCPB__EVENT), repeated: true, oneof: None },
] };
static MVCCPB__EVENT: Message = Message { name: "mvccpb.Event", fields: &[
Field { number: 1, name: "type", json_name: "type", kind: Kind::Enum(&MVCCPB__EVENT__EVENTTYPE), repeated: false, oneof: None },
Field { number: 2, name: "kv", json_name: "kv", kind: Kind::Message(&MVCCPB__KEYVALUE), repeated: false, oneof: None },
Field { number: 3, name: "prev_kv", json_name: "prevKv", kind: Kind::Message(&MVCCPB__KEYVALUE), repeated: false, oneof: None },
] };
static MVCCPB__KEYVALUE: Message = Message { name: "mvccpb.KeyValue", fields: &[
Field { number: 1, name: "key", json_name: "key", kind: Kind::Bytes, repeated: false, oneof: None },
Field { number: 2, name: "create_revision", json_name: "createRevision", kind: Kind::Int64, repeated: false, oneof: None },
Field { number: 3, name: "mod_revision", json_name: "modRevision", kind: Kind::Int64, repeated: false, oneof: None },
Field { number: 4, name: "version", json_name: "version", kind: Kind::Int64, repeated: false, oneof: None },
Field { number: 5, name: "value", json_name: "value", kind: Kind::Bytes, repeated: false, oneof: None },
Field { number: 6, name: "lease", json_name: "lease", kind: Kind::Int64, repeated: false, oneof: None },
] };
static MVCCPB__EVENT__EVENTTYPE: Enum = Enum(&[("PUT", 0), ("DELETE", 1)]);
static ETCDSERVERPB__RESPONSEHEADER: Message = Message { name: "etcdserverpb.ResponseHeader", fields: &[
Field { number: 1, name: "cluster_id", json_name: "clusterId", kind: Kind::Uint64, repeated: false, oneof: None },
Field { number: 2, name: "member_id", json_name: "memberId", kind: Kind::Uint64, repeated: false, oneof: None },
Field { number: 3, name: "revision", json_name: "revision", kind: Kind::Int64, repeated: false, oneof: None },
Field { number: 4, name: "raft_term", json_name: "raftTerm", kind: Kind::Uint64, repeated: false, oneof: None },
] };
static ETCDSERVERPB__WATCHREQUEST: Message = Message { name: "etcdserverpb.WatchRequest", fields: &[
Field { number: 1, name: "create_request", json_name: "createRequest", kind: Kind::Message(&ETCDSERVERPB__WATCHCREATEREQUEST), repeated: false, oneof: Some("etcdserverpb.WatchRequest.request_union") },
Field { number: 2, name: "cancel_request", json_name: "cancelRequest", kind: Kind::Message(&ETCDSERVERPB__WATCHCANCELREQUEST), repeated: false, oneof: Some("etcdserverpb.WatchRequest.request_union") },
Field { number: 3, name: "progress_request", json_name: "progressRequest", kind: Kind::Message(&ETCDSERVERPB__WATCHPROGRESSREQUEST), repeated: false, oneof: Some("etcdserverpb.WatchRequest.request_union") },
] };
static ETCDSERVERPB__WATCHPROGRESSREQUEST: Message = Message { name: "etcdserverpb.WatchProgressRequest", fields: &[
] };
static ETCDSERVERPB__WATCHCANCELREQUEST: Message = Message { name: "etcdserverpb.WatchCancelRequest", fields: &[
Field { number: 1, name: "watch_id", json_name: "watchId", kind: Kind::Int64, repeated: false, oneof: None },
] };
static ETCDSERVERPB__WATCHCREATEREQUEST: Message = Message { name: "etcdserverpb.WatchCreateRequest", fields: &[
Field { number: 1, name: "key", json_name: "key", kind: Kind::Bytes, repeated: false, oneof: None },
Field { number: 2, name: "range_end", json_name: "rangeEnd", kind: Kind::Bytes, repeated: false, oneof: None },
Field { number: 3, name: "start_revision", json_name: "startRevision", kind: Kind::Int64, repeated: false, oneof: None },
Field { number: 4, name: "progress_notify", json_name: "progressNotify", kind: Kind::Bool, repeated: false, oneof: None },
Field { number: 5, name: "filters", json_name: "filters", kind: Kind::Enum(&ETCDSERVERPB__WATCHCREATEREQUEST__FILTERTYPE), repeated: true, oneof: None },
Field { number: 6, name: "prev_kv", json_name: "prevKv", kind: Kind::Bool, repeated: false, oneof: None },
Field { number: 7, name: "watch_id", json_name: "watchId", kind: Kind::Int64, repeated: false, oneof: None },
Field { number: 8, name: "fragment", json_name: "fragment", kind: Kind::Bool, repeated: false, oneof: None },
] };
static ETCDSERVERPB__WATCHCREATEREQUEST__FILTERTYPE: Enum = Enum(&[("NOPUT", 0), ("NODELETE", 1)]);
static V3LOCKPB__UNLOCKRESPONSE: Message = Message { name: "v3lockpb.UnlockResponse", fields: &[
Field { number: 1, name: "header", json_name: "header", kind: Kind::Message(&ETCDSERVERPB__RESPONSEHEADER), repeated: false, oneof: None },
] };
static V3LOCKPB__UNLOCKREQUEST: Message = Message { name: "v3lockpb.UnlockRequest", fields: &[
Field { number: 1, name: "key", json_name: "key", kind: Kind::Bytes, repeated: false, oneof: None },
] };
static V3LOCKPB__LOCKRESPONSE: Message = Message { name: "v3lockpb.LockResponse", fields: &[
Field { number: 1, name: "header", json_name: "header", kind: Kind::Message(&ETCDSERVERPB__RESPONSEHEADER), repeated: false, oneof: None },
Field { number: 2, name: "key", json_name: "key", kind: Kind::Bytes, repeated: false, oneof: None },
] };
static V3LOCKPB__LOCKREQUEST: Message = Message { name: "v3lockpb.LockRequest", fields: &[
Field { number: 1, name: "name", json_name: "name", kind: Kind::Bytes, repeated: false, oneof: None },
Field { number: 2, name: "lease", json_name: "lease", kind: Kind::Int64, repeated: false, oneof: None },
] };
static V3ELECTIONPB__RESIGNRESPONSE: Message = Message { name: "v3electionpb.ResignResponse", fields: &[
Field { number: 1, name: "header", json_name: "header", kind: Kind::Message(&ETCDSERVERPB__RESPONSEHEADER), repeated: false, oneof: None },
] };
static V3ELECTIONPB__RESIGNREQUEST: Message = Message { name: "v3electionpb.ResignRequest", fields: &[
Field { number: 1, name: "leader", json_name: "leader", kind: Kind::Message(&V3ELECTIONPB__LEADERKEY), repeated: false, oneof: None },
] };
static V3ELECTIONPB__LEADERKEY: Message = Message { name: "v3electionpb.LeaderKey", fields: &[
Field { number: 1, name: "name", json_name: "name", kind: Kind::Bytes, repeated: false, oneof: None },
Field { number: 2, name: "key", json_name: "key", kind: Kind::Bytes, repeated: false, oneof: None },
Field { number: 3, name: "rev", json_name: "rev", kind: Kind::Int64, repeated: false, oneof: None },
Field { number: 4, name: "lease", json_name: "lease", kind: Kind::Int64, repeated: false, oneof: None },
] };
static V3ELECTIONPB__LEADERRESPONSE: Message = Message { name: "v3electionpb.LeaderResponse", fields: &[
Field { number: 1, name: "header", json_name: "header", kind: Kind::Message(&ETCDSERVERPB__RESPONSEHEADER), repeated: false, oneof: None },
Field { number: 2, name: "kv", json_name: "kv", kind: Kind::Message(&MVCCPB__KEYVALUE), repeated: false, oneof: None },
] };
static V3ELECTIONPB__LEADERREQUEST: Message = Message { name: "v3electionpb.LeaderRequest", fields: &[
Field { number: 1, name: "name", json_name: "name", kind: Kind::Bytes, repeated: false, oneof: None },
] };
static V3ELECTIONPB__PROCLAIMRESPONSE: Message = Message { name: "v3electionpb.ProclaimResponse", fields: &[
Field { number: 1, name: "header", json_name: "header", kind: Kind::Message(&ETCDSERVERPB__RESPONSEHEADER), repeated: false, oneof: None },
] };
static V3ELECTIONPB__PROCLAIMREQUEST: Message = Message { name: "v3electionpb.ProclaimRequest", fields: &[
Field { number: 1, name: "leader", json_name: "leader", kind: Kind::Message(&V3ELECTIONPB__LEADERKEY), repeated: false, oneof: None },
Field { number: 2, name: "value", json_name: "value", kind: Kind::Bytes, repeated: false, oneof: None },
] };
static V3ELECTIONPB__CAMPAIGNRESPONSE: Message = Message { name: "v3electionpb.CampaignResponse", fields: &[
Field { number: 1, name: "header", json_name: "header", kind: Kind::Message(&ETCDSERVERPB__RESPONSEHEADER), repeated: false, oneof: None },
Field { number: 2, name: "leader", json_name: "leader", kind: Kind::Message(&V3ELECTIONPB__LEADERKEY), repeated: false, oneof: None },
] };
static V3ELECTIONPB__CAMPAIGNREQUEST: Message = Message { name: "v3electionpb.CampaignRequest", fields: &[
Field { number: 1, name: "name", json_name: "name", kind: Kind::Bytes, repeated: false, oneof: None },
Field { number: 2, name: "lease", json_name: "lease", kind: Kind::Int64, repeated: false, oneof: None },
Field { number: 3, name: "value", json_name: "value", kind: Kind::Bytes, repeated: false, oneof: None },
] };
static ETCDSERVERPB__DOWNGRADERESPONSE: Message = Message { name: "etcdserverpb.DowngradeResponse", fields: &[
Field { number: 1, name: "header", json_name: "header", kind: Kind::Message(&ETCDSERVERPB__RESPONSEHEADER), repeated: false, oneof: None },
Field { number: 2, name: "version", json_name: "version", kind: Kind::String, repeated: false, oneof: None },
] };
static ETCDSERVERPB__DOWNGRADEREQUEST: Message = Message { name: "etcdserverpb.DowngradeRequest", fields: &[
Field { number: 1, name: "action", json_name: "action", kind: Kind::Enum(&ETCDSERVERPB__DOWNGRADEREQUEST__DOWNGRADEACTION), repeated: false, oneof: None },
Field { number: 2, name: "version", json_name: "version", kind: Kind::String, repeated: false, oneof: None },
] };
static ETCDSERVERPB__DOWNGRADEREQUEST__DOWNGRADEACTION: Enum = Enum(&[("VALIDATE", 0), ("ENABLE", 1), ("CANCEL", 2)]);
static ETCDSERVERPB__MOVELEADERRESPONSE: Message = Message { name: "etcdserverpb.MoveLeaderResponse", fields: &[
Field { number: 1, name: "header", json_name: "header", kind: Kind::Message(&ETCDSERVERPB__RESPONSEHEADER), repeated: false, oneof: None },
] };
static ETCDSERVERPB__MOVELEADERREQUEST: Message = Message { name: "etcdserverpb.MoveLeaderRequest", fields: &[
Field { number: 1, name: "targetID", json_name: "targetID", kind: Kind::Uint64, repeated: false, oneof: None },
] };
static ETCDSERVERPB__SNAPSHOTRESPONSE: Message = Message { name: "etcdserverpb.SnapshotResponse", fields: &[
Field { number: 1, name: "header", json_name: "header", kind: Kind::Message(&ETCDSERVERPB__RESPONSEHEADER), repeated: false, oneof: None },
Field { number: 2, name: "remaining_bytes", json_name: "remainingBytes", kind: Kind::Uint64, repeated: false, oneof: None },
Field { number: 3, name: "blob", json_name: "blob", kind: Kind::Bytes, repeated: false, oneof: None },
Field { number: 4, name: "version", json_name: "version", kind: Kind::String, repeated: false, oneof: None },
] };
static ETCDSERVERPB__SNAPSHOTREQUEST: Message = Message { name: "etcdserverpb.SnapshotRequest", fields: &[
] };
static ETCDSERVERPB__HASHKVRESPONSE: Message = Message { name: "etcdserverpb.HashKVResponse", fields: &[
Field { number: 1, name: "header", json_name: "header", kind: Kind::Message(&ETCDSERVERPB__RESPONSEHEADER), repeated: false, oneof: None },
Field { number: 2, name: "hash", json_name: "hash", kind: Kind::Uint32, repeated: false, oneof: None },
Field { number: 3, name: "compact_revision", json_name: "compactRevision", kind: Kind::Int64, repeated: false, oneof: None },
Field { number: 4, name: "hash_revision", json_name: "hashRevision", kind: Kind::Int64, repeated: false, oneof: None },
] };
static ETCDSERVERPB__HASHKVREQUEST: Message = Message { name: "etcdserverpb.HashKVRequest", fields: &[
Field { number: 1, name: "revision", json_name: "revision", kind: Kind::Int64, repeated: false, oneof: None },
] };
static ETCDSERVERPB__HASHRESPONSE: Message = Message { name: "etcdserverpb.HashResponse", fields: &[
Field { number: 1, name: "header", json_name: "header", kind: Kind::Message(&ETCDSERVERPB__RESPONSEHEADER), repeated: false, oneof: None },
Field { number: 2, name: "hash", json_name: "hash", kind: Kind::Uint32, repeated: false, oneof: None },
] };
static ETCDSERVERPB__HASHREQUEST: Message = Message { name: "etcdserverpb.HashRequest", fields: &[
] };
static ETCDSERVERPB__DEFRAGMENTRESPONSE: Message = Message { name: "etcdserverpb.DefragmentResponse", fields: &[
Field { number: 1, name: "header", json_name: "header", kind: Kind::Message(&ETCDSERVERPB__RESPONSEHEADER), repeated: false, oneof: None },
] };
static ETCDSERVERPB__DEFRAGMENTREQUEST: Message = Message { name: "etcdserverpb.DefragmentRequest", fields: &[
] };
static ETCDSERVERPB__STATUSRESPONSE: Message = Message { name: "etcdserverpb.StatusResponse", fields: &[
Field { number: 1, name: "header", json_name: "header", kind: Kind::Message(&ETCDSERVERPB__RESPONSEHEADER), repeated: false, oneof: None },
Field { number: 2, name: "version", json_name: "version", kind: Kind::String, repeated: false, oneof: None },
Field { number: 3, name: "dbSize", json_name: "dbSize", kind: Kind::Int64, repeated: false, oneof: None },
Field { number: 4, name: "leader", json_name: "leader", kind: Kind::Uint64, repeated: false, oneof: None },
Field { number: 5, name: "raftIndex", json_name: "raftIndex", kind: Kind::Uint64, repeated: false, oneof: None },
Field { number: 6, name: "raftTerm", json_name: "raftTerm", kind: Kind::Uint64, repeated: false, oneof: None },
Field { number: 7, name: "raftAppliedIndex", json_name: "raftAppliedIndex", kind: Kind::Uint64, repeated: false, oneof: None },
Field { number: 8, name: "errors", json_name: "errors", kind: Kind::String, repeated: true, oneof: None },
Field { number: 9, name: "dbSizeInUse", json_name: "dbSizeInUse", kind: Kind::Int64, repeated: false, oneof: None },
Field { number: 10, name: "isLearner", json_name: "isLearner", kind: Kind::Bool, repeated: false, oneof: None },
Field { number: 11, name: "storageVersion", json_name: "storageVersion", kind: Kind::String, repeated: false, oneof: None },
Field { number: 12, name: "dbSizeQuota", json_name: "dbSizeQuota", kind: Kind::Int64, repeated: false, oneof: None },
Field { number: 13, name: "downgradeInfo", json_name: "downgradeInfo", kind: Kind::Message(&ETCDSERVERPB__DOWNGRADEINFO), repeated: false, oneof: None },
] };
static ETCDSERVERPB__DOWNGRADEINFO: Message = Message { name: "etcdserverpb.DowngradeInfo", fields: &[
Field { number: 1, name: "enabled", json_name: "enabled", kind: Kind::Bool, repeated: false, oneof: None },
Field { number: 2, name: "targetVersion", json_name: "targetVersion", kind: Kind::String, repeated: false, oneof: None },
] };
static ETCDSERVERPB__STATUSREQUEST: Message = Message { name: "etcdserverpb.StatusRequest", fields: &[
] };
static ETCDSERVERPB__ALARMRESPONSE: Message = Message { name: "etcdserverpb.AlarmResponse", fields: &[
Field { number: 1, name: "header", json_name: "header", kind: Kind::Message(&ETCDSERVERPB__RESPONSEHEADER), repeated: false, oneof: None },
Field { number: 2, name: "alarms", json_name: "alarms", kind: Kind::Message(&ETCDSERVERPB__ALARMMEMBER), repeated: true, oneof: None },
] };
static ETCDSERVERPB__ALARMMEMBER: Message = Message { name: "etcdserverpb.AlarmMember", fields: &[
Field { number: 1, name: "memberID", json_name: "memberID", kind: Kind::Uint64, repeated: false, oneof: None },
Field { number: 2, name: "alarm", json_name: "alarm", kind: Kind::Enum(&ETCDSERVERPB__ALARMTYPE), repeated: false, oneof: None },
] };
static ETCDSERVERPB__ALARMTYPE: Enum = Enum(&[("NONE", 0), ("NOSPACE", 1), ("CORRUPT", 2)]);
static ETCDSERVERPB__ALARMREQUEST: Message = Message { name: "etcdserverpb.AlarmRequest", fields: &[
Field { number: 1, name: "action", json_name: "action", kind: Kind::Enum(&ETCDSERVERPB__ALARMREQUEST__ALARMACTION), repeated: false, oneof: None },
Field { number: 2, name: "memberID", json_name: "memberID", kind: Kind::Uint64, repeated: false, oneof: None },
Field { number: 3, name: "alarm", json_name: "alarm", kind: Kind::Enum(&ETCDSERVERPB__ALARMTYPE), repeated: false, oneof: None },
] };
static ETCDSERVERPB__ALARMREQUEST__ALARMACTION: Enum = Enum(&[("GET", 0), ("ACTIVATE", 1), ("DEACTIVATE", 2)]);
static ETCDSERVERPB__LEASELEASESRESPONSE: Message = Message { name: "etcdserverpb.LeaseLeasesResponse", fields: &[
Field { number: 1, name: "header", json_name: "header", kind: Kind::Message(&ETCDSERVERPB__RESPONSEHEADER), repeated: false, oneof: None },
Field { number: 2, name: "leases", json_name: "leases", kind: Kind::Message(&ETCDSERVERPB__LEASESTATUS), repeated: true, oneof: None },
] };
static ETCDSERVERPB__LEASESTATUS: Message = Message { name: "etcdserverpb.LeaseStatus", fields: &[
Field { number: 1, name: "ID", json_name: "ID", kind: Kind::Int64, repeated: false, oneof: None },
] };
static ETCDSERVERPB__LEASELEASESREQUEST: Message = Message { name: "etcdserverpb.LeaseLeasesRequest", fields: &[
] };
static ETCDSERVERPB__LEASETIMETOLIVERESPONSE: Message = Message { name: "etcdserverpb.LeaseTimeToLiveResponse", fields: &[
Field { number: 1, name: "header", json_name: "header", kind: Kind::Message(&ETCDSERVERPB__RESPONSEHEADER), repeated: false, oneof: None },
Field { number: 2, name: "ID", json_name: "ID", kind: Kind::Int64, repeated: false, oneof: None },
Field { number: 3, name: "TTL", json_name: "TTL", kind: Kind::Int64, repeated: false, oneof: None },
Field { number: 4, name: "grantedTTL", json_name: "grantedTTL", kind: Kind::Int64, repeated: false, oneof: None },
Field { number: 5, name: "keys", json_name: "keys", kind: Kind::Bytes, repeated: true, oneof: None },
] };
static ETCDSERVERPB__LEASETIMETOLIVEREQUEST: Message = Message { name: "etcdserverpb.LeaseTimeToLiveRequest", fields: &[
Field { number: 1, name: "ID", json_name: "ID", kind: Kind::Int64, repeated: false, oneof: None },
Field { number: 2, name: "keys", json_name: "keys", kind: Kind::Bool, repeated: false, oneof: None },
] };
static ETCDSERVERPB__LEASEKEEPALIVERESPONSE: Message = Message { name: "etcdserverpb.LeaseKeepAliveResponse", fields: &[
Field { number: 1, name: "header", json_name: "header", kind: Kind::Message(&ETCDSERVERPB__RESPONSEHEADER), repeated: false, oneof: None },
Field { number: 2, name: "ID", json_name: "ID", kind: Kind::Int64, repeated: false, oneof: None },
Field { number: 3, name: "TTL", json_name: "TTL", kind: Kind::Int64, repeated: false, oneof: None },
] };
static ETCDSERVERPB__LEASEKEEPALIVEREQUEST: Message = Message { name: "etcdserverpb.LeaseKeepAliveRequest", fields: &[
Field { number: 1, name: "ID", json_name: "ID", kind: Kind::Int64, repeated: false, oneof: None },
] };
static ETCDSERVERPB__LEASEREVOKERESPONSE: Message = Message { name: "etcdserverpb.LeaseRevokeResponse", fields: &[
Field { number: 1, name: "header", json_name: "header", kind: Kind::Message(&ETCDSERVERPB__RESPONSEHEADER), repeated: false, oneof: None },
] };
static ETCDSERVERPB__LEASEREVOKEREQUEST: Message = Message { name: "etcdserverpb.LeaseRevokeRequest", fields: &[
Field { number: 1, name: "ID", json_name: "ID", kind: Kind::Int64, repeated: false, oneof: None },
] };
static ETCDSERVERPB__LEASEGRANTRESPONSE: Message = Message { name: "etcdserverpb.LeaseGrantResponse", fields: &[
Field { number: 1, name: "header", json_name: "header", kind: Kind::Message(&ETCDSERVERPB__RESPONSEHEADER), repeated: false, oneof: None },
Field { number: 2, name: "ID", json_name: "ID", kind: Kind::Int64, repeated: false, oneof: None },
Field { number: 3, name: "TTL", json_name: "TTL", kind: Kind::Int64, repeated: false, oneof: None },
Field { number: 4, name: "error", json_name: "error", kind: Kind::String, repeated: false, oneof: None },
] };
static ETCDSERVERPB__LEASEGRANTREQUEST: Message = Message { name: "etcdserverpb.LeaseGrantRequest", fields: &[
Field { number: 1, name: "TTL", json_name: "TTL", kind: Kind::Int64, repeated: false, oneof: None },
Field { number: 2, name: "ID", json_name: "ID", kind: Kind::Int64, repeated: false, oneof: None },
] };
static ETCDSERVERPB__COMPACTIONRESPONSE: Message = Message { name: "etcdserverpb.CompactionResponse", fields: &[
Field { number: 1, name: "header", json_name: "header", kind: Kind::Message(&ETCDSERVERPB__RESPONSEHEADER), repeated: false, oneof: None },
] };
static ETCDSERVERPB__COMPACTIONREQUEST: Message = Message { name: "etcdserverpb.CompactionRequest", fields: &[
Field { number: 1, name: "revision", json_name: "revision", kind: Kind::Int64, repeated: false, oneof: None },
Field { number: 2, name: "physical", json_name: "physical", kind: Kind::Bool, repeated: false, oneof: None },
] };
static ETCDSERVERPB__TXNRESPONSE: Message = Message { name: "etcdserverpb.TxnResponse", fields: &[
Field { number: 1, name: "header", json_name: "header", kind: Kind::Message(&ETCDSERVERPB__RESPONSEHEADER), repeated: false, oneof: None },
Field { number: 2, name: "succeeded", json_name: "succeeded", kind: Kind::Bool, repeated: false, oneof: None },
Field { number: 3, name: "responses", json_name: "responses", kind: Kind::Message(&ETCDSERVERPB__RESPONSEOP), repeated: true, oneof: None },
] };
static ETCDSERVERPB__RESPONSEOP: Message = Message { name: "etcdserverpb.ResponseOp", fields: &[
Field { number: 1, name: "response_range", json_name: "responseRange", kind: Kind::Message(&ETCDSERVERPB__RANGERESPONSE), repeated: false, oneof: Some("etcdserverpb.ResponseOp.response") },
Field { number: 2, name: "response_put", json_name: "responsePut", kind: Kind::Message(&ETCDSERVERPB__PUTRESPONSE), repeated: false, oneof: Some("etcdserverpb.ResponseOp.response") },
Field { number: 3, name: "response_delete_range", json_name: "responseDeleteRange", kind: Kind::Message(&ETCDSERVERPB__DELETERANGERESPONSE), repeated: false, oneof: Some("etcdserverpb.ResponseOp.response") },
Field { number: 4, name: "response_txn", json_name: "responseTxn", kind: Kind::Message(&ETCDSERVERPB__TXNRESPONSE), repeated: false, oneof: Some("etcdserverpb.ResponseOp.response") },
] };
static ETCDSERVERPB__DELETERANGERESPONSE: Message = Message { name: "etcdserverpb.DeleteRangeResponse", fields: &[
Field { number: 1, name: "header", json_name: "header", kind: Kind::Message(&ETCDSERVERPB__RESPONSEHEADER), repeated: false, oneof: None },
Field { number: 2, name: "deleted", json_name: "deleted", kind: Kind::Int64, repeated: false, oneof: None },
Field { number: 3, name: "prev_kvs", json_name: "prevKvs", kind: Kind::Message(&MVCCPB__KEYVALUE), repeated: true, oneof: None },
] };
static ETCDSERVERPB__PUTRESPONSE: Message = Message { name: "etcdserverpb.PutResponse", fields: &[
Field { number: 1, name: "header", json_name: "header", kind: Kind::Message(&ETCDSERVERPB__RESPONSEHEADER), repeated: false, oneof: None },
Field { number: 2, name: "prev_kv", json_name: "prevKv", kind: Kind::Message(&MVCCPB__KEYVALUE), repeated: false, oneof: None },
] };
static ETCDSERVERPB__RANGERESPONSE: Message = Message { name: "etcdserverpb.RangeResponse", fields: &[
Field { number: 1, name: "header", json_name: "header", kind: Kind::Message(&ETCDSERVERPB__RESPONSEHEADER), repeated: false, oneof: None },
Field { number: 2, name: "kvs", json_name: "kvs", kind: Kind::Message(&MVCCPB__KEYVALUE), repeated: true, oneof: None },
Field { number: 3, name: "more", json_name: "more", kind: Kind::Bool, repeated: false, oneof: None },
Field { number: 4, name: "count", json_name: "count", kind: Kind::Int64, repeated: false, oneof: None },
] };
static ETCDSERVERPB__TXNREQUEST: Message = Message { name: "etcdserverpb.TxnRequest", fields: &[
Field { number: 1, name: "compare", json_name: "compare", kind: Kind::Message(&ETCDSERVERPB__COMPARE), repeated: true, oneof: None },
Field { number: 2, name: "success", json_name: "success", kind: Kind::Message(&ETCDSERVERPB__REQUESTOP), repeated: true, oneof: None },
Field { number: 3, name: "failure", json_name: "failure", kind: Kind::Message(&ETCDSERVERPB__REQUESTOP), repeated: true, oneof: None },
] };
static ETCDSERVERPB__REQUESTOP: Message = Message { name: "etcdserverpb.RequestOp", fields: &[
Field { number: 1, name: "request_range", json_name: "requestRange", kind: Kind::Message(&ETCDSERVERPB__RANGEREQUEST), repeated: false, oneof: Some("etcdserverpb.RequestOp.request") },
Field { number: 2, name: "request_put", json_name: "requestPut", kind: Kind::Message(&ETCDSERVERPB__PUTREQUEST), repeated: false, oneof: Some("etcdserverpb.RequestOp.request") },
Field { number: 3, name: "request_delete_range", json_name: "requestDeleteRange", kind: Kind::Message(&ETCDSERVERPB__DELETERANGEREQUEST), repeated: false, oneof: Some("etcdserverpb.RequestOp.request") },
Field { number: 4, name: "request_txn", json_name: "requestTxn", kind: Kind::Message(&ETCDSERVERPB__TXNREQUEST), repeated: false, oneof: Some("etcdserverpb.RequestOp.request") },
] };
static ETCDSERVERPB__DELETERANGEREQUEST: Message = Message { name: "etcdserverpb.DeleteRangeRequest", fields: &[
Field { number: 1, name: "key", json_name: "key", kind: Kind::Bytes, repeated: false, oneof: None },
Field { number: 2, name: "range_end", json_name: "rangeEnd", kind: Kind::Bytes, repeated: false, oneof: None },
Field { number: 3, name: "prev_kv", json_name: "prevKv", kind: Kind::Bool, repeated: false, oneof: None },
] };
static ETCDSERVERPB__PUTREQUEST: Message = Message { name: "etcdserverpb.PutRequest", fields: &[
Field { number: 1, name: "key", json_name: "key", kind: Kind::Bytes, repeated: false, oneof: None },
Field { number: 2, name: "value", json_name: "value", kind: Kind::Bytes, repeated: false, oneof: None },
Field { number: 3, name: "lease", json_name: "lease", kind: Kind::Int64, repeated: false, oneof: None },
Field { number: 4, name: "prev_kv", json_name: "prevKv", kind: Kind::Bool, repeated: false, oneof: None },
Field { number: 5, name: "ignore_value", json_name: "ignoreValue", kind: Kind::Bool, repeated: false, oneof: None },
Field { number: 6, name: "ignore_lease", json_name: "ignoreLease", kind: Kind::Bool, repeated: false, oneof: None },
] };
static ETCDSERVERPB__RANGEREQUEST: Message = Message { name: "etcdserverpb.RangeRequest", fields: &[
Field { number: 1, name: "key", json_name: "key", kind: Kind::Bytes, repeated: false, oneof: None },
Field { number: 2, name: "range_end", json_name: "rangeEnd", kind: Kind::Bytes, repeated: false, oneof: None },
Field { number: 3, name: "limit", json_name: "limit", kind: Kind::Int64, repeated: false, oneof: None },
Field { number: 4, name: "revision", json_name: "revision", kind: Kind::Int64, repeated: false, oneof: None },
Field { number: 5, name: "sort_order", json_name: "sortOrder", kind: Kind::Enum(&ETCDSERVERPB__RANGEREQUEST__SORTORDER), repeated: false, oneof: None },
Field { number: 6, name: "sort_target", json_name: "sortTarget", kind: Kind::Enum(&ETCDSERVERPB__RANGEREQUEST__SORTTARGET), repeated: false, oneof: None },
Field { number: 7, name: "serializable", json_name: "serializable", kind: Kind::Bool, repeated: false, oneof: None },
Field { number: 8, name: "keys_only", json_name: "keysOnly", kind: Kind::Bool, repeated: false, oneof: None },
Field { number: 9, name: "count_only", json_name: "countOnly", kind: Kind::Bool, repeated: false, oneof: None },
Field { number: 10, name: "min_mod_revision", json_name: "minModRevision", kind: Kind::Int64, repeated: false, oneof: None },
Field { number: 11, name: "max_mod_revision", json_name: "maxModRevision", kind: Kind::Int64, repeated: false, oneof: None },
Field { number: 12, name: "min_create_revision", json_name: "minCreateRevision", kind: Kind::Int64, repeated: false, oneof: None },
Field { number: 13, name: "max_create_revision", json_name: "maxCreateRevision", kind: Kind::Int64, repeated: false, oneof: None },
] };
static ETCDSERVERPB__RANGEREQUEST__SORTTARGET: Enum = Enum(&[("KEY", 0), ("VERSION", 1), ("CREATE", 2), ("MOD", 3), ("VALUE", 4)]);
static ETCDSERVERPB__RANGEREQUEST__SORTORDER: Enum = Enum(&[("NONE", 0), ("ASCEND", 1), ("DESCEND", 2)]);
static ETCDSERVERPB__COMPARE: Message = Message { name: "etcdserverpb.Compare", fields: &[
Field { number: 1, name: "result", json_name: "result", kind: Kind::Enum(&ETCDSERVERPB__COMPARE__COMPARERESULT), repeated: false, oneof: None },
Field { number: 2, name: "target", json_name: "target", kind: Kind::Enum(&ETCDSERVERPB__COMPARE__COMPARETARGET), repeated: false, oneof: None },
Field { number: 3, name: "key", json_name: "key", kind: Kind::Bytes, repeated: false, oneof: None },
Field { number: 4, name: "version", json_name: "version", kind: Kind::Int64, repeated: false, oneof: Some("etcdserverpb.Compare.target_union") },
Field { number: 5, name: "create_revision", json_name: "createRevision", kind: Kind::Int64, repeated: false, oneof: Some("etcdserverpb.Compare.target_union") },
Field { number: 6, name: "mod_revision", json_name: "modRevision", kind: Kind::Int64, repeated: false, oneof: Some("etcdserverpb.Compare.target_union") },
Field { number: 7, name: "value", json_name: "value", kind: Kind::Bytes, repeated: false, oneof: Some("etcdserverpb.Compare.target_union") },
Field { number: 8, name: "lease", json_name: "lease", kind: Kind::Int64, repeated: false, oneof: Some("etcdserverpb.Compare.target_union") },
Field { number: 64, name: "range_end", json_name: "rangeEnd", kind: Kind::Bytes, repeated: false, oneof: None },
] };
static ETCDSERVERPB__COMPARE__COMPARETARGET: Enum = Enum(&[("VERSION", 0), ("CREATE", 1), ("MOD", 2), ("VALUE", 3), ("LEASE", 4)]);
static ETCDSERVERPB__COMPARE__COMPARERESULT: Enum = Enum(&[("EQUAL", 0), ("GREATER", 1), ("LESS", 2), ("NOT_EQUAL", 3)]);
static ETCDSERVERPB__RANGESTREAMRESPONSE: Message = Message { name: "etcdserverpb.RangeStreamResponse", fields: &[
Field { number: 1, name: "range_response", json_name: "rangeResponse", kind: Kind::Message(&ETCDSERVERPB__RANGERESPONSE), repeated: false, oneof: None },
] };
static ETCDSERVERPB__MEMBERPROMOTERESPONSE: Message = Message { name: "etcdserverpb.MemberPromoteResponse", fields: &[
Field { number: 1, name: "header", json_name: "header", kind: Kind::Message(&ETCDSERVERPB__RESPONSEHEADER), repeated: false, oneof: None },
Field { number: 2, name: "members", json_name: "members", kind: Kind::Message(&ETCDSERVERPB__MEMBER), repeated: true, oneof: None },
] };
static ETCDSERVERPB__MEMBER: Message = Message { name: "etcdserverpb.Member", fields: &[
Field { number: 1, name: "ID", json_name: "ID", kind: Kind::Uint64, repeated: false, oneof: None },
Field { number: 2, name: "name", json_name: "name", kind: Kind::String, repeated: false, oneof: None },
Field { number: 3, name: "peerURLs", json_name: "peerURLs", kind: Kind::String, repeated: true, oneof: None },
Field { number: 4, name: "clientURLs", json_name: "clientURLs", kind: Kind::String, repeated: true, oneof: None },
Field { number: 5, name: "isLearner", json_name: "isLearner", kind: Kind::Bool, repeated: false, oneof: None },
] };
static ETCDSERVERPB__MEMBERPROMOTEREQUEST: Message = Message { name: "etcdserverpb.MemberPromoteRequest", fields: &[
Field { number: 1, name: "ID", json_name: "ID", kind: Kind::Uint64, repeated: false, oneof: None },
] };
static ETCDSERVERPB__MEMBERLISTRESPONSE: Message = Message { name: "etcdserverpb.MemberListResponse", fields: &[
Field { number: 1, name: "header", json_name: "header", kind: Kind::Message(&ETCDSERVERPB__RESPONSEHEADER), repeated: false, oneof: None },
Field { number: 2, name: "members", json_name: "members", kind: Kind::Message(&ETCDSERVERPB__MEMBER), repeated: true, oneof: None },
] };
static ETCDSERVERPB__MEMBERLISTREQUEST: Message = Message { name: "etcdserverpb.MemberListRequest", fields: &[
Field { number: 1, name: "linearizable", json_name: "linearizable", kind: Kind::Bool, repeated: false, oneof: None },
] };
static ETCDSERVERPB__MEMBERUPDATERESPONSE: Message = Message { name: "etcdserverpb.MemberUpdateResponse", fields: &[
Field { number: 1, name: "header", json_name: "header", kind: Kind::Message(&ETCDSERVERPB__RESPONSEHEADER), repeated: false, oneof: None },
Field { number: 2, name: "members", json_name: "members", kind: Kind::Message(&ETCDSERVERPB__MEMBER), repeated: true, oneof: None },
] };
static ETCDSERVERPB__MEMBERUPDATEREQUEST: Message = Message { name: "etcdserverpb.MemberUpdateRequest", fields: &[
Field { number: 1, name: "ID", json_name: "ID", kind: Kind::Uint64, repeated: false, oneof: None },
Field { number: 2, name: "peerURLs", json_name: "peerURLs", kind: Kind::String, repeated: true, oneof: None },
] };
static ETCDSERVERPB__MEMBERREMOVERESPONSE: Message = Message { name: "etcdserverpb.MemberRemoveResponse", fields: &[
Field { number: 1, name: "header", json_name: "header", kind: Kind::Message(&ETCDSERVERPB__RESPONSEHEADER), repeated: false, oneof: None },
Field { number: 2, name: "members", json_name: "members", kind: Kind::Message(&ETCDSERVERPB__MEMBER), repeated: true, oneof: None },
] };
static ETCDSERVERPB__MEMBERREMOVEREQUEST: Message = Message { name: "etcdserverpb.MemberRemoveRequest", fields: &[
Field { number: 1, name: "ID", json_name: "ID", kind: Kind::Uint64, repeated: false, oneof: None },
] };
static ETCDSERVERPB__MEMBERADDRESPONSE: Message = Message { name: "etcdserverpb.MemberAddResponse", fields: &[
Field { number: 1, name: "header", json_name: "header", kind: Kind::Message(&ETCDSERVERPB__RESPONSEHEADER), repeated: false, oneof: None },
Field { number: 2, name: "member", json_name: "member", kind: Kind::Message(&ETCDSERVERPB__MEMBER), repeated: false, oneof: None },
Field { number: 3, name: "members", json_name: "members", kind: Kind::Message(&ETCDSERVERPB__MEMBER), repeated: true, oneof: None },
] };
static ETCDSERVERPB__MEMBERADDREQUEST: Message = Message { name: "etcdserverpb.MemberAddRequest", fields: &[
Field { number: 1, name: "peerURLs", json_name: "peerURLs", kind: Kind::String, repeated: true, oneof: None },
Field { number: 2, name: "isLearner", json_name: "isLearner", kind: Kind::Bool, repeated: false, oneof: None },
] };
static ETCDSERVERPB__AUTHROLEREVOKEPERMISSIONRESPONSE: Message = Message { name: "etcdserverpb.AuthRoleRevokePermissionResponse", fields: &[
Field { number: 1, name: "header", json_name: "header", kind: Kind::Message(&ETCDSERVERPB__RESPONSEHEADER), repeated: false, oneof: None },
] };
static ETCDSERVERPB__AUTHROLEREVOKEPERMISSIONREQUEST: Message = Message { name: "etcdserverpb.AuthRoleRevokePermissionRequest", fields: &[
Field { number: 1, name: "role", json_name: "role", kind: Kind::String, repeated: false, oneof: None },
Field { number: 2, name: "key", json_name: "key", kind: Kind::Bytes, repeated: false, oneof: None },
Field { number: 3, name: "range_end", json_name: "rangeEnd", kind: Kind::Bytes, repeated: false, oneof: None },
] };
static ETCDSERVERPB__AUTHROLEGRANTPERMISSIONRESPONSE: Message = Message { name: "etcdserverpb.AuthRoleGrantPermissionResponse", fields: &[
Field { number: 1, name: "header", json_name: "header", kind: Kind::Message(&ETCDSERVERPB__RESPONSEHEADER), repeated: false, oneof: None },
] };
static ETCDSERVERPB__AUTHROLEGRANTPERMISSIONREQUEST: Message = Message { name: "etcdserverpb.AuthRoleGrantPermissionRequest", fields: &[
Field { number: 1, name: "name", json_name: "name", kind: Kind::String, repeated: false, oneof: None },
Field { number: 2, name: "perm", json_name: "perm", kind: Kind::Message(&AUTHPB__PERMISSION), repeated: false, oneof: None },
] };
static AUTHPB__PERMISSION: Message = Message { name: "authpb.Permission", fields: &[
Field { number: 1, name: "permType", json_name: "permType", kind: Kind::Enum(&AUTHPB__PERMISSION__TYPE), repeated: false, oneof: None },
Field { number: 2, name: "key", json_name: "key", kind: Kind::Bytes, repeated: false, oneof: None },
Field { number: 3, name: "range_end", json_name: "rangeEnd", kind: Kind::Bytes, repeated: false, oneof: None },
] };
static AUTHPB__PERMISSION__TYPE: Enum = Enum(&[("READ", 0), ("WRITE", 1), ("READWRITE", 2)]);
static ETCDSERVERPB__AUTHROLEDELETERESPONSE: Message = Message { name: "etcdserverpb.AuthRoleDeleteResponse", fields: &[
Field { number: 1, name: "header", json_name: "header", kind: Kind::Message(&ETCDSERVERPB__RESPONSEHEADER), repeated: false, oneof: None },
] };
static ETCDSERVERPB__AUTHROLEDELETEREQUEST: Message = Message { name: "etcdserverpb.AuthRoleDeleteRequest", fields: &[
Field { number: 1, name: "role", json_name: "role", kind: Kind::String, repeated: false, oneof: None },
] };
static ETCDSERVERPB__AUTHROLELISTRESPONSE: Message = Message { name: "etcdserverpb.AuthRoleListResponse", fields: &[
Field { number: 1, name: "header", json_name: "header", kind: Kind::Message(&ETCDSERVERPB__RESPONSEHEADER), repeated: false, oneof: None },
Field { number: 2, name: "roles", json_name: "roles", kind: Kind::String, repeated: true, oneof: None },
] };
static ETCDSERVERPB__AUTHROLELISTREQUEST: Message = Message { name: "etcdserverpb.AuthRoleListRequest", fields: &[
] };
static ETCDSERVERPB__AUTHROLEGETRESPONSE: Message = Message { name: "etcdserverpb.AuthRoleGetResponse", fields: &[
Field { number: 1, name: "header", json_name: "header", kind: Kind::Message(&ETCDSERVERPB__RESPONSEHEADER), repeated: false, oneof: None },
Field { number: 2, name: "perm", json_name: "perm", kind: Kind::Message(&AUTHPB__PERMISSION), repeated: true, oneof: None },
] };
static ETCDSERVERPB__AUTHROLEGETREQUEST: Message = Message { name: "etcdserverpb.AuthRoleGetRequest", fields: &[
Field { number: 1, name: "role", json_name: "role", kind: Kind::String, repeated: false, oneof: None },
] };
static ETCDSERVERPB__AUTHROLEADDRESPONSE: Message = Message { name: "etcdserverpb.AuthRoleAddResponse", fields: &[
Field { number: 1, name: "header", json_name: "header", kind: Kind::Message(&ETCDSERVERPB__RESPONSEHEADER), repeated: false, oneof: None },
] };
static ETCDSERVERPB__AUTHROLEADDREQUEST: Message = Message { name: "etcdserverpb.AuthRoleAddRequest", fields: &[
Field { number: 1, name: "name", json_name: "name", kind: Kind::String, repeated: false, oneof: None },
] };
static ETCDSERVERPB__AUTHUSERREVOKEROLERESPONSE: Message = Message { name: "etcdserverpb.AuthUserRevokeRoleResponse", fields: &[
Field { number: 1, name: "header", json_name: "header", kind: Kind::Message(&ETCDSERVERPB__RESPONSEHEADER), repeated: false, oneof: None },
] };
static ETCDSERVERPB__AUTHUSERREVOKEROLEREQUEST: Message = Message { name: "etcdserverpb.AuthUserRevokeRoleRequest", fields: &[
Field { number: 1, name: "name", json_name: "name", kind: Kind::String, repeated: false, oneof: None },
Field { number: 2, name: "role", json_name: "role", kind: Kind::String, repeated: false, oneof: None },
] };
static ETCDSERVERPB__AUTHUSERGRANTROLERESPONSE: Message = Message { name: "etcdserverpb.AuthUserGrantRoleResponse", fields: &[
Field { number: 1, name: "header", json_name: "header", kind: Kind::Message(&ETCDSERVERPB__RESPONSEHEADER), repeated: false, oneof: None },
] };
static ETCDSERVERPB__AUTHUSERGRANTROLEREQUEST: Message = Message { name: "etcdserverpb.AuthUserGrantRoleRequest", fields: &[
Field { number: 1, name: "user", json_name: "user", kind: Kind::String, repeated: false, oneof: None },
Field { number: 2, name: "role", json_name: "role", kind: Kind::String, repeated: false, oneof: None },
] };
static ETCDSERVERPB__AUTHUSERCHANGEPASSWORDRESPONSE: Message = Message { name: "etcdserverpb.AuthUserChangePasswordResponse", fields: &[
Field { number: 1, name: "header", json_name: "header", kind: Kind::Message(&ETCDSERVERPB__RESPONSEHEADER), repeated: false, oneof: None },
] };
static ETCDSERVERPB__AUTHUSERCHANGEPASSWORDREQUEST: Message = Message { name: "etcdserverpb.AuthUserChangePasswordRequest", fields: &[
Field { number: 1, name: "name", json_name: "name", kind: Kind::String, repeated: false, oneof: None },
Field { number: 2, name: "password", json_name: "password", kind: Kind::String, repeated: false, oneof: None },
Field { number: 3, name: "hashedPassword", json_name: "hashedPassword", kind: Kind::String, repeated: false, oneof: None },
] };
static ETCDSERVERPB__AUTHUSERDELETERESPONSE: Message = Message { name: "etcdserverpb.AuthUserDeleteResponse", fields: &[
Field { number: 1, name: "header", json_name: "header", kind: Kind::Message(&ETCDSERVERPB__RESPONSEHEADER), repeated: false, oneof: None },
] };
static ETCDSERVERPB__AUTHUSERDELETEREQUEST: Message = Message { name: "etcdserverpb.AuthUserDeleteRequest", fields: &[
Field { number: 1, name: "name", json_name: "name", kind: Kind::String, repeated: false, oneof: None },
] };
static ETCDSERVERPB__AUTHUSERLISTRESPONSE: Message = Message { name: "etcdserverpb.AuthUserListResponse", fields: &[
Field { number: 1, name: "header", json_name: "header", kind: Kind::Message(&ETCDSERVERPB__RESPONSEHEADER), repeated: false, oneof: None },
Field { number: 2, name: "users", json_name: "users", kind: Kind::String, repeated: true, oneof: None },
] };
static ETCDSERVERPB__AUTHUSERLISTREQUEST: Message = Message { name: "etcdserverpb.AuthUserListRequest", fields: &[
] };
static ETCDSERVERPB__AUTHUSERGETRESPONSE: Message = Message { name: "etcdserverpb.AuthUserGetResponse", fields: &[
Field { number: 1, name: "header", json_name: "header", kind: Kind::Message(&ETCDSERVERPB__RESPONSEHEADER), repeated: false, oneof: None },
Field { number: 2, name: "roles", json_name: "roles", kind: Kind::String, repeated: true, oneof: None },
] };
static ETCDSERVERPB__AUTHUSERGETREQUEST: Message = Message { name: "etcdserverpb.AuthUserGetRequest", fields: &[
Field { number: 1, name: "name", json_name: "name", kind: Kind::String, repeated: false, oneof: None },
] };
static ETCDSERVERPB__AUTHUSERADDRESPONSE: Message = Message { name: "etcdserverpb.AuthUserAddResponse", fields: &[
Field { number: 1, name: "header", json_name: "header", kind: Kind::Message(&ETCDSERVERPB__RESPONSEHEADER), repeated: false, oneof: None },
] };
static ETCDSERVERPB__AUTHUSERADDREQUEST: Message = Message { name: "etcdserverpb.AuthUserAddRequest", fields: &[
Field { number: 1, name: "name", json_name: "name", kind: Kind::String, repeated: false, oneof: None },
Field { number: 2, name: "password", json_name: "password", kind: Kind::String, repeated: false, oneof: None },
Field { number: 3, name: "options", json_name: "options", kind: Kind::Message(&AUTHPB__USERADDOPTIONS), repeated: false, oneof: None },
Field { number: 4, name: "hashedPassword", json_name: "hashedPassword", kind: Kind::String, repeated: false, oneof: None },
] };
static AUTHPB__USERADDOPTIONS: Message = Message { name: "authpb.UserAddOptions", fields: &[
Field { number: 1, name: "no_password", json_name: "noPassword", kind: Kind::Bool, repeated: false, oneof: None },
] };
static ETCDSERVERPB__AUTHENTICATERESPONSE: Message = Message { name: "etcdserverpb.AuthenticateResponse", fields: &[
Field { number: 1, name: "header", json_name: "header", kind: Kind::Message(&ETCDSERVERPB__RESPONSEHEADER), repeated: false, oneof: None },
Field { number: 2, name: "token", json_name: "token", kind: Kind::String, repeated: false, oneof: None },
] };
static ETCDSERVERPB__AUTHENTICATEREQUEST: Message = Message { name: "etcdserverpb.AuthenticateRequest", fields: &[
Field { number: 1, name: "name", json_name: "name", kind: Kind::String, repeated: false, oneof: None },
Field { number: 2, name: "password", json_name: "password", kind: Kind::String, repeated: false, oneof: None },
] };
static ETCDSERVERPB__AUTHSTATUSRESPONSE: Message = Message { name: "etcdserverpb.AuthStatusResponse", fields: &[
Field { number: 1, name: "header", json_name: "header", kind: Kind::Message(&ETCDSERVERPB__RESPONSEHEADER), repeated: false, oneof: None },
Field { number: 2, name: "enabled", json_name: "enabled", kind: Kind::Bool, repeated: false, oneof: None },
Field { number: 3, name: "authRevision", json_name: "authRevision", kind: Kind::Uint64, repeated: false, oneof: None },
] };
static ETCDSERVERPB__AUTHSTATUSREQUEST: Message = Message { name: "etcdserverpb.AuthStatusRequest", fields: &[
] };
static ETCDSERVERPB__AUTHDISABLERESPONSE: Message = Message { name: "etcdserverpb.AuthDisableResponse", fields: &[
Field { number: 1, name: "header", json_name: "header", kind: Kind::Message(&ETCDSERVERPB__RESPONSEHEADER), repeated: false, oneof: None },
] };
static ETCDSERVERPB__AUTHDISABLEREQUEST: Message = Message { name: "etcdserverpb.AuthDisableRequest", fields: &[
] };
static ETCDSERVERPB__AUTHENABLERESPONSE: Message = Message { name: "etcdserverpb.AuthEnableResponse", fields: &[
Field { number: 1, name: "header", json_name: "header", kind: Kind::Message(&ETCDSERVERPB__RESPONSEHEADER), repeated: false, oneof: None },
] };
static ETCDSERVERPB__AUTHENABLEREQUEST: Message = Message { name: "etcdserverpb.AuthEnableRequest", fields: &[
] };

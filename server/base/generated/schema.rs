/// Every method of etcd.
pub static CALLS: &[Call] = &[
Call { path: "/gravenpb.About/Version", request: &GRAVENPB__VERSIONREQUEST, response: &GRAVENPB__VERSIONRESPONSE },
Call { path: "/gravenpb.Doctor/Diagnose", request: &GRAVENPB__DIAGNOSEREQUEST, response: &GRAVENPB__DIAGNOSERESPONSE },
Call { path: "/gravenpb.Doctor/Examine", request: &GRAVENPB__DIAGNOSEREQUEST, response: &GRAVENPB__EXAMINERESPONSE },
Call { path: "/gravenpb.Doctor/Explain", request: &GRAVENPB__DIAGNOSEREQUEST, response: &GRAVENPB__EXPLAINRESPONSE },
Call { path: "/gravenpb.Keys/Search", request: &GRAVENPB__SEARCHREQUEST, response: &GRAVENPB__SEARCHRESPONSE },
Call { path: "/gravenpb.Keys/History", request: &GRAVENPB__HISTORYREQUEST, response: &GRAVENPB__HISTORYRESPONSE },
Call { path: "/gravenpb.Keys/Changes", request: &GRAVENPB__CHANGESREQUEST, response: &GRAVENPB__CHANGESRESPONSE },
Call { path: "/gravenpb.Keys/Deletions", request: &GRAVENPB__DELETIONSREQUEST, response: &GRAVENPB__DELETIONSRESPONSE },
Call { path: "/gravenpb.Kubernetes/Decode", request: &GRAVENPB__DECODEREQUEST, response: &GRAVENPB__DECODERESPONSE },
Call { path: "/gravenpb.Limits/Set", request: &GRAVENPB__SETLIMITREQUEST, response: &GRAVENPB__SETLIMITRESPONSE },
Call { path: "/gravenpb.Limits/SetExpiring", request: &GRAVENPB__SETEXPIRINGLIMITREQUEST, response: &GRAVENPB__SETLIMITRESPONSE },
Call { path: "/gravenpb.Limits/Remove", request: &GRAVENPB__REMOVELIMITREQUEST, response: &GRAVENPB__REMOVELIMITRESPONSE },
Call { path: "/gravenpb.Limits/List", request: &GRAVENPB__LISTLIMITSREQUEST, response: &GRAVENPB__LISTLIMITSRESPONSE },
Call { path: "/gravenpb.Limits/Expiries", request: &GRAVENPB__LIMITEXPIRIESREQUEST, response: &GRAVENPB__LIMITEXPIRIESRESPONSE },
Call { path: "/gravenpb.Limits/DryRun", request: &GRAVENPB__DRYRUNLIMITREQUEST, response: &GRAVENPB__DRYRUNLIMITRESPONSE },
Call { path: "/gravenpb.Usage/Space", request: &GRAVENPB__SPACEREQUEST, response: &GRAVENPB__SPACERESPONSE },
Call { path: "/gravenpb.Usage/Traffic", request: &GRAVENPB__TRAFFICREQUEST, response: &GRAVENPB__TRAFFICRESPONSE },
Call { path: "/gravenpb.Usage/Clients", request: &GRAVENPB__CLIENTSREQUEST, response: &GRAVENPB__CLIENTSRESPONSE },
Call { path: "/gravenpb.Usage/SlowRequests", request: &GRAVENPB__SLOWREQUESTSREQUEST, response: &GRAVENPB__SLOWREQUESTSRESPONSE },
Call { path: "/gravenpb.Usage/RevisionTimes", request: &GRAVENPB__REVISIONTIMESREQUEST, response: &GRAVENPB__REVISIONTIMESRESPONSE },
Call { path: "/gravenpb.Recorder/Read", request: &GRAVENPB__RECORDREQUEST, response: &GRAVENPB__RECORDRESPONSE },
Call { path: "/gravenpb.Replica/Status", request: &GRAVENPB__REPLICASTATUSREQUEST, response: &GRAVENPB__REPLICASTATUSRESPONSE },
Call { path: "/gravenpb.Witness/Add", request: &GRAVENPB__ADDWITNESSREQUEST, response: &GRAVENPB__ADDWITNESSRESPONSE },
Call { path: "/gravenpb.Witness/Status", request: &GRAVENPB__WITNESSSTATUSREQUEST, response: &GRAVENPB__WITNESSSTATUSRESPONSE },
Call { path: "/gravenpb.Witness/Failover", request: &GRAVENPB__WITNESSFAILOVERREQUEST, response: &GRAVENPB__WITNESSFAILOVERRESPONSE },
Call { path: "/gravenpb.Witness/Remove", request: &GRAVENPB__REMOVEWITNESSREQUEST, response: &GRAVENPB__REMOVEWITNESSRESPONSE },
];
static GRAVENPB__REMOVEWITNESSRESPONSE: Message = Message { name: "gravenpb.RemoveWitnessResponse", fields: &[
Field { number: 1, name: "header", json_name: "header", kind: Kind::Message(&ETCDSERVERPB__RESPONSEHEADER), repeated: false, oneof: None },
Field { number: 2, name: "url", json_name: "url", kind: Kind::String, repeated: false, oneof: None },
Field { number: 3, name: "not_retired", json_name: "notRetired", kind: Kind::String, repeated: false, oneof: None },
Field { number: 4, name: "unfinished_members", json_name: "unfinishedMembers", kind: Kind::Uint64, repeated: true, oneof: None },
] };
static ETCDSERVERPB__RESPONSEHEADER: Message = Message { name: "etcdserverpb.ResponseHeader", fields: &[
Field { number: 1, name: "cluster_id", json_name: "clusterId", kind: Kind::Uint64, repeated: false, oneof: None },
Field { number: 2, name: "member_id", json_name: "memberId", kind: Kind::Uint64, repeated: false, oneof: None },
Field { number: 3, name: "revision", json_name: "revision", kind: Kind::Int64, repeated: false, oneof: None },
Field { number: 4, name: "raft_term", json_name: "raftTerm", kind: Kind::Uint64, repeated: false, oneof: None },
] };
static GRAVENPB__REMOVEWITNESSREQUEST: Message = Message { name: "gravenpb.RemoveWitnessRequest", fields: &[
] };
static GRAVENPB__WITNESSFAILOVERRESPONSE: Message = Message { name: "gravenpb.WitnessFailoverResponse", fields: &[
Field { number: 1, name: "header", json_name: "header", kind: Kind::Message(&ETCDSERVERPB__RESPONSEHEADER), repeated: false, oneof: None },
Field { number: 2, name: "expected_ms", json_name: "expectedMs", kind: Kind::Uint64, repeated: false, oneof: None },
] };
static GRAVENPB__WITNESSFAILOVERREQUEST: Message = Message { name: "gravenpb.WitnessFailoverRequest", fields: &[
] };
static GRAVENPB__WITNESSSTATUSRESPONSE: Message = Message { name: "gravenpb.WitnessStatusResponse", fields: &[
Field { number: 1, name: "header", json_name: "header", kind: Kind::Message(&ETCDSERVERPB__RESPONSEHEADER), repeated: false, oneof: None },
Field { number: 2, name: "url", json_name: "url", kind: Kind::String, repeated: false, oneof: None },
Field { number: 3, name: "witness_id", json_name: "witnessId", kind: Kind::Uint64, repeated: false, oneof: None },
Field { number: 4, name: "members", json_name: "members", kind: Kind::Message(&GRAVENPB__WITNESSVIEW), repeated: true, oneof: None },
] };
static GRAVENPB__WITNESSVIEW: Message = Message { name: "gravenpb.WitnessView", fields: &[
Field { number: 1, name: "member_id", json_name: "memberId", kind: Kind::Uint64, repeated: false, oneof: None },
Field { number: 2, name: "name", json_name: "name", kind: Kind::String, repeated: false, oneof: None },
Field { number: 3, name: "responded", json_name: "responded", kind: Kind::Bool, repeated: false, oneof: None },
Field { number: 4, name: "leader", json_name: "leader", kind: Kind::Uint64, repeated: false, oneof: None },
Field { number: 5, name: "is_alone", json_name: "isAlone", kind: Kind::Bool, repeated: false, oneof: None },
Field { number: 6, name: "alone_from_index", json_name: "aloneFromIndex", kind: Kind::Uint64, repeated: false, oneof: None },
Field { number: 7, name: "waits_for", json_name: "waitsFor", kind: Kind::Uint64, repeated: false, oneof: None },
Field { number: 8, name: "revision", json_name: "revision", kind: Kind::Int64, repeated: false, oneof: None },
Field { number: 9, name: "problem", json_name: "problem", kind: Kind::Enum(&GRAVENPB__WITNESSVIEW__PROBLEM), repeated: false, oneof: None },
Field { number: 10, name: "problem_text", json_name: "problemText", kind: Kind::String, repeated: false, oneof: None },
Field { number: 11, name: "remedy", json_name: "remedy", kind: Kind::String, repeated: false, oneof: None },
Field { number: 12, name: "record", json_name: "record", kind: Kind::Message(&GRAVENPB__WITNESSRECORD), repeated: false, oneof: None },
Field { number: 13, name: "record_age_ms", json_name: "recordAgeMs", kind: Kind::Uint64, repeated: false, oneof: None },
Field { number: 14, name: "writes", json_name: "writes", kind: Kind::Uint64, repeated: false, oneof: None },
Field { number: 15, name: "complete_at_ms", json_name: "completeAtMs", kind: Kind::Int64, repeated: false, oneof: None },
Field { number: 16, name: "rejects_older_releases", json_name: "rejectsOlderReleases", kind: Kind::Bool, repeated: false, oneof: None },
Field { number: 101, name: "is_copied", json_name: "isCopied", kind: Kind::Bool, repeated: false, oneof: None },
] };
static GRAVENPB__WITNESSRECORD: Message = Message { name: "gravenpb.WitnessRecord", fields: &[
Field { number: 1, name: "generation", json_name: "generation", kind: Kind::Uint64, repeated: false, oneof: None },
Field { number: 2, name: "term", json_name: "term", kind: Kind::Uint64, repeated: false, oneof: None },
Field { number: 3, name: "vote", json_name: "vote", kind: Kind::Uint64, repeated: false, oneof: None },
Field { number: 4, name: "alone", json_name: "alone", kind: Kind::Uint64, repeated: false, oneof: None },
Field { number: 5, name: "mark_term", json_name: "markTerm", kind: Kind::Uint64, repeated: false, oneof: None },
Field { number: 6, name: "mark_index", json_name: "markIndex", kind: Kind::Uint64, repeated: false, oneof: None },
Field { number: 7, name: "changed_at", json_name: "changedAt", kind: Kind::Uint64, repeated: false, oneof: None },
] };
static GRAVENPB__WITNESSVIEW__PROBLEM: Enum = Enum(&[("NONE", 0), ("UNREACHABLE", 1), ("MISSING", 2), ("MALFORMED", 3), ("FOREIGN", 4), ("OLDER", 5), ("RETIRED", 6), ("LOCAL_DISK", 7)]);
static GRAVENPB__WITNESSSTATUSREQUEST: Message = Message { name: "gravenpb.WitnessStatusRequest", fields: &[
Field { number: 1, name: "local", json_name: "local", kind: Kind::Bool, repeated: false, oneof: None },
] };
static GRAVENPB__ADDWITNESSRESPONSE: Message = Message { name: "gravenpb.AddWitnessResponse", fields: &[
Field { number: 1, name: "header", json_name: "header", kind: Kind::Message(&ETCDSERVERPB__RESPONSEHEADER), repeated: false, oneof: None },
Field { number: 2, name: "url", json_name: "url", kind: Kind::String, repeated: false, oneof: None },
Field { number: 3, name: "witness_id", json_name: "witnessId", kind: Kind::Uint64, repeated: false, oneof: None },
] };
static GRAVENPB__ADDWITNESSREQUEST: Message = Message { name: "gravenpb.AddWitnessRequest", fields: &[
Field { number: 1, name: "url", json_name: "url", kind: Kind::String, repeated: false, oneof: None },
] };
static GRAVENPB__REPLICASTATUSRESPONSE: Message = Message { name: "gravenpb.ReplicaStatusResponse", fields: &[
Field { number: 201, name: "member_id", json_name: "memberId", kind: Kind::Uint64, repeated: false, oneof: None },
Field { number: 202, name: "is_replica", json_name: "isReplica", kind: Kind::Bool, repeated: false, oneof: None },
Field { number: 203, name: "is_staleness_known", json_name: "isStalenessKnown", kind: Kind::Bool, repeated: false, oneof: None },
Field { number: 204, name: "staleness_ms", json_name: "stalenessMs", kind: Kind::Uint64, repeated: false, oneof: None },
Field { number: 205, name: "is_diverged", json_name: "isDiverged", kind: Kind::Bool, repeated: false, oneof: None },
Field { number: 206, name: "learners", json_name: "learners", kind: Kind::Message(&GRAVENPB__LEARNERLAG), repeated: true, oneof: None },
Field { number: 207, name: "is_over_quota", json_name: "isOverQuota", kind: Kind::Bool, repeated: false, oneof: None },
Field { number: 208, name: "receives_snapshot", json_name: "receivesSnapshot", kind: Kind::Bool, repeated: false, oneof: None },
] };
static GRAVENPB__LEARNERLAG: Message = Message { name: "gravenpb.LearnerLag", fields: &[
Field { number: 1, name: "member_id", json_name: "memberId", kind: Kind::Uint64, repeated: false, oneof: None },
Field { number: 2, name: "lag_entries", json_name: "lagEntries", kind: Kind::Uint64, repeated: false, oneof: None },
Field { number: 3, name: "lag_ms", json_name: "lagMs", kind: Kind::Uint64, repeated: false, oneof: None },
Field { number: 4, name: "is_active", json_name: "isActive", kind: Kind::Bool, repeated: false, oneof: None },
] };
static GRAVENPB__REPLICASTATUSREQUEST: Message = Message { name: "gravenpb.ReplicaStatusRequest", fields: &[
] };
static GRAVENPB__RECORDRESPONSE: Message = Message { name: "gravenpb.RecordResponse", fields: &[
Field { number: 1, name: "header", json_name: "header", kind: Kind::Message(&ETCDSERVERPB__RESPONSEHEADER), repeated: false, oneof: None },
Field { number: 2, name: "members", json_name: "members", kind: Kind::Message(&GRAVENPB__RECORDEDMEMBER), repeated: true, oneof: None },
] };
static GRAVENPB__RECORDEDMEMBER: Message = Message { name: "gravenpb.RecordedMember", fields: &[
Field { number: 1, name: "id", json_name: "id", kind: Kind::Uint64, repeated: false, oneof: None },
Field { number: 2, name: "name", json_name: "name", kind: Kind::String, repeated: false, oneof: None },
Field { number: 3, name: "error", json_name: "error", kind: Kind::String, repeated: false, oneof: None },
Field { number: 4, name: "now_ms", json_name: "nowMs", kind: Kind::Int64, repeated: false, oneof: None },
Field { number: 5, name: "start_ms", json_name: "startMs", kind: Kind::Int64, repeated: false, oneof: None },
Field { number: 6, name: "step_ms", json_name: "stepMs", kind: Kind::Uint64, repeated: false, oneof: None },
Field { number: 7, name: "recorded_ms", json_name: "recordedMs", kind: Kind::Uint64, repeated: true, oneof: None },
Field { number: 8, name: "series", json_name: "series", kind: Kind::Message(&GRAVENPB__RECORDEDSERIES), repeated: true, oneof: None },
Field { number: 9, name: "events", json_name: "events", kind: Kind::Message(&GRAVENPB__RECORDEDEVENT), repeated: true, oneof: None },
Field { number: 10, name: "omitted_events", json_name: "omittedEvents", kind: Kind::Uint64, repeated: false, oneof: None },
Field { number: 11, name: "loads", json_name: "loads", kind: Kind::Message(&GRAVENPB__RECORDEDLOAD), repeated: true, oneof: None },
Field { number: 12, name: "start_checks", json_name: "startChecks", kind: Kind::Message(&GRAVENPB__STARTCHECK), repeated: true, oneof: None },
Field { number: 13, name: "save_error", json_name: "saveError", kind: Kind::String, repeated: false, oneof: None },
Field { number: 14, name: "backup_flags", json_name: "backupFlags", kind: Kind::Message(&GRAVENPB__SETTING), repeated: true, oneof: None },
] };
static GRAVENPB__SETTING: Message = Message { name: "gravenpb.Setting", fields: &[
Field { number: 1, name: "flag", json_name: "flag", kind: Kind::String, repeated: false, oneof: None },
Field { number: 2, name: "value", json_name: "value", kind: Kind::String, repeated: false, oneof: None },
] };
static GRAVENPB__STARTCHECK: Message = Message { name: "gravenpb.StartCheck", fields: &[
Field { number: 1, name: "name", json_name: "name", kind: Kind::String, repeated: false, oneof: None },
Field { number: 2, name: "failed", json_name: "failed", kind: Kind::Bool, repeated: false, oneof: None },
Field { number: 3, name: "error", json_name: "error", kind: Kind::String, repeated: false, oneof: None },
] };
static GRAVENPB__RECORDEDLOAD: Message = Message { name: "gravenpb.RecordedLoad", fields: &[
Field { number: 1, name: "step", json_name: "step", kind: Kind::Uint32, repeated: false, oneof: None },
Field { number: 2, name: "prefix", json_name: "prefix", kind: Kind::Bytes, repeated: false, oneof: None },
Field { number: 3, name: "client", json_name: "client", kind: Kind::Message(&GRAVENPB__CLIENTNAME), repeated: false, oneof: None },
Field { number: 4, name: "sums", json_name: "sums", kind: Kind::Message(&GRAVENPB__TRAFFICSUMS), repeated: false, oneof: None },
] };
static GRAVENPB__TRAFFICSUMS: Message = Message { name: "gravenpb.TrafficSums", fields: &[
Field { number: 1, name: "reads", json_name: "reads", kind: Kind::Uint64, repeated: false, oneof: None },
Field { number: 2, name: "writes", json_name: "writes", kind: Kind::Uint64, repeated: false, oneof: None },
Field { number: 3, name: "read_bytes", json_name: "readBytes", kind: Kind::Uint64, repeated: false, oneof: None },
Field { number: 4, name: "write_bytes", json_name: "writeBytes", kind: Kind::Uint64, repeated: false, oneof: None },
] };
static GRAVENPB__CLIENTNAME: Message = Message { name: "gravenpb.ClientName", fields: &[
Field { number: 1, name: "address", json_name: "address", kind: Kind::String, repeated: false, oneof: None },
Field { number: 2, name: "user", json_name: "user", kind: Kind::String, repeated: false, oneof: None },
] };
static GRAVENPB__RECORDEDEVENT: Message = Message { name: "gravenpb.RecordedEvent", fields: &[
Field { number: 1, name: "time_ms", json_name: "timeMs", kind: Kind::Int64, repeated: false, oneof: None },
Field { number: 2, name: "kind", json_name: "kind", kind: Kind::String, repeated: false, oneof: None },
Field { number: 3, name: "source", json_name: "source", kind: Kind::String, repeated: false, oneof: None },
Field { number: 4, name: "text", json_name: "text", kind: Kind::String, repeated: false, oneof: None },
Field { number: 5, name: "detail", json_name: "detail", kind: Kind::String, repeated: false, oneof: None },
Field { number: 6, name: "count", json_name: "count", kind: Kind::Uint64, repeated: false, oneof: None },
Field { number: 7, name: "last_ms", json_name: "lastMs", kind: Kind::Int64, repeated: false, oneof: None },
] };
static GRAVENPB__RECORDEDSERIES: Message = Message { name: "gravenpb.RecordedSeries", fields: &[
Field { number: 1, name: "name", json_name: "name", kind: Kind::String, repeated: false, oneof: None },
Field { number: 2, name: "label", json_name: "label", kind: Kind::String, repeated: false, oneof: None },
Field { number: 3, name: "kind", json_name: "kind", kind: Kind::Enum(&GRAVENPB__RECORDEDSERIES__KIND), repeated: false, oneof: None },
Field { number: 4, name: "unit", json_name: "unit", kind: Kind::String, repeated: false, oneof: None },
Field { number: 5, name: "values", json_name: "values", kind: Kind::Uint64, repeated: true, oneof: None },
Field { number: 6, name: "counts", json_name: "counts", kind: Kind::Uint64, repeated: true, oneof: None },
Field { number: 7, name: "p99_us", json_name: "p99Us", kind: Kind::Uint64, repeated: true, oneof: None },
] };
static GRAVENPB__RECORDEDSERIES__KIND: Enum = Enum(&[("COUNT", 0), ("LEVEL", 1), ("PEAK", 2), ("LATENCY", 3)]);
static GRAVENPB__RECORDREQUEST: Message = Message { name: "gravenpb.RecordRequest", fields: &[
Field { number: 1, name: "seconds", json_name: "seconds", kind: Kind::Uint32, repeated: false, oneof: None },
Field { number: 2, name: "end_ms", json_name: "endMs", kind: Kind::Int64, repeated: false, oneof: None },
Field { number: 3, name: "step_seconds", json_name: "stepSeconds", kind: Kind::Uint32, repeated: false, oneof: None },
Field { number: 4, name: "series", json_name: "series", kind: Kind::String, repeated: true, oneof: None },
Field { number: 5, name: "with_events", json_name: "withEvents", kind: Kind::Bool, repeated: false, oneof: None },
Field { number: 6, name: "with_loads", json_name: "withLoads", kind: Kind::Bool, repeated: false, oneof: None },
Field { number: 7, name: "with_start_checks", json_name: "withStartChecks", kind: Kind::Bool, repeated: false, oneof: None },
Field { number: 8, name: "all_members", json_name: "allMembers", kind: Kind::Bool, repeated: false, oneof: None },
] };
static GRAVENPB__REVISIONTIMESRESPONSE: Message = Message { name: "gravenpb.RevisionTimesResponse", fields: &[
Field { number: 1, name: "header", json_name: "header", kind: Kind::Message(&ETCDSERVERPB__RESPONSEHEADER), repeated: false, oneof: None },
Field { number: 2, name: "times", json_name: "times", kind: Kind::Message(&GRAVENPB__TIMEBOUNDS), repeated: true, oneof: None },
Field { number: 3, name: "revisions", json_name: "revisions", kind: Kind::Message(&GRAVENPB__REVISIONBOUNDS), repeated: true, oneof: None },
Field { number: 4, name: "now_ms", json_name: "nowMs", kind: Kind::Int64, repeated: false, oneof: None },
] };
static GRAVENPB__REVISIONBOUNDS: Message = Message { name: "gravenpb.RevisionBounds", fields: &[
Field { number: 1, name: "at_least", json_name: "atLeast", kind: Kind::Int64, repeated: false, oneof: None },
Field { number: 2, name: "at_most", json_name: "atMost", kind: Kind::Int64, repeated: false, oneof: None },
] };
static GRAVENPB__TIMEBOUNDS: Message = Message { name: "gravenpb.TimeBounds", fields: &[
Field { number: 1, name: "earliest_ms", json_name: "earliestMs", kind: Kind::Int64, repeated: false, oneof: None },
Field { number: 2, name: "latest_ms", json_name: "latestMs", kind: Kind::Int64, repeated: false, oneof: None },
] };
static GRAVENPB__REVISIONTIMESREQUEST: Message = Message { name: "gravenpb.RevisionTimesRequest", fields: &[
Field { number: 1, name: "revisions", json_name: "revisions", kind: Kind::Int64, repeated: true, oneof: None },
Field { number: 2, name: "times_ms", json_name: "timesMs", kind: Kind::Int64, repeated: true, oneof: None },
] };
static GRAVENPB__SLOWREQUESTSRESPONSE: Message = Message { name: "gravenpb.SlowRequestsResponse", fields: &[
Field { number: 1, name: "header", json_name: "header", kind: Kind::Message(&ETCDSERVERPB__RESPONSEHEADER), repeated: false, oneof: None },
Field { number: 2, name: "requests", json_name: "requests", kind: Kind::Message(&GRAVENPB__SLOWREQUEST), repeated: true, oneof: None },
Field { number: 3, name: "threshold_us", json_name: "thresholdUs", kind: Kind::Uint64, repeated: false, oneof: None },
] };
static GRAVENPB__SLOWREQUEST: Message = Message { name: "gravenpb.SlowRequest", fields: &[
Field { number: 1, name: "time_ms", json_name: "timeMs", kind: Kind::Int64, repeated: false, oneof: None },
Field { number: 2, name: "method", json_name: "method", kind: Kind::String, repeated: false, oneof: None },
Field { number: 3, name: "key", json_name: "key", kind: Kind::Bytes, repeated: false, oneof: None },
Field { number: 4, name: "client", json_name: "client", kind: Kind::Message(&GRAVENPB__CLIENTNAME), repeated: false, oneof: None },
Field { number: 5, name: "response_bytes", json_name: "responseBytes", kind: Kind::Uint64, repeated: false, oneof: None },
Field { number: 6, name: "total_us", json_name: "totalUs", kind: Kind::Uint64, repeated: false, oneof: None },
Field { number: 7, name: "queue_us", json_name: "queueUs", kind: Kind::Uint64, repeated: false, oneof: None },
Field { number: 8, name: "sync_us", json_name: "syncUs", kind: Kind::Uint64, repeated: false, oneof: None },
Field { number: 9, name: "apply_us", json_name: "applyUs", kind: Kind::Uint64, repeated: false, oneof: None },
Field { number: 10, name: "send_us", json_name: "sendUs", kind: Kind::Uint64, repeated: false, oneof: None },
] };
static GRAVENPB__SLOWREQUESTSREQUEST: Message = Message { name: "gravenpb.SlowRequestsRequest", fields: &[
Field { number: 1, name: "limit", json_name: "limit", kind: Kind::Uint32, repeated: false, oneof: None },
] };
static GRAVENPB__CLIENTSRESPONSE: Message = Message { name: "gravenpb.ClientsResponse", fields: &[
Field { number: 1, name: "header", json_name: "header", kind: Kind::Message(&ETCDSERVERPB__RESPONSEHEADER), repeated: false, oneof: None },
Field { number: 2, name: "clients", json_name: "clients", kind: Kind::Message(&GRAVENPB__CLIENTUSAGE), repeated: true, oneof: None },
Field { number: 3, name: "all", json_name: "all", kind: Kind::Message(&GRAVENPB__CLIENTUSAGE), repeated: false, oneof: None },
Field { number: 4, name: "client_count", json_name: "clientCount", kind: Kind::Uint64, repeated: false, oneof: None },
Field { number: 5, name: "recent_ms", json_name: "recentMs", kind: Kind::Uint64, repeated: false, oneof: None },
] };
static GRAVENPB__CLIENTUSAGE: Message = Message { name: "gravenpb.ClientUsage", fields: &[
Field { number: 1, name: "name", json_name: "name", kind: Kind::Message(&GRAVENPB__CLIENTNAME), repeated: false, oneof: None },
Field { number: 2, name: "connections", json_name: "connections", kind: Kind::Uint32, repeated: false, oneof: None },
Field { number: 3, name: "recent", json_name: "recent", kind: Kind::Message(&GRAVENPB__CLIENTSUMS), repeated: false, oneof: None },
Field { number: 4, name: "total", json_name: "total", kind: Kind::Message(&GRAVENPB__CLIENTSUMS), repeated: false, oneof: None },
Field { number: 5, name: "watchers", json_name: "watchers", kind: Kind::Uint64, repeated: false, oneof: None },
Field { number: 6, name: "slow_watchers", json_name: "slowWatchers", kind: Kind::Uint64, repeated: false, oneof: None },
Field { number: 7, name: "watch_lag_revisions", json_name: "watchLagRevisions", kind: Kind::Uint64, repeated: false, oneof: None },
] };
static GRAVENPB__CLIENTSUMS: Message = Message { name: "gravenpb.ClientSums", fields: &[
Field { number: 1, name: "requests", json_name: "requests", kind: Kind::Uint64, repeated: false, oneof: None },
Field { number: 2, name: "errors", json_name: "errors", kind: Kind::Uint64, repeated: false, oneof: None },
Field { number: 3, name: "received_bytes", json_name: "receivedBytes", kind: Kind::Uint64, repeated: false, oneof: None },
Field { number: 4, name: "sent_bytes", json_name: "sentBytes", kind: Kind::Uint64, repeated: false, oneof: None },
Field { number: 5, name: "time_us", json_name: "timeUs", kind: Kind::Uint64, repeated: false, oneof: None },
Field { number: 6, name: "reads", json_name: "reads", kind: Kind::Uint64, repeated: false, oneof: None },
Field { number: 7, name: "read_bytes", json_name: "readBytes", kind: Kind::Uint64, repeated: false, oneof: None },
Field { number: 8, name: "writes", json_name: "writes", kind: Kind::Uint64, repeated: false, oneof: None },
Field { number: 9, name: "write_bytes", json_name: "writeBytes", kind: Kind::Uint64, repeated: false, oneof: None },
Field { number: 10, name: "watch_bytes", json_name: "watchBytes", kind: Kind::Uint64, repeated: false, oneof: None },
] };
static GRAVENPB__CLIENTSREQUEST: Message = Message { name: "gravenpb.ClientsRequest", fields: &[
Field { number: 1, name: "order", json_name: "order", kind: Kind::Enum(&GRAVENPB__CLIENTSREQUEST__ORDER), repeated: false, oneof: None },
Field { number: 2, name: "limit", json_name: "limit", kind: Kind::Uint32, repeated: false, oneof: None },
Field { number: 3, name: "by_connection", json_name: "byConnection", kind: Kind::Bool, repeated: false, oneof: None },
] };
static GRAVENPB__CLIENTSREQUEST__ORDER: Enum = Enum(&[("REQUESTS", 0), ("BYTES", 1), ("TIME", 2), ("WATCHERS", 3), ("LAG", 4), ("READ_BYTES", 5), ("WRITE_BYTES", 6)]);
static GRAVENPB__TRAFFICRESPONSE: Message = Message { name: "gravenpb.TrafficResponse", fields: &[
Field { number: 1, name: "header", json_name: "header", kind: Kind::Message(&ETCDSERVERPB__RESPONSEHEADER), repeated: false, oneof: None },
Field { number: 2, name: "rows", json_name: "rows", kind: Kind::Message(&GRAVENPB__TRAFFICROW), repeated: true, oneof: None },
Field { number: 3, name: "total", json_name: "total", kind: Kind::Message(&GRAVENPB__TRAFFICROW), repeated: false, oneof: None },
Field { number: 4, name: "start_ms", json_name: "startMs", kind: Kind::Int64, repeated: false, oneof: None },
Field { number: 5, name: "duration_ms", json_name: "durationMs", kind: Kind::Uint64, repeated: false, oneof: None },
Field { number: 6, name: "step_ms", json_name: "stepMs", kind: Kind::Uint64, repeated: false, oneof: None },
] };
static GRAVENPB__TRAFFICROW: Message = Message { name: "gravenpb.TrafficRow", fields: &[
Field { number: 1, name: "prefix", json_name: "prefix", kind: Kind::Bytes, repeated: false, oneof: None },
Field { number: 2, name: "sums", json_name: "sums", kind: Kind::Message(&GRAVENPB__TRAFFICSUMS), repeated: false, oneof: None },
Field { number: 3, name: "steps", json_name: "steps", kind: Kind::Message(&GRAVENPB__TRAFFICSUMS), repeated: true, oneof: None },
Field { number: 4, name: "top_client", json_name: "topClient", kind: Kind::Message(&GRAVENPB__CLIENTNAME), repeated: false, oneof: None },
] };
static GRAVENPB__TRAFFICREQUEST: Message = Message { name: "gravenpb.TrafficRequest", fields: &[
Field { number: 1, name: "prefix", json_name: "prefix", kind: Kind::Bytes, repeated: false, oneof: None },
Field { number: 2, name: "separator", json_name: "separator", kind: Kind::Bytes, repeated: false, oneof: None },
Field { number: 3, name: "depth", json_name: "depth", kind: Kind::Uint32, repeated: false, oneof: None },
Field { number: 4, name: "seconds", json_name: "seconds", kind: Kind::Uint32, repeated: false, oneof: None },
Field { number: 5, name: "limit", json_name: "limit", kind: Kind::Uint32, repeated: false, oneof: None },
Field { number: 6, name: "with_steps", json_name: "withSteps", kind: Kind::Bool, repeated: false, oneof: None },
] };
static GRAVENPB__SPACERESPONSE: Message = Message { name: "gravenpb.SpaceResponse", fields: &[
Field { number: 1, name: "header", json_name: "header", kind: Kind::Message(&ETCDSERVERPB__RESPONSEHEADER), repeated: false, oneof: None },
Field { number: 2, name: "children", json_name: "children", kind: Kind::Message(&GRAVENPB__SPACECHILD), repeated: true, oneof: None },
Field { number: 3, name: "next", json_name: "next", kind: Kind::Bytes, repeated: false, oneof: None },
Field { number: 4, name: "total", json_name: "total", kind: Kind::Message(&GRAVENPB__SPACESUMS), repeated: false, oneof: None },
Field { number: 5, name: "direct", json_name: "direct", kind: Kind::Message(&GRAVENPB__SPACESUMS), repeated: false, oneof: None },
Field { number: 6, name: "others", json_name: "others", kind: Kind::Message(&GRAVENPB__SPACESUMS), repeated: false, oneof: None },
Field { number: 7, name: "other_children", json_name: "otherChildren", kind: Kind::Uint64, repeated: false, oneof: None },
Field { number: 8, name: "compact_revision", json_name: "compactRevision", kind: Kind::Int64, repeated: false, oneof: None },
] };
static GRAVENPB__SPACESUMS: Message = Message { name: "gravenpb.SpaceSums", fields: &[
Field { number: 1, name: "keys", json_name: "keys", kind: Kind::Uint64, repeated: false, oneof: None },
Field { number: 2, name: "live_bytes", json_name: "liveBytes", kind: Kind::Uint64, repeated: false, oneof: None },
Field { number: 3, name: "history_bytes", json_name: "historyBytes", kind: Kind::Uint64, repeated: false, oneof: None },
] };
static GRAVENPB__SPACECHILD: Message = Message { name: "gravenpb.SpaceChild", fields: &[
Field { number: 1, name: "name", json_name: "name", kind: Kind::Bytes, repeated: false, oneof: None },
Field { number: 2, name: "is_key", json_name: "isKey", kind: Kind::Bool, repeated: false, oneof: None },
Field { number: 3, name: "sums", json_name: "sums", kind: Kind::Message(&GRAVENPB__SPACESUMS), repeated: false, oneof: None },
] };
static GRAVENPB__SPACEREQUEST: Message = Message { name: "gravenpb.SpaceRequest", fields: &[
Field { number: 1, name: "prefix", json_name: "prefix", kind: Kind::Bytes, repeated: false, oneof: None },
Field { number: 2, name: "separator", json_name: "separator", kind: Kind::Bytes, repeated: false, oneof: None },
Field { number: 3, name: "depth", json_name: "depth", kind: Kind::Uint32, repeated: false, oneof: None },
Field { number: 4, name: "order", json_name: "order", kind: Kind::Enum(&GRAVENPB__SPACEREQUEST__ORDER), repeated: false, oneof: None },
Field { number: 5, name: "limit", json_name: "limit", kind: Kind::Uint32, repeated: false, oneof: None },
Field { number: 6, name: "start", json_name: "start", kind: Kind::Bytes, repeated: false, oneof: None },
Field { number: 7, name: "count_only", json_name: "countOnly", kind: Kind::Bool, repeated: false, oneof: None },
] };
static GRAVENPB__SPACEREQUEST__ORDER: Enum = Enum(&[("SIZE", 0), ("KEY", 1)]);
static GRAVENPB__DRYRUNLIMITRESPONSE: Message = Message { name: "gravenpb.DryRunLimitResponse", fields: &[
Field { number: 1, name: "header", json_name: "header", kind: Kind::Message(&ETCDSERVERPB__RESPONSEHEADER), repeated: false, oneof: None },
Field { number: 2, name: "steps", json_name: "steps", kind: Kind::Message(&GRAVENPB__LIMITSTEP), repeated: true, oneof: None },
Field { number: 3, name: "step_seconds", json_name: "stepSeconds", kind: Kind::Uint64, repeated: false, oneof: None },
Field { number: 4, name: "sizes", json_name: "sizes", kind: Kind::Message(&GRAVENPB__LIMITUSAGE), repeated: true, oneof: None },
Field { number: 5, name: "risk", json_name: "risk", kind: Kind::String, repeated: false, oneof: None },
] };
static GRAVENPB__LIMITUSAGE: Message = Message { name: "gravenpb.LimitUsage", fields: &[
Field { number: 1, name: "bound", json_name: "bound", kind: Kind::Message(&GRAVENPB__LIMITBOUND), repeated: false, oneof: None },
Field { number: 2, name: "used", json_name: "used", kind: Kind::Uint64, repeated: false, oneof: None },
Field { number: 3, name: "child", json_name: "child", kind: Kind::Bytes, repeated: false, oneof: None },
Field { number: 4, name: "rejected", json_name: "rejected", kind: Kind::Uint64, repeated: false, oneof: None },
Field { number: 5, name: "rejected_here", json_name: "rejectedHere", kind: Kind::Uint64, repeated: false, oneof: None },
] };
static GRAVENPB__LIMITBOUND: Message = Message { name: "gravenpb.LimitBound", fields: &[
Field { number: 1, name: "measure", json_name: "measure", kind: Kind::Enum(&GRAVENPB__LIMITBOUND__MEASURE), repeated: false, oneof: None },
Field { number: 2, name: "max", json_name: "max", kind: Kind::Uint64, repeated: false, oneof: None },
] };
static GRAVENPB__LIMITBOUND__MEASURE: Enum = Enum(&[("WRITES", 0), ("WRITE_BYTES", 1), ("READ_BYTES", 2), ("BYTES", 3), ("KEYS", 4)]);
static GRAVENPB__LIMITSTEP: Message = Message { name: "gravenpb.LimitStep", fields: &[
Field { number: 1, name: "loads", json_name: "loads", kind: Kind::Message(&GRAVENPB__LOADFACTS), repeated: true, oneof: None },
] };
static GRAVENPB__LOADFACTS: Message = Message { name: "gravenpb.LoadFacts", fields: &[
Field { number: 1, name: "prefix", json_name: "prefix", kind: Kind::Bytes, repeated: false, oneof: None },
Field { number: 2, name: "client", json_name: "client", kind: Kind::String, repeated: false, oneof: None },
Field { number: 3, name: "reads", json_name: "reads", kind: Kind::Uint64, repeated: false, oneof: None },
Field { number: 4, name: "read_bytes", json_name: "readBytes", kind: Kind::Uint64, repeated: false, oneof: None },
Field { number: 5, name: "writes", json_name: "writes", kind: Kind::Uint64, repeated: false, oneof: None },
Field { number: 6, name: "write_bytes", json_name: "writeBytes", kind: Kind::Uint64, repeated: false, oneof: None },
] };
static GRAVENPB__DRYRUNLIMITREQUEST: Message = Message { name: "gravenpb.DryRunLimitRequest", fields: &[
Field { number: 1, name: "target", json_name: "target", kind: Kind::Message(&GRAVENPB__LIMITTARGET), repeated: false, oneof: None },
Field { number: 2, name: "bounds", json_name: "bounds", kind: Kind::Message(&GRAVENPB__LIMITBOUND), repeated: true, oneof: None },
Field { number: 3, name: "with_sizes", json_name: "withSizes", kind: Kind::Bool, repeated: false, oneof: None },
] };
static GRAVENPB__LIMITTARGET: Message = Message { name: "gravenpb.LimitTarget", fields: &[
Field { number: 1, name: "name", json_name: "name", kind: Kind::Bytes, repeated: false, oneof: None },
Field { number: 2, name: "scope", json_name: "scope", kind: Kind::Enum(&GRAVENPB__LIMITTARGET__SCOPE), repeated: false, oneof: None },
Field { number: 3, name: "depth", json_name: "depth", kind: Kind::Uint32, repeated: false, oneof: None },
Field { number: 4, name: "separator", json_name: "separator", kind: Kind::Bytes, repeated: false, oneof: None },
] };
static GRAVENPB__LIMITTARGET__SCOPE: Enum = Enum(&[("PREFIX", 0), ("EACH_CHILD", 1), ("EACH_KEY", 2), ("KEY", 3), ("CLIENT", 4)]);
static GRAVENPB__LIMITEXPIRIESRESPONSE: Message = Message { name: "gravenpb.LimitExpiriesResponse", fields: &[
Field { number: 1, name: "header", json_name: "header", kind: Kind::Message(&ETCDSERVERPB__RESPONSEHEADER), repeated: false, oneof: None },
Field { number: 2, name: "expiries", json_name: "expiries", kind: Kind::Message(&GRAVENPB__LIMITEXPIRY), repeated: true, oneof: None },
] };
static GRAVENPB__LIMITEXPIRY: Message = Message { name: "gravenpb.LimitExpiry", fields: &[
Field { number: 1, name: "id", json_name: "id", kind: Kind::String, repeated: false, oneof: None },
Field { number: 2, name: "bound", json_name: "bound", kind: Kind::Message(&GRAVENPB__LIMITBOUND), repeated: false, oneof: None },
Field { number: 3, name: "expires_at", json_name: "expiresAt", kind: Kind::Uint64, repeated: false, oneof: None },
Field { number: 4, name: "remaining_seconds", json_name: "remainingSeconds", kind: Kind::Uint64, repeated: false, oneof: None },
Field { number: 5, name: "permanent", json_name: "permanent", kind: Kind::Message(&GRAVENPB__LIMITBOUND), repeated: false, oneof: None },
] };
static GRAVENPB__LIMITEXPIRIESREQUEST: Message = Message { name: "gravenpb.LimitExpiriesRequest", fields: &[
Field { number: 1, name: "linearizable", json_name: "linearizable", kind: Kind::Bool, repeated: false, oneof: None },
] };
static GRAVENPB__LISTLIMITSRESPONSE: Message = Message { name: "gravenpb.ListLimitsResponse", fields: &[
Field { number: 1, name: "header", json_name: "header", kind: Kind::Message(&ETCDSERVERPB__RESPONSEHEADER), repeated: false, oneof: None },
Field { number: 2, name: "limits", json_name: "limits", kind: Kind::Message(&GRAVENPB__LIMITSTATUS), repeated: true, oneof: None },
] };
static GRAVENPB__LIMITSTATUS: Message = Message { name: "gravenpb.LimitStatus", fields: &[
Field { number: 1, name: "id", json_name: "id", kind: Kind::String, repeated: false, oneof: None },
Field { number: 2, name: "target", json_name: "target", kind: Kind::Message(&GRAVENPB__LIMITTARGET), repeated: false, oneof: None },
Field { number: 3, name: "description", json_name: "description", kind: Kind::String, repeated: false, oneof: None },
Field { number: 4, name: "usage", json_name: "usage", kind: Kind::Message(&GRAVENPB__LIMITUSAGE), repeated: true, oneof: None },
] };
static GRAVENPB__LISTLIMITSREQUEST: Message = Message { name: "gravenpb.ListLimitsRequest", fields: &[
] };
static GRAVENPB__REMOVELIMITRESPONSE: Message = Message { name: "gravenpb.RemoveLimitResponse", fields: &[
Field { number: 1, name: "header", json_name: "header", kind: Kind::Message(&ETCDSERVERPB__RESPONSEHEADER), repeated: false, oneof: None },
Field { number: 2, name: "removed", json_name: "removed", kind: Kind::Bool, repeated: false, oneof: None },
] };
static GRAVENPB__REMOVELIMITREQUEST: Message = Message { name: "gravenpb.RemoveLimitRequest", fields: &[
Field { number: 1, name: "target", json_name: "target", kind: Kind::Message(&GRAVENPB__LIMITTARGET), repeated: false, oneof: None },
] };
static GRAVENPB__SETLIMITRESPONSE: Message = Message { name: "gravenpb.SetLimitResponse", fields: &[
Field { number: 1, name: "header", json_name: "header", kind: Kind::Message(&ETCDSERVERPB__RESPONSEHEADER), repeated: false, oneof: None },
Field { number: 2, name: "limit", json_name: "limit", kind: Kind::Message(&GRAVENPB__LIMITSTATUS), repeated: false, oneof: None },
Field { number: 3, name: "may_have_etcd", json_name: "mayHaveEtcd", kind: Kind::Bool, repeated: false, oneof: None },
Field { number: 4, name: "accepts_unnamed_clients", json_name: "acceptsUnnamedClients", kind: Kind::Bool, repeated: false, oneof: None },
] };
static GRAVENPB__SETEXPIRINGLIMITREQUEST: Message = Message { name: "gravenpb.SetExpiringLimitRequest", fields: &[
Field { number: 1, name: "limit", json_name: "limit", kind: Kind::Message(&GRAVENPB__SETLIMITREQUEST), repeated: false, oneof: None },
Field { number: 2, name: "seconds", json_name: "seconds", kind: Kind::Uint64, repeated: false, oneof: None },
] };
static GRAVENPB__SETLIMITREQUEST: Message = Message { name: "gravenpb.SetLimitRequest", fields: &[
Field { number: 1, name: "target", json_name: "target", kind: Kind::Message(&GRAVENPB__LIMITTARGET), repeated: false, oneof: None },
Field { number: 2, name: "bounds", json_name: "bounds", kind: Kind::Message(&GRAVENPB__LIMITBOUND), repeated: true, oneof: None },
Field { number: 3, name: "confirmed", json_name: "confirmed", kind: Kind::Bool, repeated: false, oneof: None },
] };
static GRAVENPB__DECODERESPONSE: Message = Message { name: "gravenpb.DecodeResponse", fields: &[
Field { number: 1, name: "api_version", json_name: "apiVersion", kind: Kind::String, repeated: false, oneof: None },
Field { number: 2, name: "kind", json_name: "kind", kind: Kind::String, repeated: false, oneof: None },
Field { number: 3, name: "namespace", json_name: "namespace", kind: Kind::String, repeated: false, oneof: None },
Field { number: 4, name: "name", json_name: "name", kind: Kind::String, repeated: false, oneof: None },
Field { number: 5, name: "yaml", json_name: "yaml", kind: Kind::String, repeated: false, oneof: None },
Field { number: 6, name: "full_yaml", json_name: "fullYaml", kind: Kind::String, repeated: false, oneof: None },
Field { number: 7, name: "error", json_name: "error", kind: Kind::String, repeated: false, oneof: None },
] };
static GRAVENPB__DECODEREQUEST: Message = Message { name: "gravenpb.DecodeRequest", fields: &[
Field { number: 1, name: "value", json_name: "value", kind: Kind::Bytes, repeated: false, oneof: None },
] };
static GRAVENPB__DELETIONSRESPONSE: Message = Message { name: "gravenpb.DeletionsResponse", fields: &[
Field { number: 1, name: "header", json_name: "header", kind: Kind::Message(&ETCDSERVERPB__RESPONSEHEADER), repeated: false, oneof: None },
Field { number: 2, name: "deletions", json_name: "deletions", kind: Kind::Message(&GRAVENPB__DELETIONSUMMARY), repeated: true, oneof: None },
Field { number: 3, name: "omitted", json_name: "omitted", kind: Kind::Uint64, repeated: false, oneof: None },
Field { number: 4, name: "first_revision", json_name: "firstRevision", kind: Kind::Int64, repeated: false, oneof: None },
Field { number: 5, name: "is_incomplete", json_name: "isIncomplete", kind: Kind::Bool, repeated: false, oneof: None },
] };
static GRAVENPB__DELETIONSUMMARY: Message = Message { name: "gravenpb.DeletionSummary", fields: &[
Field { number: 1, name: "id", json_name: "id", kind: Kind::String, repeated: false, oneof: None },
Field { number: 2, name: "revision", json_name: "revision", kind: Kind::Int64, repeated: false, oneof: None },
Field { number: 3, name: "time_ms", json_name: "timeMs", kind: Kind::Int64, repeated: false, oneof: None },
Field { number: 4, name: "kind", json_name: "kind", kind: Kind::String, repeated: false, oneof: None },
Field { number: 5, name: "title", json_name: "title", kind: Kind::String, repeated: false, oneof: None },
Field { number: 6, name: "keys", json_name: "keys", kind: Kind::Uint64, repeated: false, oneof: None },
Field { number: 7, name: "is_recreated", json_name: "isRecreated", kind: Kind::Bool, repeated: false, oneof: None },
] };
static GRAVENPB__DELETIONSREQUEST: Message = Message { name: "gravenpb.DeletionsRequest", fields: &[
Field { number: 1, name: "limit", json_name: "limit", kind: Kind::Uint32, repeated: false, oneof: None },
Field { number: 2, name: "key", json_name: "key", kind: Kind::Bytes, repeated: false, oneof: None },
Field { number: 3, name: "revision", json_name: "revision", kind: Kind::Int64, repeated: false, oneof: None },
] };
static GRAVENPB__CHANGESRESPONSE: Message = Message { name: "gravenpb.ChangesResponse", fields: &[
Field { number: 1, name: "header", json_name: "header", kind: Kind::Message(&ETCDSERVERPB__RESPONSEHEADER), repeated: false, oneof: None },
Field { number: 2, name: "changes", json_name: "changes", kind: Kind::Message(&GRAVENPB__REVISIONCHANGE), repeated: true, oneof: None },
Field { number: 3, name: "next", json_name: "next", kind: Kind::Int64, repeated: false, oneof: None },
Field { number: 4, name: "compact_revision", json_name: "compactRevision", kind: Kind::Int64, repeated: false, oneof: None },
] };
static GRAVENPB__REVISIONCHANGE: Message = Message { name: "gravenpb.RevisionChange", fields: &[
Field { number: 1, name: "revision", json_name: "revision", kind: Kind::Int64, repeated: false, oneof: None },
Field { number: 2, name: "prefix", json_name: "prefix", kind: Kind::Bytes, repeated: false, oneof: None },
Field { number: 3, name: "is_key", json_name: "isKey", kind: Kind::Bool, repeated: false, oneof: None },
Field { number: 4, name: "puts", json_name: "puts", kind: Kind::Uint64, repeated: false, oneof: None },
Field { number: 5, name: "deletions", json_name: "deletions", kind: Kind::Uint64, repeated: false, oneof: None },
] };
static GRAVENPB__CHANGESREQUEST: Message = Message { name: "gravenpb.ChangesRequest", fields: &[
Field { number: 1, name: "prefix", json_name: "prefix", kind: Kind::Bytes, repeated: false, oneof: None },
Field { number: 2, name: "after_revision", json_name: "afterRevision", kind: Kind::Int64, repeated: false, oneof: None },
Field { number: 3, name: "before_revision", json_name: "beforeRevision", kind: Kind::Int64, repeated: false, oneof: None },
Field { number: 4, name: "limit", json_name: "limit", kind: Kind::Uint32, repeated: false, oneof: None },
Field { number: 5, name: "budget_ms", json_name: "budgetMs", kind: Kind::Uint32, repeated: false, oneof: None },
] };
static GRAVENPB__HISTORYRESPONSE: Message = Message { name: "gravenpb.HistoryResponse", fields: &[
Field { number: 1, name: "header", json_name: "header", kind: Kind::Message(&ETCDSERVERPB__RESPONSEHEADER), repeated: false, oneof: None },
Field { number: 2, name: "versions", json_name: "versions", kind: Kind::Message(&GRAVENPB__KEYVERSION), repeated: true, oneof: None },
Field { number: 3, name: "more", json_name: "more", kind: Kind::Bool, repeated: false, oneof: None },
Field { number: 4, name: "compact_revision", json_name: "compactRevision", kind: Kind::Int64, repeated: false, oneof: None },
Field { number: 5, name: "is_secret", json_name: "isSecret", kind: Kind::Bool, repeated: false, oneof: None },
] };
static GRAVENPB__KEYVERSION: Message = Message { name: "gravenpb.KeyVersion", fields: &[
Field { number: 1, name: "revision", json_name: "revision", kind: Kind::Int64, repeated: false, oneof: None },
Field { number: 2, name: "is_deletion", json_name: "isDeletion", kind: Kind::Bool, repeated: false, oneof: None },
Field { number: 3, name: "create_revision", json_name: "createRevision", kind: Kind::Int64, repeated: false, oneof: None },
Field { number: 4, name: "version", json_name: "version", kind: Kind::Int64, repeated: false, oneof: None },
Field { number: 5, name: "lease", json_name: "lease", kind: Kind::Int64, repeated: false, oneof: None },
Field { number: 6, name: "value_bytes", json_name: "valueBytes", kind: Kind::Uint64, repeated: false, oneof: None },
] };
static GRAVENPB__HISTORYREQUEST: Message = Message { name: "gravenpb.HistoryRequest", fields: &[
Field { number: 1, name: "key", json_name: "key", kind: Kind::Bytes, repeated: false, oneof: None },
Field { number: 2, name: "before_revision", json_name: "beforeRevision", kind: Kind::Int64, repeated: false, oneof: None },
Field { number: 3, name: "limit", json_name: "limit", kind: Kind::Uint32, repeated: false, oneof: None },
] };
static GRAVENPB__SEARCHRESPONSE: Message = Message { name: "gravenpb.SearchResponse", fields: &[
Field { number: 1, name: "header", json_name: "header", kind: Kind::Message(&ETCDSERVERPB__RESPONSEHEADER), repeated: false, oneof: None },
Field { number: 2, name: "matches", json_name: "matches", kind: Kind::Message(&GRAVENPB__SEARCHMATCH), repeated: true, oneof: None },
Field { number: 3, name: "next", json_name: "next", kind: Kind::Bytes, repeated: false, oneof: None },
Field { number: 4, name: "searched_keys", json_name: "searchedKeys", kind: Kind::Uint64, repeated: false, oneof: None },
Field { number: 5, name: "remaining_keys", json_name: "remainingKeys", kind: Kind::Uint64, repeated: false, oneof: None },
Field { number: 6, name: "skipped_secrets", json_name: "skippedSecrets", kind: Kind::Uint64, repeated: false, oneof: None },
] };
static GRAVENPB__SEARCHMATCH: Message = Message { name: "gravenpb.SearchMatch", fields: &[
Field { number: 1, name: "key", json_name: "key", kind: Kind::Bytes, repeated: false, oneof: None },
Field { number: 2, name: "mod_revision", json_name: "modRevision", kind: Kind::Int64, repeated: false, oneof: None },
Field { number: 3, name: "excerpt", json_name: "excerpt", kind: Kind::Bytes, repeated: false, oneof: None },
] };
static GRAVENPB__SEARCHREQUEST: Message = Message { name: "gravenpb.SearchRequest", fields: &[
Field { number: 1, name: "text", json_name: "text", kind: Kind::Bytes, repeated: false, oneof: None },
Field { number: 2, name: "prefix", json_name: "prefix", kind: Kind::Bytes, repeated: false, oneof: None },
Field { number: 3, name: "scope", json_name: "scope", kind: Kind::Enum(&GRAVENPB__SEARCHREQUEST__SCOPE), repeated: false, oneof: None },
Field { number: 4, name: "include_secrets", json_name: "includeSecrets", kind: Kind::Bool, repeated: false, oneof: None },
Field { number: 5, name: "start", json_name: "start", kind: Kind::Bytes, repeated: false, oneof: None },
Field { number: 6, name: "limit", json_name: "limit", kind: Kind::Uint32, repeated: false, oneof: None },
Field { number: 7, name: "budget_ms", json_name: "budgetMs", kind: Kind::Uint32, repeated: false, oneof: None },
] };
static GRAVENPB__SEARCHREQUEST__SCOPE: Enum = Enum(&[("KEYS_AND_VALUES", 0), ("KEYS", 1)]);
static GRAVENPB__EXPLAINRESPONSE: Message = Message { name: "gravenpb.ExplainResponse", fields: &[
Field { number: 1, name: "header", json_name: "header", kind: Kind::Message(&ETCDSERVERPB__RESPONSEHEADER), repeated: false, oneof: None },
Field { number: 2, name: "members", json_name: "members", kind: Kind::Message(&GRAVENPB__MEMBERREPORT), repeated: true, oneof: None },
Field { number: 3, name: "findings", json_name: "findings", kind: Kind::Message(&GRAVENPB__BRIEFFINDING), repeated: true, oneof: None },
] };
static GRAVENPB__BRIEFFINDING: Message = Message { name: "gravenpb.BriefFinding", fields: &[
Field { number: 1, name: "severity", json_name: "severity", kind: Kind::Enum(&GRAVENPB__FINDING__SEVERITY), repeated: false, oneof: None },
Field { number: 2, name: "code", json_name: "code", kind: Kind::String, repeated: false, oneof: None },
Field { number: 3, name: "members", json_name: "members", kind: Kind::Uint64, repeated: true, oneof: None },
Field { number: 4, name: "cause", json_name: "cause", kind: Kind::String, repeated: false, oneof: None },
Field { number: 5, name: "remedy", json_name: "remedy", kind: Kind::String, repeated: false, oneof: None },
Field { number: 6, name: "evidence", json_name: "evidence", kind: Kind::String, repeated: true, oneof: None },
Field { number: 7, name: "since_ms", json_name: "sinceMs", kind: Kind::Int64, repeated: false, oneof: None },
Field { number: 8, name: "until_ms", json_name: "untilMs", kind: Kind::Int64, repeated: false, oneof: None },
] };
static GRAVENPB__FINDING__SEVERITY: Enum = Enum(&[("NOTE", 0), ("WARNING", 1), ("CRITICAL", 2)]);
static GRAVENPB__MEMBERREPORT: Message = Message { name: "gravenpb.MemberReport", fields: &[
Field { number: 1, name: "id", json_name: "id", kind: Kind::Uint64, repeated: false, oneof: None },
Field { number: 2, name: "name", json_name: "name", kind: Kind::String, repeated: false, oneof: None },
Field { number: 3, name: "peer_urls", json_name: "peerUrls", kind: Kind::String, repeated: true, oneof: None },
Field { number: 4, name: "client_urls", json_name: "clientUrls", kind: Kind::String, repeated: true, oneof: None },
Field { number: 5, name: "is_learner", json_name: "isLearner", kind: Kind::Bool, repeated: false, oneof: None },
Field { number: 6, name: "is_leader", json_name: "isLeader", kind: Kind::Bool, repeated: false, oneof: None },
Field { number: 7, name: "lag_entries", json_name: "lagEntries", kind: Kind::Uint64, repeated: false, oneof: None },
Field { number: 8, name: "facts", json_name: "facts", kind: Kind::Message(&GRAVENPB__MEMBERFACTS), repeated: false, oneof: None },
Field { number: 9, name: "error", json_name: "error", kind: Kind::String, repeated: false, oneof: None },
Field { number: 10, name: "probe", json_name: "probe", kind: Kind::Enum(&GRAVENPB__MEMBERREPORT__PROBE), repeated: false, oneof: None },
] };
static GRAVENPB__MEMBERREPORT__PROBE: Enum = Enum(&[("NONE", 0), ("SILENT", 1), ("UNRESOLVED", 2), ("REFUSED", 3), ("OTHER_CLUSTER", 4)]);
static GRAVENPB__MEMBERFACTS: Message = Message { name: "gravenpb.MemberFacts", fields: &[
Field { number: 1, name: "member_id", json_name: "memberId", kind: Kind::Uint64, repeated: false, oneof: None },
Field { number: 2, name: "cluster_id", json_name: "clusterId", kind: Kind::Uint64, repeated: false, oneof: None },
Field { number: 3, name: "graven_version", json_name: "gravenVersion", kind: Kind::String, repeated: false, oneof: None },
Field { number: 4, name: "etcd_version", json_name: "etcdVersion", kind: Kind::String, repeated: false, oneof: None },
Field { number: 5, name: "cluster_version", json_name: "clusterVersion", kind: Kind::String, repeated: false, oneof: None },
Field { number: 6, name: "downgrade_version", json_name: "downgradeVersion", kind: Kind::String, repeated: false, oneof: None },
Field { number: 7, name: "time_ms", json_name: "timeMs", kind: Kind::Int64, repeated: false, oneof: None },
Field { number: 8, name: "uptime_ms", json_name: "uptimeMs", kind: Kind::Uint64, repeated: false, oneof: None },
Field { number: 9, name: "advertised_peer_urls", json_name: "advertisedPeerUrls", kind: Kind::String, repeated: true, oneof: None },
Field { number: 10, name: "leader", json_name: "leader", kind: Kind::Uint64, repeated: false, oneof: None },
Field { number: 11, name: "term", json_name: "term", kind: Kind::Uint64, repeated: false, oneof: None },
Field { number: 12, name: "commit_index", json_name: "commitIndex", kind: Kind::Uint64, repeated: false, oneof: None },
Field { number: 13, name: "applied_index", json_name: "appliedIndex", kind: Kind::Uint64, repeated: false, oneof: None },
Field { number: 14, name: "is_lagging", json_name: "isLagging", kind: Kind::Bool, repeated: false, oneof: None },
Field { number: 15, name: "peers", json_name: "peers", kind: Kind::Message(&GRAVENPB__PEERFACTS), repeated: true, oneof: None },
Field { number: 16, name: "alarms", json_name: "alarms", kind: Kind::Message(&GRAVENPB__ALARMFACTS), repeated: true, oneof: None },
Field { number: 17, name: "revision", json_name: "revision", kind: Kind::Int64, repeated: false, oneof: None },
Field { number: 18, name: "compact_revision", json_name: "compactRevision", kind: Kind::Int64, repeated: false, oneof: None },
Field { number: 19, name: "compacted_at_ms", json_name: "compactedAtMs", kind: Kind::Int64, repeated: false, oneof: None },
Field { number: 20, name: "has_auto_compaction", json_name: "hasAutoCompaction", kind: Kind::Bool, repeated: false, oneof: None },
Field { number: 21, name: "keys", json_name: "keys", kind: Kind::Uint64, repeated: false, oneof: None },
Field { number: 22, name: "file_bytes", json_name: "fileBytes", kind: Kind::Uint64, repeated: false, oneof: None },
Field { number: 23, name: "in_use_bytes", json_name: "inUseBytes", kind: Kind::Uint64, repeated: false, oneof: None },
Field { number: 24, name: "quota_bytes", json_name: "quotaBytes", kind: Kind::Uint64, repeated: false, oneof: None },
Field { number: 25, name: "quota_used_bytes", json_name: "quotaUsedBytes", kind: Kind::Uint64, repeated: false, oneof: None },
Field { number: 26, name: "disk_bytes", json_name: "diskBytes", kind: Kind::Uint64, repeated: false, oneof: None },
Field { number: 27, name: "disk_free_bytes", json_name: "diskFreeBytes", kind: Kind::Uint64, repeated: false, oneof: None },
Field { number: 28, name: "is_disk_full", json_name: "isDiskFull", kind: Kind::Bool, repeated: false, oneof: None },
Field { number: 29, name: "stall_ms", json_name: "stallMs", kind: Kind::Uint64, repeated: false, oneof: None },
Field { number: 30, name: "corruptions", json_name: "corruptions", kind: Kind::Uint64, repeated: false, oneof: None },
Field { number: 31, name: "repaired_at_ms", json_name: "repairedAtMs", kind: Kind::Int64, repeated: false, oneof: None },
Field { number: 32, name: "open_files", json_name: "openFiles", kind: Kind::Uint64, repeated: false, oneof: None },
Field { number: 33, name: "max_open_files", json_name: "maxOpenFiles", kind: Kind::Uint64, repeated: false, oneof: None },
Field { number: 34, name: "watchers", json_name: "watchers", kind: Kind::Uint64, repeated: false, oneof: None },
Field { number: 35, name: "certificates", json_name: "certificates", kind: Kind::Message(&GRAVENPB__CERTIFICATEFACTS), repeated: true, oneof: None },
Field { number: 36, name: "backup", json_name: "backup", kind: Kind::Message(&GRAVENPB__BACKUPFACTS), repeated: false, oneof: None },
Field { number: 37, name: "recent", json_name: "recent", kind: Kind::Message(&GRAVENPB__RECENTFACTS), repeated: false, oneof: None },
Field { number: 38, name: "loads", json_name: "loads", kind: Kind::Message(&GRAVENPB__LOADFACTS), repeated: true, oneof: None },
Field { number: 39, name: "slow_watchers", json_name: "slowWatchers", kind: Kind::Message(&GRAVENPB__WATCHERFACTS), repeated: true, oneof: None },
Field { number: 40, name: "replica", json_name: "replica", kind: Kind::Message(&GRAVENPB__REPLICAFACTS), repeated: false, oneof: None },
Field { number: 41, name: "witness", json_name: "witness", kind: Kind::Message(&GRAVENPB__WITNESSFACTS), repeated: false, oneof: None },
] };
static GRAVENPB__WITNESSFACTS: Message = Message { name: "gravenpb.WitnessFacts", fields: &[
Field { number: 1, name: "is_alone", json_name: "isAlone", kind: Kind::Bool, repeated: false, oneof: None },
Field { number: 2, name: "is_refused", json_name: "isRefused", kind: Kind::Bool, repeated: false, oneof: None },
Field { number: 3, name: "is_unreachable", json_name: "isUnreachable", kind: Kind::Bool, repeated: false, oneof: None },
Field { number: 4, name: "is_changed", json_name: "isChanged", kind: Kind::Bool, repeated: false, oneof: None },
] };
static GRAVENPB__REPLICAFACTS: Message = Message { name: "gravenpb.ReplicaFacts", fields: &[
Field { number: 1, name: "lag_ms", json_name: "lagMs", kind: Kind::Uint64, repeated: false, oneof: Some("gravenpb.ReplicaFacts._lag_ms") },
Field { number: 2, name: "is_diverged", json_name: "isDiverged", kind: Kind::Bool, repeated: false, oneof: None },
Field { number: 3, name: "is_over_quota", json_name: "isOverQuota", kind: Kind::Bool, repeated: false, oneof: None },
] };
static GRAVENPB__WATCHERFACTS: Message = Message { name: "gravenpb.WatcherFacts", fields: &[
Field { number: 1, name: "client", json_name: "client", kind: Kind::String, repeated: false, oneof: None },
Field { number: 2, name: "watchers", json_name: "watchers", kind: Kind::Uint64, repeated: false, oneof: None },
Field { number: 3, name: "lag_revisions", json_name: "lagRevisions", kind: Kind::Uint64, repeated: false, oneof: None },
] };
static GRAVENPB__RECENTFACTS: Message = Message { name: "gravenpb.RecentFacts", fields: &[
Field { number: 1, name: "window_ms", json_name: "windowMs", kind: Kind::Uint64, repeated: false, oneof: None },
Field { number: 2, name: "syncs", json_name: "syncs", kind: Kind::Uint64, repeated: false, oneof: None },
Field { number: 3, name: "sync_p50_us", json_name: "syncP50Us", kind: Kind::Uint64, repeated: false, oneof: None },
Field { number: 4, name: "sync_p99_us", json_name: "syncP99Us", kind: Kind::Uint64, repeated: false, oneof: None },
Field { number: 5, name: "stalled_syncs", json_name: "stalledSyncs", kind: Kind::Uint64, repeated: false, oneof: None },
Field { number: 6, name: "growth_bytes", json_name: "growthBytes", kind: Kind::Int64, repeated: false, oneof: None },
Field { number: 7, name: "revisions", json_name: "revisions", kind: Kind::Uint64, repeated: false, oneof: None },
Field { number: 8, name: "rejected_for_memory", json_name: "rejectedForMemory", kind: Kind::Uint64, repeated: false, oneof: None },
Field { number: 9, name: "rejected_logins", json_name: "rejectedLogins", kind: Kind::Uint64, repeated: false, oneof: None },
Field { number: 10, name: "slow_watchers_ms", json_name: "slowWatchersMs", kind: Kind::Uint64, repeated: false, oneof: None },
Field { number: 11, name: "leader_changes", json_name: "leaderChanges", kind: Kind::Uint64, repeated: false, oneof: None },
] };
static GRAVENPB__BACKUPFACTS: Message = Message { name: "gravenpb.BackupFacts", fields: &[
Field { number: 1, name: "is_restorable", json_name: "isRestorable", kind: Kind::Bool, repeated: false, oneof: None },
Field { number: 2, name: "age_ms", json_name: "ageMs", kind: Kind::Uint64, repeated: false, oneof: None },
Field { number: 3, name: "revision", json_name: "revision", kind: Kind::Int64, repeated: false, oneof: None },
Field { number: 4, name: "max_lag_ms", json_name: "maxLagMs", kind: Kind::Uint64, repeated: false, oneof: None },
Field { number: 5, name: "failures", json_name: "failures", kind: Kind::Uint64, repeated: false, oneof: None },
] };
static GRAVENPB__CERTIFICATEFACTS: Message = Message { name: "gravenpb.CertificateFacts", fields: &[
Field { number: 1, name: "file", json_name: "file", kind: Kind::String, repeated: false, oneof: None },
Field { number: 2, name: "common_name", json_name: "commonName", kind: Kind::String, repeated: false, oneof: None },
Field { number: 3, name: "expires_at_ms", json_name: "expiresAtMs", kind: Kind::Int64, repeated: false, oneof: None },
] };
static GRAVENPB__ALARMFACTS: Message = Message { name: "gravenpb.AlarmFacts", fields: &[
Field { number: 1, name: "member_id", json_name: "memberId", kind: Kind::Uint64, repeated: false, oneof: None },
Field { number: 2, name: "name", json_name: "name", kind: Kind::String, repeated: false, oneof: None },
] };
static GRAVENPB__PEERFACTS: Message = Message { name: "gravenpb.PeerFacts", fields: &[
Field { number: 1, name: "id", json_name: "id", kind: Kind::Uint64, repeated: false, oneof: None },
Field { number: 2, name: "is_connected", json_name: "isConnected", kind: Kind::Bool, repeated: false, oneof: None },
Field { number: 3, name: "is_active", json_name: "isActive", kind: Kind::Bool, repeated: false, oneof: None },
Field { number: 4, name: "clock_drift_ms", json_name: "clockDriftMs", kind: Kind::Int64, repeated: false, oneof: None },
Field { number: 5, name: "url_error", json_name: "urlError", kind: Kind::String, repeated: false, oneof: None },
] };
static GRAVENPB__DIAGNOSEREQUEST: Message = Message { name: "gravenpb.DiagnoseRequest", fields: &[
] };
static GRAVENPB__EXAMINERESPONSE: Message = Message { name: "gravenpb.ExamineResponse", fields: &[
Field { number: 1, name: "diagnosis", json_name: "diagnosis", kind: Kind::Message(&GRAVENPB__DIAGNOSERESPONSE), repeated: false, oneof: None },
Field { number: 2, name: "details", json_name: "details", kind: Kind::Message(&GRAVENPB__MEMBERDETAILS), repeated: true, oneof: None },
] };
static GRAVENPB__MEMBERDETAILS: Message = Message { name: "gravenpb.MemberDetails", fields: &[
Field { number: 101, name: "member_id", json_name: "memberId", kind: Kind::Uint64, repeated: false, oneof: None },
Field { number: 102, name: "settings", json_name: "settings", kind: Kind::Message(&GRAVENPB__SETTING), repeated: true, oneof: None },
Field { number: 103, name: "forces_new_cluster", json_name: "forcesNewCluster", kind: Kind::Bool, repeated: false, oneof: None },
Field { number: 104, name: "temporary_file_system", json_name: "temporaryFileSystem", kind: Kind::String, repeated: false, oneof: None },
Field { number: 105, name: "client_ports", json_name: "clientPorts", kind: Kind::String, repeated: true, oneof: None },
Field { number: 106, name: "paused_ms", json_name: "pausedMs", kind: Kind::Uint64, repeated: false, oneof: None },
Field { number: 107, name: "leader_losses", json_name: "leaderLosses", kind: Kind::Uint64, repeated: false, oneof: None },
Field { number: 108, name: "rejected_connections", json_name: "rejectedConnections", kind: Kind::Message(&GRAVENPB__REJECTEDCONNECTIONS), repeated: true, oneof: None },
Field { number: 109, name: "failed_requests", json_name: "failedRequests", kind: Kind::Message(&GRAVENPB__FAILEDREQUESTS), repeated: true, oneof: None },
Field { number: 110, name: "file_system_without_journal", json_name: "fileSystemWithoutJournal", kind: Kind::String, repeated: false, oneof: None },
Field { number: 201, name: "transfers", json_name: "transfers", kind: Kind::Message(&GRAVENPB__FINDING), repeated: true, oneof: None },
Field { number: 203, name: "throttling", json_name: "throttling", kind: Kind::Message(&GRAVENPB__THROTTLING), repeated: true, oneof: None },
] };
static GRAVENPB__THROTTLING: Message = Message { name: "gravenpb.Throttling", fields: &[
Field { number: 1, name: "resource", json_name: "resource", kind: Kind::String, repeated: false, oneof: None },
Field { number: 2, name: "limit", json_name: "limit", kind: Kind::String, repeated: false, oneof: None },
Field { number: 3, name: "throttled_ms", json_name: "throttledMs", kind: Kind::Uint64, repeated: false, oneof: None },
] };
static GRAVENPB__FINDING: Message = Message { name: "gravenpb.Finding", fields: &[
Field { number: 1, name: "severity", json_name: "severity", kind: Kind::Enum(&GRAVENPB__FINDING__SEVERITY), repeated: false, oneof: None },
Field { number: 2, name: "code", json_name: "code", kind: Kind::String, repeated: false, oneof: None },
Field { number: 3, name: "members", json_name: "members", kind: Kind::Uint64, repeated: true, oneof: None },
Field { number: 4, name: "cause", json_name: "cause", kind: Kind::String, repeated: false, oneof: None },
Field { number: 5, name: "remedy", json_name: "remedy", kind: Kind::String, repeated: false, oneof: None },
] };
static GRAVENPB__FAILEDREQUESTS: Message = Message { name: "gravenpb.FailedRequests", fields: &[
Field { number: 1, name: "method", json_name: "method", kind: Kind::String, repeated: false, oneof: None },
Field { number: 2, name: "code", json_name: "code", kind: Kind::String, repeated: false, oneof: None },
Field { number: 3, name: "count", json_name: "count", kind: Kind::Uint64, repeated: false, oneof: None },
] };
static GRAVENPB__REJECTEDCONNECTIONS: Message = Message { name: "gravenpb.RejectedConnections", fields: &[
Field { number: 1, name: "is_peer_port", json_name: "isPeerPort", kind: Kind::Bool, repeated: false, oneof: None },
Field { number: 2, name: "address", json_name: "address", kind: Kind::String, repeated: false, oneof: None },
Field { number: 3, name: "count", json_name: "count", kind: Kind::Uint64, repeated: false, oneof: None },
Field { number: 4, name: "last_error", json_name: "lastError", kind: Kind::String, repeated: false, oneof: None },
] };
static GRAVENPB__DIAGNOSERESPONSE: Message = Message { name: "gravenpb.DiagnoseResponse", fields: &[
Field { number: 1, name: "header", json_name: "header", kind: Kind::Message(&ETCDSERVERPB__RESPONSEHEADER), repeated: false, oneof: None },
Field { number: 2, name: "members", json_name: "members", kind: Kind::Message(&GRAVENPB__MEMBERREPORT), repeated: true, oneof: None },
Field { number: 3, name: "findings", json_name: "findings", kind: Kind::Message(&GRAVENPB__FINDING), repeated: true, oneof: None },
] };
static GRAVENPB__VERSIONRESPONSE: Message = Message { name: "gravenpb.VersionResponse", fields: &[
Field { number: 1, name: "version", json_name: "version", kind: Kind::String, repeated: false, oneof: None },
] };
static GRAVENPB__VERSIONREQUEST: Message = Message { name: "gravenpb.VersionRequest", fields: &[
] };

// The responses as the JSON gateway writes them, with the fields that the page reads. The .proto files describe them.

/** A 64-bit integer in decimal. */
export type Int = string;
export type Base64 = string;
/** The gateway omits every field that has its default value. */
type Message<Fields> = Partial<Fields>;

type Header = Message<{ cluster_id: Int; member_id: Int; revision: Int }>;
type Response<Fields> = Message<Fields & { header: Header }>;

export type MemberFacts = Message<{
  graven_version: string;
  uptime_ms: Int;
  term: Int;
  revision: Int;
  keys: Int;
  watchers: Int;
  quota_bytes: Int;
  quota_used_bytes: Int;
  in_use_bytes: Int;
  replica: Message<{ lag_ms: Int; is_diverged: boolean }>;
  witness: Message<{ is_alone: boolean; is_refused: boolean }>;
  backup: Message<{ is_restorable: boolean; age_ms: Int }>;
  recent: Message<{ syncs: Int; sync_p50_us: Int; sync_p99_us: Int }>;
}>;
export type MemberReport = Message<{
  id: Int;
  name: string;
  is_learner: boolean;
  is_leader: boolean;
  lag_entries: Int;
  facts: MemberFacts;
  error: string;
}>;
export type Finding = Message<{
  severity: "WARNING" | "CRITICAL";
  code: string;
  cause: string;
  remedy: string;
  evidence: string[];
  since_ms: Int;
  until_ms: Int;
}>;

export type SpaceSums = Message<{ keys: Int; live_bytes: Int; history_bytes: Int }>;
export type SpaceChild = Message<{ name: Base64; is_key: boolean; sums: SpaceSums }>;
export type TrafficSums = Message<{ reads: Int; writes: Int; read_bytes: Int; write_bytes: Int }>;
export type ClientName = Message<{ address: string; user: string }>;
export type TrafficRow = Message<{ prefix: Base64; sums: TrafficSums; steps: TrafficSums[]; top_client: ClientName }>;
export type ClientUsage = Message<{
  name: ClientName;
  connections: number;
  watchers: Int;
  watch_lag_revisions: Int;
  recent: Message<{ requests: Int; errors: Int; received_bytes: Int; sent_bytes: Int; time_us: Int }>;
}>;
export type SlowRequest = Message<{
  time_ms: Int;
  method: string;
  key: Base64;
  client: ClientName;
  response_bytes: Int;
  total_us: Int;
  queue_us: Int;
  sync_us: Int;
  apply_us: Int;
  send_us: Int;
}>;

export type SearchMatch = Message<{ key: Base64; excerpt: Base64 }>;
export type KeyVersion = Message<{ revision: Int; is_deletion: boolean; version: Int; lease: Int; value_bytes: Int }>;
export type RevisionChange = Message<{ revision: Int; prefix: Base64; is_key: boolean; puts: Int; deletions: Int }>;

type LimitBound = Message<{ measure: "WRITES" | "WRITE_BYTES" | "READ_BYTES" | "BYTES" | "KEYS"; max: Int }>;
type LimitUsage = Message<{ bound: LimitBound; used: Int; child: Base64; rejected: Int }>;
export type LimitStatus = Message<{ id: string; description: string; usage: LimitUsage[] }>;
export type LimitExpiry = Message<{ id: string; bound: LimitBound; remaining_seconds: Int }>;

export type DeletionSummary = Message<{
  id: string;
  revision: Int;
  time_ms: Int;
  title: string;
  keys: Int;
  is_recreated: boolean;
}>;

export type RecordedSeries = Message<{ name: string; label: string; values: Int[]; counts: Int[]; p99_us: Int[] }>;
export type RecordedEvent = Message<{
  time_ms: Int;
  kind: string;
  source: string;
  text: string;
  detail: string;
  count: Int;
  last_ms: Int;
}>;
export type RecordedMember = Message<{
  id: Int;
  name: string;
  error: string;
  now_ms: Int;
  start_ms: Int;
  step_ms: Int;
  recorded_ms: Int[];
  series: RecordedSeries[];
  events: RecordedEvent[];
  omitted_events: Int;
}>;

/** By the name of the call below `api/`. */
export interface Responses {
  login: Response<{ token: string }>;
  range: Response<{ kvs: Message<{ value: Base64 }>[] }>;
  decode: Message<Record<"api_version" | "kind" | "namespace" | "name" | "yaml" | "full_yaml" | "error", string>>;
  explain: Response<{ members: MemberReport[]; findings: Finding[] }>;
  search: Response<{
    matches: SearchMatch[];
    next: Base64;
    searched_keys: Int;
    remaining_keys: Int;
    skipped_secrets: Int;
  }>;
  history: Response<{ versions: KeyVersion[]; more: boolean; compact_revision: Int; is_secret: boolean }>;
  changes: Response<{ changes: RevisionChange[]; next: Int; compact_revision: Int }>;
  deletions: Response<{ deletions: DeletionSummary[]; omitted: Int; first_revision: Int; is_incomplete: boolean }>;
  record: Response<{ members: RecordedMember[] }>;
  space: Response<{ children: SpaceChild[]; next: Base64; total: SpaceSums; direct: SpaceSums; others: SpaceSums }>;
  traffic: Response<{ rows: TrafficRow[]; total: TrafficRow; start_ms: Int; duration_ms: Int; step_ms: Int }>;
  clients: Response<{ clients: ClientUsage[]; all: ClientUsage; client_count: Int; recent_ms: Int }>;
  limits: Response<{ limits: LimitStatus[] }>;
  "limit-expiries": Response<{ expiries: LimitExpiry[] }>;
  "slow-requests": Response<{ requests: SlowRequest[]; threshold_us: Int }>;
  "revision-times": Response<{ times: Message<{ earliest_ms: Int; latest_ms: Int }>[] }>;
}

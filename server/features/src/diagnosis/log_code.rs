//! What a warning or an error means for a diagnosis. Its call site gives the code as the name of the event, which the log
//! does not show: `warn!(name: "starting", ...)`. The diagnostic record has it in the event's source.

use server_base::admin_api::gravenpb::RecordedEvent;

/// The class of a log line.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogCode {
    /// A healthy member may log it.
    Routine,
    /// About a single slow request. The latencies tell whether it matters.
    SlowRequest,
    /// Expected near the start of any member, until the members have found each other.
    Starting,
    /// Always a symptom.
    Other,
}

const NAMES: [(&str, LogCode); 4] = [
    ("routine", LogCode::Routine),
    ("slow-request", LogCode::SlowRequest),
    ("starting", LogCode::Starting),
    ("corrupt-record", LogCode::Other),
];

impl LogCode {
    /// The source of a line at `caller`, whose event has this name.
    pub fn source(caller: &str, name: &str) -> String {
        format!("{caller} [{}]", if NAMES.iter().any(|(known, _)| *known == name) { name } else { "other" })
    }

    /// Also returns the line's caller.
    pub(crate) fn of(event: &RecordedEvent) -> (LogCode, &str) {
        let Some((caller, name)) = event.source.strip_suffix(']').and_then(|rest| rest.rsplit_once(" ["))
        else {
            return (of_older_member(&event.text.to_lowercase()), &event.source);
        };
        (NAMES.iter().find(|(known, _)| *known == name).map_or(LogCode::Other, |(_, code)| *code), caller)
    }
}

/// These are the texts of the releases without codes. The text is empty for a caller who may not read it.
fn of_older_member(text: &str) -> LogCode {
    let has = |words: &[&str]| words.iter().any(|word| text.contains(word));
    let routine = [
        "a durable-write method of the log",
        "serving client traffic insecurely",
        "the server is using default name",
        "the data directory is open to group",
        "grpc service status changed",
        "running without an optional system call",
    ];
    if routine.iter().any(|start| text.starts_with(start)) {
        LogCode::Routine
    } else if has(&["took too long", "request stats", "slow fdatasync", "slow write"]) {
        LogCode::SlowRequest
    } else if text.is_empty()
        || has(&["peer", "member", "leader", "prober", "index", "health", "version", "torn"])
    {
        LogCode::Starting
    } else {
        LogCode::Other
    }
}

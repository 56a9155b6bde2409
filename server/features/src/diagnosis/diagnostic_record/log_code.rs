//! What a warning or an error means for a diagnosis. Its call site gives the code as the name of the event, which the
//! log does not show: `warn!(name: "starting", ...)`. The diagnostic record has it in the event's source.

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
            // The stored record of an earlier release has no codes. Its routine lines are all near a start.
            return (LogCode::Starting, &event.source);
        };
        (NAMES.iter().find(|(known, _)| *known == name).map_or(LogCode::Other, |(_, code)| *code), caller)
    }
}

//! Log lines for stderr, each a JSON object in etcd's format.

use std::time::SystemTime;

use chrono::{DateTime, SecondsFormat, Utc};

use super::print::object_of_texts;

/// Includes the newline. Omits `logger` if it is empty.
pub(crate) fn line(level: &str, logger: &str, message: &str, fields: &[(&str, &str)]) -> String {
    let time = timestamp(SystemTime::now());
    let logger = (!logger.is_empty()).then_some(("logger", logger));
    let head = [("level", level), ("ts", &time)].into_iter().chain(logger).chain([("msg", message)]);
    object_of_texts(head.chain(fields.iter().copied()))
}

/// UTC with microseconds.
fn timestamp(time: SystemTime) -> String {
    DateTime::<Utc>::from(time).to_rfc3339_opts(SecondsFormat::Micros, true)
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, UNIX_EPOCH};

    use super::*;

    #[test]
    fn timestamps() {
        for (seconds, expected) in [
            (0, "1970-01-01T00:00:00.000000Z"),
            (951_782_400, "2000-02-29T00:00:00.000000Z"),
            (1_763_690_357, "2025-11-21T01:59:17.000000Z"),
            (4_107_542_399, "2100-02-28T23:59:59.000000Z"),
        ] {
            assert_eq!(timestamp(UNIX_EPOCH + Duration::from_secs(seconds)), expected);
        }
    }
}

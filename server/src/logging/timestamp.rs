//! UTC timestamps for log lines and rotated files.

use std::time::{SystemTime, UNIX_EPOCH};

use chrono::{DateTime, Utc};

/// With microseconds: `2025-01-31T10:11:12.123456Z`.
pub(crate) fn for_line(time: SystemTime) -> String {
    format(time, "%Y-%m-%dT%H:%M:%S%.6fZ")
}

/// Without colons, and sorting by time: `2025-01-31T10-11-12.123`.
pub(super) fn for_file_name(time: SystemTime) -> String {
    format(time, "%Y-%m-%dT%H-%M-%S%.3f")
}

fn format(time: SystemTime, pattern: &str) -> String {
    DateTime::<Utc>::from(time.max(UNIX_EPOCH)).format(pattern).to_string()
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn timestamps() {
        let cases = [
            (0, 0, "1970-01-01T00:00:00.000000Z"),
            (951_782_399, 999_999, "2000-02-28T23:59:59.999999Z"),
            (951_782_400, 0, "2000-02-29T00:00:00.000000Z"),
            (1_738_318_272, 123_456, "2025-01-31T10:11:12.123456Z"),
            (4_102_444_800, 1, "2100-01-01T00:00:00.000001Z"),
        ];
        for (secs, micros, text) in cases {
            let at = UNIX_EPOCH + Duration::from_secs(secs) + Duration::from_micros(micros);
            assert_eq!(for_line(at), text);
        }
    }

    #[test]
    fn names_of_files_have_no_colons() {
        let at = UNIX_EPOCH + Duration::from_micros(1_738_318_272_123_456);
        assert_eq!(for_file_name(at), "2025-01-31T10-11-12.123");
    }
}

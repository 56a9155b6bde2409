//! Continues short writes. A file system that fills up first accepts part of a write, and reports `ENOSPC` only for the
//! rest.

use std::io;

/// Calls `write` with the count written so far, until all `bytes` are written or it makes no progress. Returns the
/// count.
pub(super) fn write_all(
    bytes: usize,
    mut write: impl FnMut(usize) -> io::Result<usize>,
) -> io::Result<usize> {
    let mut written = 0;
    while written < bytes {
        match write(written)? {
            0 => break,
            more => written += more,
        }
    }
    Ok(written)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Accepts `at_once` bytes a call, and `space` bytes in total.
    fn write_on(space: usize, at_once: usize, bytes: usize) -> io::Result<usize> {
        let mut taken = 0;
        let result = write_all(bytes, |from| {
            assert_eq!(from, taken, "continues after the written bytes");
            let more = at_once.min(bytes - from).min(space - taken);
            taken += more;
            if more == 0 { Err(io::ErrorKind::StorageFull.into()) } else { Ok(more) }
        });
        assert!(result.is_err() || taken == bytes);
        result
    }

    #[test]
    fn continues_a_short_write_until_an_error() {
        assert_eq!(write_on(100, 100, 100).unwrap(), 100);
        assert_eq!(write_on(100, 30, 100).unwrap(), 100);
        assert_eq!(write_on(60, 30, 100).unwrap_err().kind(), io::ErrorKind::StorageFull);
        assert_eq!(
            write_all(100, |from| Ok(50 - from.min(50))).unwrap(),
            50,
            "stops when there is no progress"
        );
    }
}

//! Groups keys by their prefixes, as a file system groups paths.

pub(super) const DEFAULT_SEPARATOR: u8 = b'/';

/// How the keys below one prefix are grouped into children.
#[derive(Clone, Copy)]
pub(crate) struct Grouping {
    pub(crate) prefix_len: usize,
    pub(crate) separator: u8,
    pub(crate) depth: usize,
}

impl Grouping {
    /// Takes the fields of a request.
    pub(crate) fn new(prefix: &[u8], separator: &[u8], depth: u32) -> Grouping {
        let separator = separator.first().copied().unwrap_or(DEFAULT_SEPARATOR);
        Grouping { prefix_len: prefix.len(), separator, depth: depth.max(1) as usize }
    }

    /// The length of the child that contains `key`, and whether it has the full depth. It is the length of the prefix if
    /// no separator follows.
    #[inline]
    pub(crate) fn child_len(&self, key: &[u8]) -> (usize, bool) {
        let mut len = self.prefix_len;
        for _ in 0..self.depth {
            match key[len..].iter().position(|byte| *byte == self.separator) {
                Some(at) => len += at + 1,
                None => return (len, false),
            }
        }
        (len, true)
    }

    /// The child that contains `key`, or the key itself if no separator follows the prefix.
    pub(crate) fn child_or_key<'k>(&self, key: &'k [u8]) -> &'k [u8] {
        match self.child_len(key).0 {
            len if len == self.prefix_len => key,
            len => &key[..len],
        }
    }
}

#[inline]
pub(super) fn common_len(one: &[u8], other: &[u8]) -> usize {
    one.iter().zip(other).take_while(|(one, other)| one == other).count()
}

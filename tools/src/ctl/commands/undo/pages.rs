//! Reads the keys below a prefix at one revision, in order and a page at a time.

use api::etcdserverpb as pb;
use api::mvccpb::KeyValue;
use bytes::Bytes;
use engine::{KeyRange, View};
use prost::Message as _;

use super::super::history::{COMPACTED, Prefix};
use crate::cli::Exit;

const PAGE_BYTES: usize = 4 << 20;
const FIRST_PAGE_KEYS: usize = 16;
const MAX_PAGE_KEYS: usize = 2000;

pub(super) struct Pages<'a> {
    prefix: &'a Prefix<'a>,
    /// `None` reads from the cluster.
    view: Option<&'a View>,
    revision: i64,
    keys_only: bool,
    page: std::vec::IntoIter<KeyValue>,
    /// Where the next page begins. `None` after the last one.
    next: Option<Bytes>,
    /// A member limits the keys of a response, not its bytes. So this follows the sizes seen so far.
    limit: usize,
}

impl<'a> Pages<'a> {
    pub(super) fn new(prefix: &'a Prefix<'a>, view: Option<&'a View>, revision: i64) -> Pages<'a> {
        let (page, next) = (Vec::new().into_iter(), Some(prefix.key.clone()));
        Pages { prefix, view, revision, keys_only: false, page, next, limit: FIRST_PAGE_KEYS }
    }

    pub(super) fn without_values(self) -> Pages<'a> {
        Pages { keys_only: true, ..self }
    }

    pub(super) fn next(&mut self) -> Result<Option<KeyValue>, Exit> {
        self.peek()?;
        Ok(self.page.next())
    }

    pub(super) fn peek(&mut self) -> Result<Option<&KeyValue>, Exit> {
        if let Some(key) = self.next.take_if(|_| self.page.as_slice().is_empty()) {
            let (page, has_more) = match self.view {
                Some(view) => self.read_view(view, key).map_err(Exit::error)?,
                None => self.read_cluster(key)?,
            };
            let has_more = has_more && !self.prefix.range_end.is_empty();
            self.next = page.last().filter(|_| has_more).map(|last| [&last.key[..], b"\0"].concat().into());
            self.page = page.into_iter();
        }
        Ok(self.page.as_slice().first())
    }

    /// Takes the entry that `peek` has returned, if it has this key.
    pub(super) fn take(&mut self, key: &[u8]) -> Option<KeyValue> {
        self.page.as_slice().first().filter(|kv| kv.key == key)?;
        self.page.next()
    }

    fn read_cluster(&mut self, key: Bytes) -> Result<(Vec<KeyValue>, bool), Exit> {
        let (range_end, revision, keys_only) = (self.prefix.range_end.clone(), self.revision, self.keys_only);
        let mut request = pb::RangeRequest { key, range_end, revision, keys_only, ..Default::default() };
        loop {
            request.limit = self.limit as i64;
            match self.prefix.range(&request) {
                Ok(response) => {
                    let fitting = PAGE_BYTES * response.kvs.len() / response.encoded_len().max(1);
                    self.limit = fitting.clamp(1, MAX_PAGE_KEYS.min(self.limit * 4));
                    return Ok((response.kvs, response.more));
                }
                Err(failure) if failure.has_code(tonic::Code::ResourceExhausted) && self.limit > 1 => {
                    self.limit = self.limit.div_ceil(8);
                }
                Err(failure) if failure.has_message(COMPACTED) => {
                    return Err(Exit::error(format_args!(
                        "revision {revision} is compacted: take the state from --backup-url or --snapshot, or run the \
                         command again if it has one of them or --deletion"
                    )));
                }
                Err(failure) => return Err(Exit::error(failure)),
            }
        }
    }

    fn read_view(&self, view: &View, key: Bytes) -> Result<(Vec<KeyValue>, bool), engine::Error> {
        let mut range = view.range(&KeyRange::from_etcd(key, self.prefix.range_end.clone()), self.revision);
        let (mut page, mut bytes) = (Vec::new(), 0);
        while let Some(item) = range.try_next()? {
            let kv = KeyValue {
                key: Bytes::copy_from_slice(item.key),
                value: match self.keys_only {
                    true => Bytes::new(),
                    false => Bytes::copy_from_slice(&item.read_key_value(&mut Vec::new())?.value),
                },
                create_revision: item.head.create,
                mod_revision: item.head.modified,
                version: item.head.version,
                lease: item.head.lease,
            };
            bytes += kv.encoded_len();
            page.push(kv);
            if bytes >= PAGE_BYTES || page.len() == MAX_PAGE_KEYS {
                return Ok((page, true));
            }
        }
        Ok((page, false))
    }
}

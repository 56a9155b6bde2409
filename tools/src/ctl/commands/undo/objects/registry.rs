//! Reads Kubernetes' objects at one revision. The API server stores them under these keys:
//!
//! ```text
//! /registry/pods/shop/web-0                   /registry/persistentvolumes/pv-1
//! /registry/services/specs/shop/web
//! /registry/example.com/widgets/shop/blue     /registry/example.com/tenants/shop
//! ```

use std::collections::HashSet;

use api::mvccpb::KeyValue;
use bytes::Bytes;
use engine::View;
use server_base::kubernetes::ObjectKey;

use super::super::pages::Pages;
use super::super::source::Source;
use super::object::{Metadata, Object};
use crate::cli::Exit;
use crate::ctl::commands::history::Prefix;
use crate::ctl::range::{Extent, prefix_end};
use crate::ctl::session::Session;

/// Paths are relative to the root.
pub(super) struct Registry<'a> {
    pub(super) session: &'a Session,
    root: &'a str,
    /// `None` reads from the cluster.
    view: Option<&'a View>,
    pub(super) revision: i64,
}

/// A resource that has objects.
pub(super) struct Resource {
    /// Such as `pods` or `example.com/widgets`.
    pub(super) path: String,
    pub(super) is_namespaced: bool,
}

impl<'a> Registry<'a> {
    pub(super) fn earlier(session: &'a Session, root: &'a str, source: &'a Source) -> Registry<'a> {
        Registry { session, root, view: source.view.as_ref(), revision: source.revision }
    }

    pub(super) fn current(key: &Prefix<'a>, root: &'a str) -> Result<Registry<'a>, Exit> {
        Ok(Registry { session: key.session, root, view: None, revision: key.header()?.revision })
    }

    /// The same keys at an earlier revision.
    pub(super) fn at(&self, revision: i64) -> Registry<'a> {
        Registry { revision: revision.min(self.revision), ..*self }
    }

    /// Reads a few keys of each resource, however many it has.
    pub(super) fn resources(&self) -> Result<Vec<Resource>, Exit> {
        let (mut rest, mut resources) = (self.range("", Extent::Prefix), Vec::new());
        while let Some(kv) = self.pages(&rest).without_values().next()? {
            rest.key = match ObjectKey::parse(self.root.as_bytes(), &kv.key) {
                Some(ObjectKey { path, namespace, .. }) => {
                    resources.push(Resource { path: path.to_owned(), is_namespaced: !namespace.is_empty() });
                    prefix_end(format!("{}{path}/", self.root).as_bytes())
                }
                None => [&kv.key[..], b"\0"].concat().into(),
            };
        }
        Ok(resources)
    }

    pub(super) fn get(&self, path: &str) -> Result<Option<Object>, Exit> {
        self.get_key(format!("{}{path}", self.root).as_bytes())
    }

    pub(super) fn get_key(&self, key: &[u8]) -> Result<Option<Object>, Exit> {
        let key = Prefix::new(self.session, key, Extent::One);
        Ok(self.pages(&key).next()?.and_then(|kv| self.object(kv)))
    }

    pub(super) fn for_each(&self, path: &str, mut each: impl FnMut(Object)) -> Result<(), Exit> {
        self.scan(path, |kv| {
            self.object(kv).into_iter().for_each(&mut each);
            true
        })
    }

    /// Passes the keys below `path` to `each`, while it returns true.
    pub(super) fn scan(&self, path: &str, mut each: impl FnMut(KeyValue) -> bool) -> Result<(), Exit> {
        let range = self.range(&format!("{path}/"), Extent::Prefix);
        let mut pages = self.pages(&range);
        while pages.next()?.is_some_and(&mut each) {}
        Ok(())
    }

    pub(super) fn keys(&self, path: &str) -> Result<HashSet<Bytes>, Exit> {
        let range = self.range(&format!("{path}/"), Extent::Prefix);
        let mut pages = self.pages(&range).without_values();
        std::iter::from_fn(|| pages.next().transpose()).map(|kv| Ok(kv?.key)).collect()
    }

    fn range(&self, path: &str, extent: Extent<'_>) -> Prefix<'a> {
        Prefix::new(self.session, format!("{}{path}", self.root).as_bytes(), extent)
    }

    fn pages<'p>(&'p self, range: &'p Prefix<'p>) -> Pages<'p> {
        Pages::new(range, self.view, self.revision)
    }

    /// `None` if this is not the key of an object.
    pub(super) fn object(&self, kv: KeyValue) -> Option<Object> {
        let key = ObjectKey::parse(self.root.as_bytes(), &kv.key)?;
        let [path, namespace, name] = [key.path, key.namespace, key.name].map(str::to_owned);
        let (resource, metadata) = (key.resource(), Metadata::of(&kv.value));
        Some(Object { resource, path, namespace, name, metadata, kv })
    }
}

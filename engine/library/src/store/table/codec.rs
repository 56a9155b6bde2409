//! The conversion between a table's types and the bytes of its keyspace, with errors that name the key.

use std::any::type_name;
use std::borrow::Cow;
use std::fmt;
use std::marker::PhantomData;
use std::sync::Arc;

use super::key::{self, AsKey, Key};
use super::value::{AsValue, BorrowedValue, Value, ValueError, short_type_name};
use crate::{Error, Keyspace, Result};

/// It does not hold the keyspace, because iterators and watchers must not keep the store open.
pub(super) struct Codec<K, V> {
    /// What the store's keys have before the keyspace's.
    prefix: Arc<str>,
    /// A function's result, so that a table is `Send` and `Sync` whatever its types are.
    types: PhantomData<fn() -> (K, V)>,
}

impl<K, V> Codec<K, V> {
    pub(super) fn new(keyspace: &Keyspace) -> Codec<K, V> {
        Codec { prefix: format!("{}/", keyspace.name()).into(), types: PhantomData }
    }

    fn store_key(&self, key: &[u8]) -> Vec<u8> {
        [self.prefix.as_bytes(), key].concat()
    }
}

impl<K: Key, V: Value> Codec<K, V> {
    pub(super) fn encode_key(&self, key: impl AsKey<K>) -> Vec<u8> {
        key::encode::<K>(&key).finish()
    }

    /// The key and the value of a put.
    pub(super) fn encode_pair<'v>(
        &self,
        key: impl AsKey<K>,
        value: &'v impl AsValue<V>,
    ) -> Result<(Vec<u8>, Cow<'v, [u8]>)> {
        let key = key::encode::<K>(&key).finish_for_put();
        let key = key
            .map_err(|cause| Error::InvalidArgument { reason: format!("cannot encode the key: {cause}") })?;
        let value = value.encode_value().map_err(|cause| {
            let key = self.store_key(&key);
            let reason = format!("cannot encode the value for the key \"{}\": {cause}", key.escape_ascii());
            Error::InvalidArgument { reason }
        })?;
        Ok((key, value))
    }

    pub(super) fn decode_key(&self, key: &[u8]) -> Result<K> {
        key::decode(key).map_err(|cause| Error::Decode {
            key: self.store_key(key),
            reason: format!("the key is not a valid {}: {cause}", short_type_name::<K>()),
        })
    }

    /// `key` is encoded, and only for the error.
    pub(super) fn decode_value(&self, key: &[u8], value: &[u8]) -> Result<V> {
        V::decode(value).map_err(|cause| self.invalid_value(key, &cause))
    }

    pub(super) fn borrow_value<'v>(&self, key: &[u8], value: &'v [u8]) -> Result<V::Borrowed<'v>>
    where
        V: BorrowedValue,
    {
        V::decode_borrowed(value).map_err(|cause| self.invalid_value(key, &cause))
    }

    fn invalid_value(&self, key: &[u8], cause: &ValueError) -> Error {
        let reason = format!("the value is not a valid {}: {cause}", short_type_name::<V>());
        Error::Decode { key: self.store_key(key), reason }
    }

    pub(super) fn decode_pair(&self, key: &[u8], value: &[u8]) -> Result<(K, V)> {
        Ok((self.decode_key(key)?, self.decode_value(key, value)?))
    }
}

impl<K, V> Clone for Codec<K, V> {
    fn clone(&self) -> Codec<K, V> {
        Codec { prefix: Arc::clone(&self.prefix), types: PhantomData }
    }
}

impl<K, V> fmt::Debug for Codec<K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "<{}, {}>", type_name::<K>(), type_name::<V>())
    }
}

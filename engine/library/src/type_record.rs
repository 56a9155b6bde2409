//! The record of a table's types.
//!
//! A record is an ordinary key (`reserved.rs`), so a batch makes it atomic with the table's first put, and backups and
//! servers keep it without a new format. Its value is the name of the key type, a line feed, and that of the value
//! type. For each pair of types that a migration has converted, the old and the new such text follow, each after a zero
//! byte. Up to 0.6.0 the names had no paths, and a table could have entries without a record.
//!
//! Types are compared without their modules, so that a type may move. A path counts only to tell the two types of a
//! migration apart, as in one from `v1::User` to `v2::User`.
//!
//! A check rarely needs a lookup. A read remembers the revision of its last check, and the committer whether any record
//! can have changed since its own (`member/commit.rs`).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64};

use engine::{Contents, Head, Item};

use crate::{Error, Result, Revision, reserved};

const SEPARATOR: char = '\n';
const BEFORE_MIGRATION: u8 = 0;

/// The record that a table with certain types has.
#[derive(Debug)]
pub(crate) struct TypeRecord {
    pub(crate) table: Box<str>,
    pub(crate) key: Vec<u8>,
    /// The types, and the migrations that the table had when it was opened.
    pub(crate) value: Vec<u8>,
    /// The table's prefix and the types, so that the records of one table are neighbors in [`TypeRecords`].
    id: Arc<[u8]>,
    /// The table had no record when it was opened, and entries of other types.
    pub(crate) misfit: Option<Error>,
    /// The revision of the last successful check. It is negative unless the store had the record.
    pub(crate) checked_revision: AtomicI64,
    /// The committer's epoch in which the store has this record, or 0.
    pub(crate) epoch: AtomicU64,
}

impl TypeRecord {
    pub(crate) fn new(table: &str, key_type: &str, value_type: &str) -> TypeRecord {
        let value = format!("{key_type}{SEPARATOR}{value_type}");
        TypeRecord {
            table: table.into(),
            key: reserved::record_key(table),
            id: format!("{table}/{value}").as_bytes().into(),
            value: value.into_bytes(),
            misfit: None,
            checked_revision: AtomicI64::new(0),
            epoch: AtomicU64::new(0),
        }
    }

    fn types(&self) -> &[u8] {
        split_migrations(&self.value).0
    }

    /// Takes the migrations of a record's value.
    pub(crate) fn with_migrations_of(self, stored: &[u8]) -> TypeRecord {
        TypeRecord { value: [self.types(), split_migrations(stored).1].concat(), ..self }
    }

    /// The value that replaces `stored` if the entries get these types without a conversion. A migration away from them
    /// is then due again.
    pub(crate) fn replacing(&self, stored: &[u8]) -> Vec<u8> {
        encode(self.types(), migrations(stored).filter(|[old, _]| !have_same_names(old, self.types())))
    }

    /// Whether the record's key has a value. Fails if that has other types.
    pub(crate) fn is_stored(&self, stored: Option<&[u8]>) -> Result<bool> {
        stored.map_or(Ok(false), |stored| check_types(&self.table, stored, &self.value).map(|()| true))
    }

    /// A copy of the value of the record's key.
    pub(crate) fn read(
        &self,
        contents: Contents<'_>,
        at: Revision,
    ) -> Result<Option<Vec<u8>>, engine::Error> {
        let Some(item) = contents.get_for_value(&self.key, at)? else { return Ok(None) };
        Ok(Some(item.read_key_value(&mut Vec::new())?.value.to_vec()))
    }
}

/// Fails unless the record's value `stored` has the types of the [`TypeRecord::value`] `given`.
pub(crate) fn check_types(table: &str, stored: &[u8], given: &[u8]) -> Result<()> {
    let (stored_types, given_types) = (split_migrations(stored).0, split_migrations(given).0);
    if stored_types == given_types {
        return Ok(());
    }
    // `stored` may be from before the migration, which only `given` then knows.
    let is_replaced = migrations(stored)
        .chain(migrations(given))
        .any(|[old, new]| (old == stored_types || old == given_types) && have_same_names(old, new));
    if have_same_names(stored_types, given_types) && !is_replaced {
        return Ok(());
    }
    Err(wrong_type(table, stored, given))
}

fn have_same_names(types: &[u8], other: &[u8]) -> bool {
    without_modules(&String::from_utf8_lossy(types)) == without_modules(&String::from_utf8_lossy(other))
}

fn wrong_type(table: &str, stored: &[u8], given: &[u8]) -> Error {
    Error::WrongType {
        table: table.into(),
        recorded: show_types(stored).into(),
        given: show_types(given).into(),
    }
}

/// The types and the migrations in a record's value.
fn split_migrations(stored: &[u8]) -> (&[u8], &[u8]) {
    stored.split_at(stored.iter().position(|byte| *byte == BEFORE_MIGRATION).unwrap_or(stored.len()))
}

/// The old and the new types of each migration in a record's value.
fn migrations(stored: &[u8]) -> impl Iterator<Item = [&[u8]; 2]> {
    let mut types = stored.split(|byte| *byte == BEFORE_MIGRATION).skip(1);
    std::iter::from_fn(move || Some([types.next()?, types.next()?]))
}

/// A change of a table's types.
pub(crate) struct Migration<'r> {
    pub(crate) old: &'r TypeRecord,
    pub(crate) new: &'r TypeRecord,
    /// Whether a new type is the program's own, so that its name may once have meant another format.
    pub(crate) has_own_type: bool,
}

impl Migration<'_> {
    /// Whether a table whose record has this value must be converted. Fails if the record does not tell.
    pub(crate) fn is_due(&self, stored: &[u8]) -> Result<bool> {
        let (old, new) = (self.old.types(), self.new.types());
        let (current, _) = split_migrations(stored);
        // The current types alone do not tell, because a later migration may have brought the old ones back.
        if self.is_listed(stored) {
            return Ok(false);
        }
        if self.keeps_names() && have_same_names(current, old) {
            // A record of 0.6.0 has no paths.
            let has_old_path = current == old || (current != new && !has_path(current));
            return if has_old_path { Ok(true) } else { Err(self.ambiguous(stored)) };
        }
        if self.old.is_stored(Some(stored)).is_ok() {
            return Ok(true);
        }

        // The table may have begun with the new types. But a program's own type may also have passed its name on to its
        // successor, while the copy that reads the old entries got another one.
        let mut known = migrations(stored).map(|[old, _]| old).chain([current]);
        match known.any(|types| have_same_names(types, new)) {
            true if self.has_own_type => Err(self.ambiguous(stored)),
            true => Ok(false),
            false => Err(wrong_type(&self.old.table, stored, old)),
        }
    }

    fn keeps_names(&self) -> bool {
        have_same_names(self.old.types(), self.new.types())
    }

    fn is_listed(&self, stored: &[u8]) -> bool {
        let is_same =
            |listed, types| if self.keeps_names() { listed == types } else { have_same_names(listed, types) };
        migrations(stored).any(|[old, new]| is_same(old, self.old.types()) && is_same(new, self.new.types()))
    }

    fn ambiguous(&self, stored: &[u8]) -> Error {
        let [stored, old, new] = [stored, &self.old.value, &self.new.value].map(show_types);
        let reason = format!(
            "the table {:?} has the types {stored}, which does not tell whether it was migrated from {old} to {new}; \
             if not, let the old type keep its name and give the new one another, such as UserV2; if it was, remove \
             this migration",
            self.old.table
        );
        Error::InvalidArgument { reason }
    }

    /// The value that replaces the record's value `stored`.
    pub(crate) fn recorded_in(&self, stored: &[u8]) -> Vec<u8> {
        let added = (!self.is_listed(stored)).then(|| [self.old.types(), self.new.types()]);
        encode(self.new.types(), migrations(stored).chain(added))
    }
}

/// A record's value.
fn encode<'v>(types: &'v [u8], migrations: impl Iterator<Item = [&'v [u8]; 2]>) -> Vec<u8> {
    Vec::from_iter(std::iter::once(types).chain(migrations.flatten())).join(&BEFORE_MIGRATION)
}

/// The types of Rust and of Graven have none.
pub(crate) fn has_path(types: &[u8]) -> bool {
    types.windows(2).any(|pair| pair == b"::")
}

/// A copy of a record that the store has or had.
#[derive(Clone, Debug)]
pub(crate) struct StoredRecord {
    pub(crate) value: Arc<[u8]>,
    pub(crate) head: Head,
}

impl StoredRecord {
    pub(crate) fn of(item: &Item<'_, '_>) -> Result<StoredRecord, engine::Error> {
        Ok(StoredRecord { value: item.read_key_value(&mut Vec::new())?.value.into(), head: item.head })
    }
}

/// Removes the path before each name in a type.
pub(crate) fn without_modules(name: &str) -> String {
    map_paths(name, |path| path.rsplit("::").next().unwrap_or(path).to_owned())
}

/// Replaces each path in the name of a type, such as `Vec` and `app::User` in `Vec<app::User>`.
pub(crate) fn map_paths(name: &str, map: impl Fn(&str) -> String) -> String {
    let is_in_path = |letter: char| letter.is_alphanumeric() || "_{}:".contains(letter);
    let parts = name.split_inclusive(|letter| !is_in_path(letter)).map(|part| {
        let path = part.trim_end_matches(|letter| !is_in_path(letter));
        map(path) + &part[path.len()..]
    });
    parts.collect()
}

/// The names of the key type and the value type in a record's value. A server's client may have written any bytes
/// there.
pub(crate) fn type_names(value: &[u8]) -> (String, String) {
    let text = String::from_utf8_lossy(split_migrations(value).0);
    let (key_type, value_type) = text.split_once(SEPARATOR).unwrap_or((&text, ""));
    (key_type.escape_debug().to_string(), value_type.escape_debug().to_string())
}

/// Such as `<u64, String>`.
pub(crate) fn show_types(value: &[u8]) -> String {
    let (key_type, value_type) = type_names(value);
    format!("<{key_type}, {value_type}>")
}

/// The records of the tables that a write uses.
#[derive(Clone, Debug, Default)]
pub(crate) struct TypeRecords(BTreeMap<Arc<[u8]>, Arc<TypeRecord>>);

impl TypeRecords {
    pub(crate) fn add(&mut self, record: &Arc<TypeRecord>) {
        if !self.contains(record) {
            self.0.insert(Arc::clone(&record.id), Arc::clone(record));
        }
    }

    pub(crate) fn contains(&self, record: &TypeRecord) -> bool {
        self.0.contains_key(&record.id)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Arc<TypeRecord>> {
        self.0.values()
    }

    /// Fails if the table of `record` is here with other types.
    pub(crate) fn check_agrees(&self, record: &TypeRecord) -> Result<()> {
        let prefix: Arc<[u8]> = record.id[..=record.table.len()].into();
        let mut same_table =
            self.0.range(prefix..).map(|(_, other)| other).take_while(|other| other.key == record.key);
        same_table
            .find(|other| other.types() != record.types())
            .map_or(Ok(()), |other| Err(wrong_type(&record.table, &other.value, &record.value)))
    }
}

/// What a request needs of a table's record. Other types always reject it.
pub(crate) struct TableCheck {
    pub(crate) record: Arc<TypeRecord>,
    /// The request puts entries, but not the record. If that is missing, it is rejected with [`Error::Conflict`].
    pub(crate) must_exist: bool,
}

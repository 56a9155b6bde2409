//! Message descriptors, for conversion to and from other formats such as JSON.

/// A message type.
pub struct Message {
    /// Its full name, for example `etcdserverpb.RangeRequest`.
    pub name: &'static str,
    /// In the order in which they are declared.
    pub fields: &'static [Field],
}

/// A field of a message.
pub struct Field {
    /// Its number on the wire.
    pub number: u32,
    /// As declared, for example `create_revision`.
    pub name: &'static str,
    /// In camel case, for example `createRevision`.
    pub json_name: &'static str,
    /// Its type.
    pub kind: Kind,
    /// Whether the field is `repeated`.
    pub repeated: bool,
    /// The full name of the `oneof` it belongs to.
    pub oneof: Option<&'static str>,
}

/// The field types that etcd's API uses.
pub enum Kind {
    Bool,
    Int32,
    Uint32,
    Int64,
    Uint64,
    String,
    Bytes,
    Enum(&'static Enum),
    Message(&'static Message),
}

/// An enumeration: its names with their numbers.
pub struct Enum(pub &'static [(&'static str, i32)]);

/// The messages of one method.
pub struct Call {
    /// As in the HTTP/2 `:path`, for example `/etcdserverpb.KV/Range`.
    pub path: &'static str,
    /// The request type.
    pub request: &'static Message,
    /// The response type.
    pub response: &'static Message,
}

include!("../generated/schema.rs");

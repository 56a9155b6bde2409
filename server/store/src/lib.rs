//! etcd's data directories, and their conversion to Graven's and back.

pub mod convert;
pub mod etcd;

//! A checkpoint and the log after it, kept in a folder or an object store.

//! What the server adds to etcd: backups, the witness, proxies, usage, limits, diagnosis and the console.

pub mod backup;
pub mod console;
pub mod diagnosis;
pub mod limiter;
pub mod proxy;
pub mod usage;
pub mod witness;

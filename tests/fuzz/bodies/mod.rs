//! The parsers that bytes from outside reach: for each one a function that takes anything and panics only if something is
//! wrong, and good input to begin with.
//!
//! `tests/tests/parsers.rs` runs them all with bytes that follow from a seed. `cargo fuzz` runs one of them for as long as
//! one likes (`tests/fuzz/run`).

#![cfg(feature = "parsers")]

mod client;
mod database;
mod dns;
mod entry;
mod etcd;
mod http;
mod log;
mod peers;
mod scripts;
mod settings;
mod text;
mod tls;
mod traces;

/// One parser.
pub struct Body {
    /// As `cargo fuzz` calls it.
    pub name: &'static str,
    /// Feeds it.
    pub feed: fn(&[u8]),
    /// What it should understand.
    pub examples: fn() -> Vec<Vec<u8>>,
    /// How often it is fed in a test: about a second's worth.
    pub rounds: u32,
}

/// All of them.
pub const ALL: &[Body] = &[
    Body { name: "http_head", feed: http::head, examples: http::heads, rounds: 200_000 },
    Body { name: "grpc_head", feed: http::call, examples: http::calls, rounds: 100_000 },
    Body { name: "grpc_messages", feed: http::messages, examples: http::streams, rounds: 100_000 },
    Body { name: "peer_stream", feed: peers::stream, examples: peers::streams, rounds: 100_000 },
    Body { name: "peer_snapshot", feed: peers::head, examples: peers::heads, rounds: 100_000 },
    Body { name: "certificate", feed: tls::certificate, examples: tls::certificates, rounds: 200_000 },
    Body { name: "revocations", feed: tls::revocations, examples: tls::lists, rounds: 200_000 },
    Body { name: "trace_parent", feed: traces::parent, examples: traces::parents, rounds: 50_000 },
    Body { name: "pem", feed: tls::pem, examples: tls::texts, rounds: 50_000 },
    Body { name: "config_file", feed: settings::file, examples: settings::files, rounds: 20_000 },
    Body { name: "settings", feed: settings::values, examples: settings::lines, rounds: 20_000 },
    Body { name: "log_rotation", feed: settings::rotation, examples: settings::rotations, rounds: 20_000 },
    Body { name: "go_text", feed: text::numbers, examples: text::words, rounds: 200_000 },
    Body { name: "dns", feed: dns::read, examples: dns::examples, rounds: 100_000 },
    Body { name: "scripts", feed: scripts::lines, examples: scripts::scripts, rounds: 50_000 },
    Body { name: "backup", feed: backup::parsers::feed, examples: backup::parsers::examples, rounds: 30_000 },
    Body { name: "log_frame", feed: log::frame, examples: log::edits, rounds: 4_000 },
    Body { name: "entry", feed: entry::request, examples: entry::requests, rounds: 100_000 },
    Body { name: "database_page", feed: database::pages, examples: database::edits, rounds: 4_000 },
    Body { name: "etcd_log", feed: etcd::log, examples: etcd::records, rounds: 4_000 },
    Body { name: "etcd_snapshot", feed: etcd::snapshot, examples: etcd::snapshots, rounds: 4_000 },
    Body { name: "lean_client", feed: client::frames, examples: client::answers, rounds: 100_000 },
];

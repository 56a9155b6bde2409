//! Fuzz targets for all parsers of external input. Each has valid examples, and a function that accepts any bytes and
//! panics only on a bug.
//!
//! `tests/system/parsers.rs` runs all of them with seeded input. `tests/system/fuzz/run` runs one under `cargo fuzz`.

#![cfg(feature = "parsers")]

mod client;
mod database;
mod dns;
mod doctor;
mod entry;
mod etcd;
mod hpack;
mod http;
mod http2_server;
mod limits;
mod log;
mod objects;
mod peers;
mod recording;
mod saved_results;
mod scripts;
mod settings;
mod text;
mod tls;
mod witnesses;

pub use database::seal_meta;
pub use log::position_seed;

/// The fuzz target of one parser.
pub struct Target {
    /// The name that `tests/system/fuzz/run` accepts.
    pub name: &'static str,
    /// Runs the parser on one input.
    pub feed: fn(&[u8]),
    /// Returns valid inputs.
    pub examples: fn() -> Vec<Vec<u8>>,
    /// The number of inputs in the seeded test, chosen to take about a second.
    pub rounds: u32,
}

/// All fuzz targets.
pub const ALL: &[Target] = &[
    Target { name: "http_head", feed: http::head, examples: http::heads, rounds: 200_000 },
    Target { name: "hpack", feed: hpack::blocks, examples: hpack::examples, rounds: 100_000 },
    Target { name: "http2_server", feed: http2_server::run, examples: http2_server::scripts, rounds: 30_000 },
    Target { name: "grpc_head", feed: http::call, examples: http::calls, rounds: 100_000 },
    Target { name: "grpc_messages", feed: http::messages, examples: http::streams, rounds: 100_000 },
    Target { name: "peer_stream", feed: peers::stream, examples: peers::streams, rounds: 100_000 },
    Target { name: "peer_snapshot", feed: peers::head, examples: peers::heads, rounds: 100_000 },
    Target { name: "certificate", feed: tls::certificate, examples: tls::certificates, rounds: 200_000 },
    Target { name: "revocations", feed: tls::revocations, examples: tls::lists, rounds: 200_000 },
    Target { name: "pem", feed: tls::pem, examples: tls::texts, rounds: 50_000 },
    Target { name: "config_file", feed: settings::file, examples: settings::files, rounds: 20_000 },
    Target { name: "settings", feed: settings::values, examples: settings::lines, rounds: 20_000 },
    Target { name: "log_rotation", feed: settings::rotation, examples: settings::rotations, rounds: 20_000 },
    Target { name: "go_text", feed: text::numbers, examples: text::words, rounds: 200_000 },
    Target { name: "kubernetes", feed: objects::print, examples: objects::examples, rounds: 20_000 },
    Target { name: "dns", feed: dns::read, examples: dns::examples, rounds: 100_000 },
    Target { name: "metrics", feed: doctor::metrics, examples: doctor::pages, rounds: 10_000 },
    Target { name: "scripts", feed: scripts::lines, examples: scripts::scripts, rounds: 50_000 },
    Target {
        name: "backup",
        feed: features::backup::parsers::feed,
        examples: features::backup::parsers::examples,
        rounds: 30_000,
    },
    Target { name: "limits", feed: limits::read, examples: limits::examples, rounds: 10_000 },
    Target {
        name: "record",
        feed: features::usage::fuzz_record,
        examples: features::usage::record_examples,
        rounds: 5_000,
    },
    Target { name: "log_frame", feed: log::frame, examples: log::edits, rounds: 4_000 },
    Target { name: "entry", feed: entry::request, examples: entry::requests, rounds: 100_000 },
    Target { name: "database_page", feed: database::pages, examples: database::edits, rounds: 4_000 },
    Target {
        name: "compressed_value",
        feed: engine::testing::fuzz_compressed_value,
        examples: engine::testing::compressed_events,
        rounds: 20_000,
    },
    Target { name: "etcd_log", feed: etcd::log, examples: etcd::records, rounds: 4_000 },
    Target { name: "etcd_snapshot", feed: etcd::snapshot, examples: etcd::snapshots, rounds: 4_000 },
    Target { name: "lean_client", feed: client::frames, examples: client::responses, rounds: 100_000 },
    Target { name: "recording", feed: recording::read, examples: recording::examples, rounds: 50_000 },
    Target {
        name: "saved_results",
        feed: saved_results::judge,
        examples: saved_results::examples,
        rounds: 10_000,
    },
    Target { name: "witness", feed: witnesses::read, examples: witnesses::examples, rounds: 20_000 },
];

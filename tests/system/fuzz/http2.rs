//! The libFuzzer target for the parsers of HTTP/2. It needs neither nightly Rust nor the server.
//! The variables are those of `target.rs`.

#![no_main]

#[path = "bodies/hpack.rs"]
mod hpack;
#[path = "bodies/http2_server.rs"]
mod http2_server;

use std::path::PathBuf;
use std::sync::LazyLock;

static IS_HPACK: LazyLock<bool> =
    LazyLock::new(|| std::env::var("GRAVEN_PARSER").is_ok_and(|name| name == "hpack"));

fn write_examples() {
    let examples = if *IS_HPACK { hpack::examples() } else { http2_server::scripts() };
    let Some(corpus) = std::env::var_os("GRAVEN_CORPUS").map(PathBuf::from) else { return };
    for (number, example) in examples.iter().enumerate() {
        std::fs::write(corpus.join(format!("example-{number}")), example).expect("the corpus can be written");
    }
}

libfuzzer_sys::fuzz_target!(init: write_examples(), |input: &[u8]| {
    if *IS_HPACK { hpack::blocks(input) } else { http2_server::run(input) }
});

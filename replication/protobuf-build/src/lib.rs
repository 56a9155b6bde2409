//! Gives raft-proto its generated types. The root manifest puts this in place of the crate `protobuf-build`, which runs
//! a prebuilt `protoc`, and fails if `PROTOC` names a current one.
//!
//! It has only the calls that raft-proto's build script makes. `generated/eraftpb.rs` is checked in, so that a build
//! compiles no generator. `tests/generated.rs` writes it from `eraftpb.proto` of raft-proto (Apache-2.0, by the TiKV
//! Project Authors).

use std::path::Path;
use std::{env, fs};

/// Accepts the settings of raft-proto's build script.
#[derive(Debug, Default)]
pub struct Builder {
    _private: (),
}

impl Builder {
    /// A builder.
    pub fn new() -> Builder {
        Builder::default()
    }

    /// Does nothing, because the code is already generated.
    pub fn search_dir_for_protos(&mut self, _dir: &str) -> &mut Builder {
        self
    }

    /// Does nothing, because the code is already generated.
    pub fn includes(&mut self, _dirs: &[String]) -> &mut Builder {
        self
    }

    /// Does nothing, because the code is already generated.
    pub fn include_google_protos(&mut self) -> &mut Builder {
        self
    }

    /// Writes the module `eraftpb`, and a `mod.rs` that declares it, to `$OUT_DIR/protos`.
    pub fn generate(&self) {
        let out = Path::new(&env::var_os("OUT_DIR").expect("cargo sets it")).join("protos");
        fs::create_dir_all(&out).expect("the output directory is writable");
        let files =
            [("eraftpb.rs", include_str!("../generated/eraftpb.rs")), ("mod.rs", "pub mod eraftpb;\n")];
        for (name, code) in files {
            fs::write(out.join(name), code).expect("the output directory is writable");
        }
    }
}

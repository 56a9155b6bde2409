//! Generates raft-proto's types with a parser in Rust. The root manifest puts this in place of the crate `protobuf-build`,
//! which runs a prebuilt `protoc`, and fails if `PROTOC` names a current one.
//!
//! It has only the calls that raft-proto's build script makes.

use std::path::{Path, PathBuf};
use std::{env, fs};

/// The `.proto` files to compile.
#[derive(Debug, Default)]
pub struct Builder {
    files: Vec<PathBuf>,
    includes: Vec<PathBuf>,
}

impl Builder {
    /// A builder without files.
    pub fn new() -> Builder {
        Builder::default()
    }

    /// Selects the files of this directory.
    pub fn search_dir_for_protos(&mut self, dir: &str) -> &mut Builder {
        let entries = fs::read_dir(dir).expect("raft-proto has this directory");
        self.files = entries.map(|entry| entry.expect("the directory is readable").path()).collect();
        self
    }

    /// Sets the directories in which imports are found.
    pub fn includes(&mut self, dirs: &[String]) -> &mut Builder {
        self.includes = dirs.iter().map(PathBuf::from).collect();
        self
    }

    /// Does nothing, because the parser has these files built in.
    pub fn include_google_protos(&mut self) -> &mut Builder {
        self
    }

    /// Writes a module for each file, and a `mod.rs` that lists them, to `$OUT_DIR/protos`.
    pub fn generate(&self) {
        let out = Path::new(&env::var_os("OUT_DIR").expect("cargo sets it")).join("protos");
        fs::create_dir_all(&out).expect("the output directory is writable");
        let mut codegen = protobuf_codegen_pure::Codegen::new();
        codegen.out_dir(&out).inputs(&self.files).includes(&self.includes);
        codegen.run().expect("raft-proto's files are valid");
        let names = self.files.iter().filter_map(|file| file.file_stem());
        let modules: String = names.map(|name| format!("pub mod {};\n", name.display())).collect();
        fs::write(out.join("mod.rs"), modules).expect("the output directory is writable");
    }
}

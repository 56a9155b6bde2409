//! Compiles every file in `proto/` without protoc. `schema.rs` and `imported` are links into `server/base/api`, which
//! `cargo package` replaces with copies.

mod schema;

use std::error::Error;
use std::path::PathBuf;

/// The packages of `graven-api` that the files may import.
const IMPORTED: [&str; 2] = ["etcdserverpb", "mvccpb"];

fn main() -> Result<(), Box<dyn Error>> {
    for input in ["proto", "imported", "schema.rs"] {
        println!("cargo::rerun-if-changed={input}");
    }
    let mut files =
        std::fs::read_dir("proto")?.map(|file| Ok(file?.path())).collect::<std::io::Result<Vec<_>>>()?;
    files.retain(|file| file.extension().is_some_and(|extension| extension == "proto"));
    files.sort();
    let mut set = protox::compile(files, ["proto", "imported"])?;
    let out = PathBuf::from(std::env::var_os("OUT_DIR").ok_or("no OUT_DIR")?);
    std::fs::write(out.join("schema.rs"), schema::generate(&set, &IMPORTED)?)?;

    let mut config = prost_build::Config::new();
    config.bytes(["."]);
    for package in IMPORTED {
        config.extern_path(format!(".{package}"), format!("::api::{package}"));
    }
    set.file
        .iter_mut()
        .filter(|file| IMPORTED.contains(&file.package()))
        .for_each(|file| file.service.clear());
    if std::env::var_os("CARGO_FEATURE_CLIENT").is_some() {
        config.service_generator(tonic_prost_build::configure().build_server(false).service_generator());
    }
    config.compile_fds(set)?;
    Ok(())
}

//! Generates raft-proto's types, and compares the result with `generated/`. `GRAVEN_BLESS=1` updates that.

use std::error::Error;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

#[test]
fn the_generated_code_is_current() -> Result<(), Box<dyn Error>> {
    let source = source_of_raft_proto()?;
    let fresh = tempfile::tempdir()?;
    let mut codegen = protobuf_codegen_pure::Codegen::new();
    codegen.out_dir(fresh.path()).input(source.join("proto/eraftpb.proto"));
    codegen.include(source.join("include")).include(source.join("proto")).run()?;
    let code = fs::read(fresh.path().join("eraftpb.rs"))?;
    if std::env::var_os("GRAVEN_BLESS").is_some() {
        fs::write("generated/eraftpb.rs", &code)?;
    }
    assert!(fs::read("generated/eraftpb.rs")? == code, "run GRAVEN_BLESS=1 cargo test -p protobuf-build");
    Ok(())
}

/// The directory of the version that the lock file names.
fn source_of_raft_proto() -> Result<PathBuf, Box<dyn Error>> {
    let arguments = ["metadata", "--locked", "--format-version=1", "--filter-platform=host-tuple"];
    let output = Command::new(env!("CARGO")).args(arguments).output()?;
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let metadata: serde_json::Value = serde_json::from_slice(&output.stdout)?;
    let mut packages = metadata["packages"].as_array().into_iter().flatten();
    let package = packages.find(|package| package["name"] == "raft-proto").ok_or("no raft-proto")?;
    let manifest = Path::new(package["manifest_path"].as_str().ok_or("no manifest")?);
    Ok(manifest.with_file_name(""))
}

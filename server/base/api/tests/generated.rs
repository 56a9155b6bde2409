//! Compiles the `.proto` files without protoc, and compares the result with `generated/`. `GRAVEN_BLESS=1` updates that.

#[path = "../derives.rs"]
mod derives;
#[path = "../schema.rs"]
mod schema;

use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::ffi::OsString;
use std::fmt::Write;
use std::path::Path;

/// All files, including those that would be found through imports.
const FILES: &[&str] = &[
    "auth",
    "authpb",
    "cluster",
    "graven",
    "header",
    "health",
    "kv",
    "lease",
    "leasepb",
    "maintenance",
    "membershippb",
    "mvccpb",
    "raft_internal",
    "v3electionpb",
    "v3lockpb",
    "watch",
];

#[test]
fn the_generated_code_is_current() -> Result<(), Box<dyn Error>> {
    let (checked_in, fresh) = (Path::new("generated"), tempfile::tempdir()?);
    if std::env::var_os("GRAVEN_BLESS").is_some() {
        generate(checked_in)?;
    }
    generate(fresh.path())?;
    assert!(
        files_in(checked_in)? == files_in(fresh.path())?,
        "run GRAVEN_BLESS=1 cargo test -p graven-api --test generated"
    );
    Ok(())
}

fn files_in(dir: &Path) -> std::io::Result<BTreeMap<OsString, Vec<u8>>> {
    let read = |entry: std::fs::DirEntry| Ok((entry.file_name(), std::fs::read(entry.path())?));
    std::fs::read_dir(dir)?.map(|entry| read(entry?)).collect()
}

fn generate(out: &Path) -> Result<(), Box<dyn Error>> {
    let root = Path::new("proto");
    let files: Vec<_> = FILES.iter().map(|name| root.join(format!("{name}.proto"))).collect();
    let mut set = protox::compile(files, [root])?;
    std::fs::write(out.join("schema.rs"), schema::generate(&set, &["grpc.health.v1"])?)?;

    // The names on the wire are etcd's. The generator would turn `peerURLs` into `peer_ur_ls`.
    for message in set.file.iter_mut().flat_map(|file| &mut file.message_type) {
        for field in &mut message.field {
            if let Some(stem) = field.name.as_deref().and_then(|name| name.strip_suffix("URLs")) {
                field.name = Some(format!("{stem}_urls"));
            }
        }
    }

    let mut methods = String::from("&[\n");
    for file in &set.file {
        for service in &file.service {
            for method in &service.method {
                let path = format!("/{}.{}/{}", file.package(), service.name(), method.name());
                let (client, server) = (method.client_streaming(), method.server_streaming());
                writeln!(
                    methods,
                    "Rpc {{ path: {path:?}, client_streaming: {client}, server_streaming: {server} }},"
                )?;
            }
        }
    }
    methods.push(']');
    std::fs::write(out.join("methods.rs"), methods)?;

    let mut config = prost_build::Config::new();
    config.bytes(["."]).out_dir(out);
    let clients = tonic_prost_build::configure().build_server(false);
    config.service_generator(
        clients.client_mod_attribute(".", "#[cfg(feature = \"client\")]").service_generator(),
    );
    let packages: BTreeSet<_> = set.file.iter().map(|file| file.package().to_owned()).collect();
    config.compile_fds(set)?;
    for package in packages {
        let path = out.join(format!("{package}.rs"));
        std::fs::write(&path, derives::replace(&std::fs::read_to_string(&path)?))?;
    }
    Ok(())
}

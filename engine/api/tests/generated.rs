//! Compiles the `.proto` files of this crate and of `graven-server-base` without protoc, and compares the result with
//! their `generated/`. `GRAVEN_BLESS=1` updates that.

#[path = "../schema.rs"]
mod schema;

use std::collections::BTreeMap;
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

/// The packages of `graven-api` that the files of `graven-server-base` may import.
const IMPORTED: [&str; 2] = ["etcdserverpb", "mvccpb"];

type Generator = fn(&Path) -> Result<(), Box<dyn Error>>;

#[test]
fn the_code_of_etcds_api_is_current() -> Result<(), Box<dyn Error>> {
    check("generated", generate)
}

#[test]
fn the_code_of_the_admin_api_is_current() -> Result<(), Box<dyn Error>> {
    check("../../server/base/generated", generate_admin_api)
}

#[test]
fn the_descriptors_of_gravenctl_are_current() -> Result<(), Box<dyn Error>> {
    check("../../tools/generated", generate_descriptors)
}

fn check(checked_in: &str, generate: Generator) -> Result<(), Box<dyn Error>> {
    let checked_in = Path::new(checked_in);
    let fresh = tempfile::tempdir()?;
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
                let client = method.client_streaming();
                let server = method.server_streaming();
                writeln!(
                    methods,
                    "Rpc {{ path: {path:?}, client_streaming: {client}, server_streaming: {server} }},"
                )?;
            }
        }
    }
    methods.push(']');
    std::fs::write(out.join("methods.rs"), methods)?;

    Ok(configuration(out).compile_fds(set)?)
}

fn generate_admin_api(out: &Path) -> Result<(), Box<dyn Error>> {
    let root = Path::new("../../server/base/proto");
    let files: Vec<_> = files_in(root)?.into_keys().map(|name| root.join(name)).collect();
    let mut set = protox::compile(files, [root, Path::new("proto")])?;
    std::fs::write(out.join("schema.rs"), schema::generate(&set, &IMPORTED)?)?;

    let mut config = configuration(out);
    for package in IMPORTED {
        config.extern_path(format!(".{package}"), format!("::api::{package}"));
    }
    for file in set.file.iter_mut().filter(|file| IMPORTED.contains(&file.package())) {
        file.service.clear();
    }
    Ok(config.compile_fds(set)?)
}

/// The responses that `gravenctl -w json` prints, with etcd's names and without comments.
fn generate_descriptors(out: &Path) -> Result<(), Box<dyn Error>> {
    let files = ["auth", "cluster", "kv", "lease", "maintenance"].map(|name| format!("proto/{name}.proto"));
    let mut set = protox::compile(files, ["proto"])?;
    for file in &mut set.file {
        file.source_code_info = None;
        file.service.clear();
    }
    Ok(std::fs::write(out.join("responses.binpb"), prost::Message::encode_to_vec(&set))?)
}

/// Messages whose `bytes` fields share their buffer, and clients behind the feature `client`.
fn configuration(out: &Path) -> prost_build::Config {
    let clients = tonic_prost_build::configure().build_server(false);
    let clients = clients.client_mod_attribute(".", "#[cfg(feature = \"client\")]");
    let mut config = prost_build::Config::new();
    config.bytes(["."]).out_dir(out).service_generator(clients.service_generator());
    config
}

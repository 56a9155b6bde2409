//! Measures whether a disk is fast enough for a control plane.

fn main() -> std::process::ExitCode {
    net::resolver::use_built_in_services();
    disk::main(std::env::args_os())
}

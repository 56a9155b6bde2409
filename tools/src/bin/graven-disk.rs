//! Measures whether a disk is fast enough for a control plane.

use net::resolver as _;

fn main() -> std::process::ExitCode {
    disk::main(std::env::args_os())
}

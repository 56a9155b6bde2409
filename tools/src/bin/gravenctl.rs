//! The command-line client.

use net::resolver as _;

fn main() -> std::process::ExitCode {
    tools::gravenctl(std::env::args_os())
}

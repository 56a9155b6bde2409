//! The command-line client.

use net::resolver as _;

fn main() -> std::process::ExitCode {
    ctl::gravenctl(std::env::args_os())
}

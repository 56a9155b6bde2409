//! The command-line tool for the files of a stopped member.

use net::resolver as _;

fn main() -> std::process::ExitCode {
    tools::gravenutl(std::env::args_os())
}

//! The command-line client.

fn main() -> std::process::ExitCode {
    net::resolver::use_built_in_services();
    tools::gravenctl(std::env::args_os())
}

//! The command-line tool for the files of a stopped member.

fn main() -> std::process::ExitCode {
    net::resolver::use_built_in_services();
    tools::gravenutl(std::env::args_os())
}

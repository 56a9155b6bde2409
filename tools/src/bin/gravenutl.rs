//! The command-line tool for the files of a stopped member.

fn main() -> std::process::ExitCode {
    ctl::gravenutl(std::env::args_os())
}

//! `graven-compare`: measures servers in turns, for Graven's developers. It is not installed.

fn main() -> std::process::ExitCode {
    net::resolver::use_built_in_services();
    bench::measure::install_cleanup_hook();
    bench::run_compare()
}

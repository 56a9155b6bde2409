//! `graven-bench`: benchmarks for etcd-compatible servers and for Graven's storage.

fn main() -> std::process::ExitCode {
    net::resolver::use_built_in_services();
    bench::measure::install_cleanup_hook();
    bench::run()
}

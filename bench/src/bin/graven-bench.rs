//! `graven-bench`: benchmarks for etcd-compatible servers and for Graven's storage.

fn main() -> std::process::ExitCode {
    measure::install_cleanup_hook();
    bench::run()
}

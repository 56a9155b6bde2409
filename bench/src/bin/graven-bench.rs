//! `graven-bench`: benchmarks for etcd-compatible servers and for Graven's storage.

use resolver as _;

fn main() -> std::process::ExitCode {
    measure::install_cleanup_hook();
    bench::run()
}

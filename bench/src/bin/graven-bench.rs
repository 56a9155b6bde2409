//! `graven-bench`: benchmarks for etcd-compatible servers and for Graven's storage.

use net::resolver as _;

fn main() -> std::process::ExitCode {
    bench::measure::install_cleanup_hook();
    bench::run()
}

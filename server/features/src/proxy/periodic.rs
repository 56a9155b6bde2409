//! The work that a proxy repeats without a request.

use std::time::Duration;

use server_base::allocator::Trimmer;

const INTERVAL: Duration = Duration::from_secs(5);

/// Returns freed memory to the system, and starts the threads that jobs wait for. It never returns.
pub(crate) async fn run() {
    let mut trimmer = Trimmer::default();
    loop {
        tokio::time::sleep(INTERVAL).await;
        base::threads::retry_starts();
        // An idle proxy has little memory, so its trims are too cheap to need a longer interval.
        let is_idle = false;
        trimmer.step(is_idle);
    }
}

//! Compacts the data tree in the background, in slices that are too short to delay requests.

use std::sync::Arc;
use std::time::{Duration, Instant};

use zkd_state::pipeline::ZkServer;

/// Interval between checks of a tree that needs no compaction.
const IDLE_INTERVAL: Duration = Duration::from_millis(500);
/// Time for which a slice holds the tree's lock, and the pause after it.
const SLICE: Duration = Duration::from_millis(1);
/// Work in bytes between two looks at the clock.
const STEP_BYTES: usize = 32 << 10;

/// Spawns a task that returns the memory of deleted and resized znodes to the system.
pub(crate) fn spawn_compactor(server: Arc<ZkServer>) {
    tokio::spawn(async move {
        loop {
            let has_work = compact_for_one_slice(&server);
            tokio::time::sleep(if has_work { SLICE } else { IDLE_INTERVAL }).await;
        }
    });
}

/// Returns whether work may remain. Never waits long for the lock, because the task runs on the
/// event loop.
fn compact_for_one_slice(server: &ZkServer) -> bool {
    let lock = server.tree();
    if lock.try_read().is_some_and(|tree| !tree.needs_compaction()) {
        return false;
    }
    let Some(mut tree) = lock.try_write_for(SLICE) else {
        return true;
    };
    let begin = Instant::now();
    while tree.needs_compaction() && begin.elapsed() < SLICE {
        tree.compact(STEP_BYTES);
    }
    tree.needs_compaction()
}

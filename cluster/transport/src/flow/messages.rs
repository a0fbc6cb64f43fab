//! Counts the small messages that a thread's flows send. A circuit's driver uses the count to batch messages while more
//! keep coming.

use std::cell::Cell;

/// Several messages below this size share a packet.
const SMALL_BYTES: usize = 600;

thread_local! {
    static COUNT: Cell<u32> = const { Cell::new(0) };
}

/// Records that a flow sent `bytes` in one write.
pub(crate) fn note(bytes: usize) {
    if bytes < SMALL_BYTES {
        COUNT.set(COUNT.get().wrapping_add(1));
    }
}

/// The wrapping count of this thread's small messages. Callers only check whether it has changed.
pub(crate) fn count() -> u32 {
    COUNT.get()
}

//! Counts the small messages that the flows of a thread send. A circuit's driver waits for more of them while they come.

use std::cell::Cell;

/// Several messages below this size share a packet.
const SMALL_BYTES: usize = 600;

thread_local! {
    static COUNT: Cell<u32> = const { Cell::new(0) };
}

/// A flow has sent so many bytes at once.
pub(crate) fn note(bytes: usize) {
    if bytes < SMALL_BYTES {
        COUNT.set(COUNT.get().wrapping_add(1));
    }
}

/// The wrapping count of this thread's small messages. Callers only check whether it has changed.
pub(crate) fn count() -> u32 {
    COUNT.get()
}

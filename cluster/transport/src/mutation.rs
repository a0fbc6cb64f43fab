//! Deliberate faults, with which tests prove that their checks find them. A switch is per thread, since one thread is
//! one simulated world.

use std::cell::Cell;

use postroad_core::planted;

thread_local! {
    static RING_LAST: Cell<bool> = const { Cell::new(false) };
    static NONCE_TWICE: Cell<bool> = const { Cell::new(false) };
    static UNSEALED_END: Cell<bool> = const { Cell::new(false) };
    static EARLY_ACK: Cell<bool> = const { Cell::new(false) };
    static PENDING_DROPPED: Cell<bool> = const { Cell::new(false) };
    static END_LOST: Cell<bool> = const { Cell::new(false) };
}

/// Sends new packets before those that were lost in a silence and wait to be sent again.
pub fn resend_after_new_packets(on: bool) {
    RING_LAST.set(on);
}

pub(crate) fn resends_after_new_packets() -> bool {
    planted::read(&RING_LAST)
}

/// Seals neighbouring records of a lane with the same nonce.
pub fn reuse_nonces(on: bool) {
    NONCE_TWICE.set(on);
}

pub(crate) fn reuses_nonces() -> bool {
    planted::read(&NONCE_TWICE)
}

/// Takes the end of a lane's connection for the end of its flow.
pub fn trust_lane_ends(on: bool) {
    UNSEALED_END.set(on);
}

pub(crate) fn trusts_lane_ends() -> bool {
    planted::read(&UNSEALED_END)
}

/// Acknowledges a record when it begins to arrive, before the application has it.
pub fn acknowledge_early(on: bool) {
    EARLY_ACK.set(on);
}

pub(crate) fn acknowledges_early() -> bool {
    planted::read(&EARLY_ACK)
}

/// Forgets what the application of a detached flow has not taken yet.
pub fn drop_pending_bytes(on: bool) {
    PENDING_DROPPED.set(on);
}

pub(crate) fn drops_pending_bytes() -> bool {
    planted::read(&PENDING_DROPPED)
}

/// Records an end of file that was held back for a handover as if the application had had it.
pub fn lose_ends_of_file(on: bool) {
    END_LOST.set(on);
}

pub(crate) fn loses_ends_of_file() -> bool {
    planted::read(&END_LOST)
}

//! Injected faults, which tests use to prove that their checks work. The switches are thread-local because each
//! simulation run has its own thread.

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

/// Sends new packets before the packets that are waiting to be resent after an outage.
pub fn resend_after_new_packets(on: bool) {
    RING_LAST.set(on);
}

pub(crate) fn resends_after_new_packets() -> bool {
    planted::read(&RING_LAST)
}

/// Encrypts neighboring records of a lane with the same nonce.
pub fn reuse_nonces(on: bool) {
    NONCE_TWICE.set(on);
}

pub(crate) fn reuses_nonces() -> bool {
    planted::read(&NONCE_TWICE)
}

/// Treats the end of a lane's TCP connection as the end of its flow.
pub fn trust_lane_ends(on: bool) {
    UNSEALED_END.set(on);
}

pub(crate) fn trusts_lane_ends() -> bool {
    planted::read(&UNSEALED_END)
}

/// Acknowledges a record as soon as it starts to arrive, before the application has received it.
pub fn acknowledge_early(on: bool) {
    EARLY_ACK.set(on);
}

pub(crate) fn acknowledges_early() -> bool {
    planted::read(&EARLY_ACK)
}

/// Discards the data that the application of a detached flow has not read yet.
pub fn drop_pending_bytes(on: bool) {
    PENDING_DROPPED.set(on);
}

pub(crate) fn drops_pending_bytes() -> bool {
    planted::read(&PENDING_DROPPED)
}

/// Marks an EOF that was held back for a handover as already delivered.
pub fn lose_ends_of_file(on: bool) {
    END_LOST.set(on);
}

pub(crate) fn loses_ends_of_file() -> bool {
    planted::read(&END_LOST)
}

//! Counts the body bytes that wait in the ingress, for the metric `postroad_flow_buffered_bytes`.

use std::sync::atomic::{AtomicUsize, Ordering};

use postroad_cluster::limits::CREDIT_BYTES_MIN;

static TOTAL: AtomicUsize = AtomicUsize::new(0);

pub(crate) fn total() -> u64 {
    TOTAL.load(Ordering::Relaxed) as u64
}

/// The bytes that one body holds. They count until this value is dropped.
#[derive(Debug, Default)]
pub(crate) struct HeldBytes(usize);

impl HeldBytes {
    /// As with flows, a small amount is not counted, so that a small request writes no shared memory.
    pub(crate) fn set(&mut self, bytes: usize) {
        let bytes = if bytes as u64 > CREDIT_BYTES_MIN { bytes } else { 0 };
        if bytes != self.0 {
            TOTAL.fetch_add(bytes.wrapping_sub(self.0), Ordering::Relaxed);
            self.0 = bytes;
        }
    }
}

impl Drop for HeldBytes {
    fn drop(&mut self) {
        self.set(0);
    }
}

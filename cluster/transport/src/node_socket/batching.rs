//! Batches a circuit's datagrams while its quinn driver runs. quinn emits at most ten at a time, but a larger send
//! costs the same.

use std::{cell::RefCell, sync::Arc};

use super::circuit::SocketCircuit;

/// The circuit whose datagrams this thread is batching.
#[derive(Default)]
enum Holder {
    /// No driver is running.
    #[default]
    None,
    /// A driver is running and has not sent anything yet.
    Driver,
    /// The running driver has sent datagrams for this circuit.
    Circuit(Arc<SocketCircuit>),
}

thread_local! {
    static HOLDER: RefCell<Holder> = const { RefCell::new(Holder::None) };
}

/// Flushes the batch when dropped, even if the driver panics.
struct Sends;

impl Drop for Sends {
    fn drop(&mut self) {
        if let Holder::Circuit(circuit) = HOLDER.take() {
            circuit.flush();
        }
    }
}

/// Runs a driver and then flushes its batch.
pub(crate) fn run_batched<T>(run: impl FnOnce() -> T) -> T {
    HOLDER.set(Holder::Driver);
    let _sends = Sends;
    run()
}

/// Whether a circuit may hold its datagrams until the driver on this thread has finished. A driver serves one circuit,
/// so datagrams of any other circuit are sent immediately.
pub(super) fn can_batch(circuit: &Arc<SocketCircuit>) -> bool {
    HOLDER.with_borrow_mut(|holder| match holder {
        Holder::None => false,
        Holder::Driver => {
            *holder = Holder::Circuit(Arc::clone(circuit));
            true
        }
        Holder::Circuit(known) => Arc::ptr_eq(known, circuit),
    })
}

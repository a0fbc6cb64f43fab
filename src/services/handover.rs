//! Implements the handover port. The supervisor holds the parcels (sockets and their state) while one worker replaces
//! another.

use std::io;

use postroad_actors::ports::handover::{Handover, Parcel};
use postroad_cluster::update::view::Restarts;
use postroad_core::time::WallTime;
use postroad_host::{
    output::format,
    system::handover::{parcels, worker},
};
use tokio::runtime::Handle;

/// This process's handover port. Without a supervisor, it returns no parcels and rejects every deposit.
#[derive(Debug)]
pub struct SystemHandover {
    io_runtime: Handle,
}

impl SystemHandover {
    /// Creates the port. Connections that it takes over are registered with `io_runtime`.
    pub const fn new(io_runtime: Handle) -> Self {
        Self { io_runtime }
    }
}

impl Handover for SystemHandover {
    fn deposit(&self, kind: &str, parcels: Vec<Parcel>) -> io::Result<()> {
        parcels::deposit_connections(
            kind,
            parcels.into_iter().map(|parcel| (parcel.bytes, parcel.connections)).collect(),
        )
    }

    fn take(&self, kind: &str) -> Vec<Parcel> {
        let _entered = self.io_runtime.enter();
        parcels::take_connections(kind).into_iter().map(|(bytes, connections)| Parcel { bytes, connections }).collect()
    }

    fn is_successor(&self) -> bool {
        worker::launch().is_some_and(|launch| launch.is_candidate)
    }

    fn restarts(&self) -> Option<Restarts> {
        let report = worker::report()?;
        let now = format::now();
        let past = report.exits_ms.iter().map(|at| WallTime(*at)).filter(|at| *at <= now);
        Restarts::of(past.map(|at| now.since(at)), report.last_exit?.reason)
    }
}

//! The steps by which a node hands its connections to its next worker. `docs/design/handover.md` describes their order.

use std::{io, sync::atomic::Ordering, time::Duration};

use postroad_cluster::id::Role;
use postroad_store::StoreError;
use postroad_transport::connection::CloseCode;

use super::NodeHandle;
use crate::{
    context::STOPPING_REASON,
    ports::{
        handover::{Deferred, Detached, Stragglers},
        sleep,
    },
};

/// How long connection drivers get to send their close frames. Every flow is stalled meanwhile, and the next worker
/// resets any peer that missed a close.
const CLOSE_FLUSH_WAIT: Duration = Duration::from_millis(3);

impl NodeHandle {
    /// The role in which this worker runs. A role change requires a new worker.
    #[doc(hidden)]
    pub const fn role(&self) -> Role {
        self.role
    }

    /// Does the slow preparation while connections are still served. [`NodeHandle::resume`] undoes it.
    pub async fn prepare_handover(&self) {
        let is_flushed = self.context().flush_store().await;
        self.is_disk_stalled.store(!is_flushed, Ordering::Relaxed);
        self.components.prepare_handover().await;
    }

    /// Stops accepting connections, and brings the open ones into a state from which another worker can resume them.
    /// Either [`NodeHandle::hand_over`] or [`NodeHandle::resume`] must follow immediately, because applications are
    /// stalled meanwhile.
    ///
    /// # Errors
    /// Returns why the handover is deferred. The node has already resumed in that case.
    pub async fn detach(&self, stragglers: Stragglers) -> Result<Detached, Deferred> {
        // The next worker needs a writable disk to start. `prepare_handover` has just tested it.
        if let Some(failure) = self.components.disks.store_error().filter(StoreError::is_full) {
            self.resume();
            return Err(Deferred(format!("{}: {failure}", Deferred::FULL_DISK)));
        }
        if self.is_disk_stalled.load(Ordering::Relaxed) {
            self.resume();
            return Err(Deferred(Deferred::STALLED_DISK.to_owned()));
        }
        self.context().handover.intake.close();
        let detached = self.components.detach(stragglers).await;
        if detached.is_err() {
            self.resume();
        }
        detached
    }

    /// Aborts the handover and resumes every connection.
    pub fn resume(&self) {
        self.components.resume();
        self.context().handover.intake.open();
    }

    /// Deposits the detached connections, and stops the node without the delays of [`NodeHandle::stop`].
    ///
    /// # Errors
    /// Fails if some connections were not kept. They are reset, and the node still stops.
    pub async fn hand_over(&self) -> io::Result<()> {
        let deposited = self.components.deposit().await;
        let root = self.root.lock().await.take();
        if let Some(mut root) = root {
            root.stop().await;
        }
        self.components.stop().await;
        self.release();
        let node = self.context();
        node.outbound.close(CloseCode::Stopping, STOPPING_REASON);
        sleep(&*node.clock, CLOSE_FLUSH_WAIT).await;
        deposited
    }
}

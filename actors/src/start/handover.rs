//! The steps in which a node hands its connections to its next worker. `docs/design/handover.md` has their order.

use std::{io, time::Duration};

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

/// How long the drivers of connections get to send their closes. Every flow waits meanwhile, and a peer that misses a close
/// is reset by the next worker.
const CLOSES_SENT: Duration = Duration::from_millis(3);

impl NodeHandle {
    /// The role in which this worker runs. Another role takes another worker.
    #[doc(hidden)]
    pub const fn role(&self) -> Role {
        self.role
    }

    /// Does what takes long while connections still run. [`NodeHandle::resume`] undoes it.
    pub async fn prepare_handover(&self) {
        self.context().save_time();
        self.components.prepare_handover().await;
    }

    /// Stops accepting connections, and brings the open ones to a point from which another worker can go on. Either
    /// [`NodeHandle::hand_over`] or [`NodeHandle::resume`] must follow at once, because applications wait meanwhile.
    ///
    /// # Errors
    /// Why the handover is deferred. The node has resumed then.
    pub async fn detach(&self, stragglers: Stragglers) -> Result<Detached, Deferred> {
        // The next worker must write in order to start. `prepare_handover` has just tried the disk.
        if let Some(failure) = self.context().store.failure().filter(StoreError::is_full) {
            self.resume();
            return Err(Deferred(format!("{}: {failure}", Deferred::FULL_DISK)));
        }
        self.context().handover.intake.close();
        let detached = self.components.detach(stragglers).await;
        if detached.is_err() {
            self.resume();
        }
        detached
    }

    /// Goes on after all, with every connection.
    pub fn resume(&self) {
        self.components.resume();
        self.context().handover.intake.open();
    }

    /// Deposits what was detached, and stops the node without the waits of [`NodeHandle::stop`].
    ///
    /// # Errors
    /// Why some connections were not kept. They are reset, and the node has stopped all the same.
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
        sleep(&*node.clock, CLOSES_SENT).await;
        deposited
    }
}

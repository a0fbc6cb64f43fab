//! Pauses accepting application connections during a handover, so that they wait in the listeners' backlogs.

use std::{
    io,
    sync::atomic::{AtomicBool, Ordering},
};

use postroad_transport::network::{TcpListener, TcpStream};
use tokio::sync::Notify;

/// A gate in front of every listener whose connections survive a handover. It starts open.
#[derive(Debug, Default)]
pub struct Intake {
    is_closed: AtomicBool,
    changed: Notify,
}

impl Intake {
    /// Accepts the next connection, but not while accepting is paused. This is cancel safe: dropping the future loses
    /// no connection.
    ///
    /// # Errors
    /// Returns the listener's errors.
    pub async fn accept(&self, listener: &dyn TcpListener) -> io::Result<TcpStream> {
        loop {
            let changed = self.changed.notified();
            if self.is_closed.load(Ordering::SeqCst) {
                changed.await;
                continue;
            }
            tokio::select! {
                biased;
                () = changed => {}
                accepted = listener.accept() => return accepted,
            }
        }
    }

    /// Leaves new connections in the backlogs.
    pub fn close(&self) {
        self.set(true);
    }

    /// Resumes accepting connections.
    pub fn open(&self) {
        self.set(false);
    }

    fn set(&self, is_closed: bool) {
        self.is_closed.store(is_closed, Ordering::SeqCst);
        self.changed.notify_waiters();
    }
}

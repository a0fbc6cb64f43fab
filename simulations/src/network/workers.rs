//! Simulates what happens to a host's sockets when its node replaces its worker.

use super::{Host, Inner, SimNetwork, VirtualNetwork, tcp::Holder};

impl Inner {
    /// Returns the number of the host's current worker.
    pub(super) fn worker(&self, host: Host) -> u64 {
        self.workers_ended.get(&host).copied().unwrap_or_default()
    }
}

impl SimNetwork {
    /// Returns the same host's network port for the node's current worker.
    #[must_use]
    pub fn of_worker(&self) -> Self {
        Self { worker: Some(self.fabric.lock().worker(self.host)), ..self.clone() }
    }
}

impl VirtualNetwork {
    /// Keeps the listeners of a host's worker open for the next one.
    pub fn keep_listeners(&self, host: Host) {
        for (address, bound) in &mut self.lock().tcp {
            if Host::of(address.ip()) == Some(host) && bound.socket.holder == Holder::Worker {
                bound.socket.holder = Holder::Supervisor;
            }
        }
    }

    /// Stops a host's worker. Its listeners are kept, its UDP sockets close, and it cannot open new sockets.
    /// Applications keep running.
    pub fn end_worker(&self, host: Host) {
        self.keep_listeners(host);
        let mut inner = self.lock();
        *inner.workers_ended.entry(host).or_default() += 1;
        let closed = inner
            .udp
            .extract_if(.., |address, bound| Host::of(address.ip()) == Some(host) && bound.socket.is_worker_owned);
        let wakers: Vec<_> = closed.filter_map(|(_, bound)| bound.socket.close()).collect();
        drop(inner);
        wakers.into_iter().for_each(std::task::Waker::wake);
    }

    /// Sets whether the connections within a host stop accepting bytes, as if their buffers were full.
    pub fn fill_buffers(&self, host: Host, are_full: bool) {
        let pipes = self.lock().pipes.get(&host).cloned().unwrap_or_default();
        for pipe in pipes {
            pipe.set_full(are_full);
        }
    }
}

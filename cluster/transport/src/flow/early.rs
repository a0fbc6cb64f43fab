//! Early data: the first bytes of a flow, which are sent while the flow is still opening.

use std::{
    future::poll_fn,
    io,
    task::{Context, Poll},
};

use bytes::Bytes;
use postroad_cluster::limits::FLOW_EARLY_DATA_BYTES;
use quinn::SendStream;

use super::{FlowCounters, FlowEnd, end::tcp_reset};
use crate::network::{TcpRead, TcpStream};

/// The data that an application sends before its flow is admitted. It is forwarded immediately, and also kept until
/// admission so that it can be resent if the target reports that it made no connection.
#[derive(Debug, Default)]
pub struct EarlyData {
    kept: Vec<u8>,
    sent: usize,
    ended: bool,
}

impl EarlyData {
    /// Restores the data that a previous worker read from the application.
    #[must_use]
    pub const fn resumed(kept: Vec<u8>) -> Self {
        Self { kept, sent: 0, ended: false }
    }

    /// Everything that has been read from the application.
    #[must_use]
    pub fn kept(&self) -> &[u8] {
        &self.kept
    }

    /// Marks all data as unsent, because the flow is being opened on another stream.
    pub const fn rewind(&mut self) {
        self.sent = 0;
    }

    /// Returns the data that has not been sent yet, for [`super::pump_after`].
    #[must_use]
    pub fn unsent(mut self) -> Bytes {
        Bytes::from(self.kept.split_off(self.sent))
    }

    /// Forwards the application's data, up to [`FLOW_EARLY_DATA_BYTES`]. Completes only if the connection fails before
    /// it has sent a byte. The future is cancel safe.
    pub async fn run(&mut self, tcp: &mut TcpStream, send: &mut SendStream, counters: &FlowCounters) -> FlowEnd {
        loop {
            while let Some(rest) = self.kept.get(self.sent..).filter(|rest| !rest.is_empty()) {
                match send.write(rest).await {
                    Ok(count) => self.sent += count,
                    // The task that waits for the stream to end reports the reason.
                    Err(_) => std::future::pending().await,
                }
            }
            if self.kept.len() >= FLOW_EARLY_DATA_BYTES || self.ended && !self.kept.is_empty() {
                // The bytes are delivered even if the application is gone. Once the flow is open, it finds out how the
                // connection ended.
                return std::future::pending().await;
            }
            if self.ended {
                poll_fn(|context| tcp.write.poll_closed(context)).await;
                return FlowEnd::TcpReset(io::ErrorKind::ConnectionReset);
            }
            if let Err(error) = poll_fn(|context| tcp.read.poll_readable(context)).await {
                return tcp_reset(&error);
            }
            // Leave any error in the socket, so that the next worker also sees it after a handover.
            if !self.kept.is_empty() && poll_fn(|context| Poll::Ready(tcp.write.poll_closed(context).is_ready())).await
            {
                self.ended = true;
                continue;
            }
            self.kept.reserve_exact(FLOW_EARLY_DATA_BYTES - self.kept.len());
            match tcp.read.try_read_behind(&mut self.kept) {
                Ok(0) => self.ended = true,
                Ok(count) => counters.note_sent(count),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                Err(error) if self.kept.is_empty() => return tcp_reset(&error),
                Err(error) => {
                    tcp.read = Box::new(FailedRead(error.kind()));
                    self.ended = true;
                }
            }
        }
    }
}

/// Replays a socket's error to the open flow. The socket itself would now report EOF.
struct FailedRead(io::ErrorKind);

impl TcpRead for FailedRead {
    fn poll_readable(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn try_read(&mut self, _: &mut [u8]) -> io::Result<usize> {
        Err(self.0.into())
    }
}

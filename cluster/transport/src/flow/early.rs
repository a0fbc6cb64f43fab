//! The first bytes of a flow, which travel while it opens.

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

/// What an application sends before its flow is admitted: it is forwarded at once and kept until then, so that it can
/// be sent again if the target reports that it connected nothing.
#[derive(Debug, Default)]
pub struct EarlyData {
    kept: Vec<u8>,
    sent: usize,
    ended: bool,
}

impl EarlyData {
    /// What an earlier worker has read from the application.
    #[must_use]
    pub const fn resumed(kept: Vec<u8>) -> Self {
        Self { kept, sent: 0, ended: false }
    }

    /// All that was read from the application.
    #[must_use]
    pub fn kept(&self) -> &[u8] {
        &self.kept
    }

    /// The flow opens on another stream: everything is sent again.
    pub const fn rewind(&mut self) {
        self.sent = 0;
    }

    /// What was not sent yet, for [`super::pump_after`].
    #[must_use]
    pub fn unsent(mut self) -> Bytes {
        Bytes::from(self.kept.split_off(self.sent))
    }

    /// Forwards what the application sends, up to [`FLOW_EARLY_DATA_BYTES`]. Completes when its connection has failed
    /// without a byte, and may be dropped at any time.
    pub async fn run(&mut self, tcp: &mut TcpStream, send: &mut SendStream, counters: &FlowCounters) -> FlowEnd {
        loop {
            while let Some(rest) = self.kept.get(self.sent..).filter(|rest| !rest.is_empty()) {
                match send.write(rest).await {
                    Ok(count) => self.sent += count,
                    // The task that waits for the stream's end knows the reason.
                    Err(_) => std::future::pending().await,
                }
            }
            if self.kept.len() >= FLOW_EARLY_DATA_BYTES || self.ended && !self.kept.is_empty() {
                // The application may be gone, and its bytes are delivered all the same. The open flow finds out how
                // it has ended.
                return std::future::pending().await;
            }
            if self.ended {
                poll_fn(|context| tcp.write.poll_closed(context)).await;
                return FlowEnd::TcpReset(io::ErrorKind::ConnectionReset);
            }
            if let Err(error) = poll_fn(|context| tcp.read.poll_readable(context)).await {
                return tcp_reset(&error);
            }
            // An error that stays in the socket is also found by the next worker, after a handover.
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

/// Repeats a socket's error for the open flow. The socket itself would now report an end of file.
struct FailedRead(io::ErrorKind);

impl TcpRead for FailedRead {
    fn poll_readable(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn try_read(&mut self, _: &mut [u8]) -> io::Result<usize> {
        Err(self.0.into())
    }
}

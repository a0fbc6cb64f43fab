//! Raw byte streams (tunnels) that share a connection with requests.
//!
//! A tunnel starts like a request with an impossible length, so releases without tunnel support reject it as malformed.

use std::{
    io,
    pin::Pin,
    task::{Context, Poll, ready},
};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::{
    Connection,
    frame::{Stream, StreamCode},
};

/// The marker that is sent in place of a request's length.
pub(super) const MARK: u32 = u32::MAX;

/// A raw byte stream. Dropping it resets the stream, unless it was shut down.
pub struct Tunnel(Stream);

impl Tunnel {
    pub(super) fn new(stream: Stream) -> Self {
        // Lower the priority so that requests, including Raft's, never wait behind a large transfer. A closed stream
        // fails later anyway.
        let _ = stream.send.set_priority(-1);
        Self(stream)
    }
}

impl Connection {
    /// Opens a tunnel, which the peer receives in [`Connection::serve_with_tunnels`]. The caller must enforce a timeout
    /// and limit the number of open tunnels, because they count toward the same stream limit as requests.
    #[doc(hidden)]
    pub async fn open_tunnel(&self) -> io::Result<Tunnel> {
        let mut tunnel = Tunnel::new(Stream::new(self.quinn().open_bi().await?, StreamCode::Abandoned));
        tunnel.0.send.write_all(&MARK.to_be_bytes()).await?;
        Ok(tunnel)
    }
}

impl AsyncRead for Tunnel {
    fn poll_read(mut self: Pin<&mut Self>, context: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        AsyncRead::poll_read(Pin::new(&mut self.0.receive), context, into)
    }
}

impl AsyncWrite for Tunnel {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        AsyncWrite::poll_write(Pin::new(&mut self.0.send), context, bytes)
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(AsyncWrite::poll_shutdown(Pin::new(&mut self.0.send), context))?;
        self.0.on_drop = None;
        Poll::Ready(Ok(()))
    }
}

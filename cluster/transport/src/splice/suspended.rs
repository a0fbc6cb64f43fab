//! Suspends a splice into its two connections and their buffered data, so that another process can resume it.

use std::{
    io,
    net::{Ipv4Addr, SocketAddr},
};

use super::{
    Leg, Splice, Splicer,
    direction::{Direction, InTransit},
};
use crate::network::TcpStream;

/// A suspended splice. A splice does not store peer addresses, so the addresses of both connections are unspecified.
#[derive(Debug)]
pub struct Suspended {
    /// The accepted connection.
    pub client: TcpStream,
    /// The outbound connection that was opened for the client.
    pub node: TcpStream,
    /// From the client to the node.
    pub up: InTransit,
    /// From the node to the client.
    pub down: InTransit,
}

impl Suspended {
    /// Aborts the splice by resetting both connections, so that neither side mistakes it for EOF.
    pub fn reset(mut self) {
        self.client.write.reset();
        self.node.write.reset();
    }
}

impl Splice {
    /// Suspends the splice between two polls, and leaves both connections open.
    ///
    /// # Errors
    /// Fails if data cannot be read back from a pipe, or if one side is known to be reset. Both connections are then
    /// reset.
    pub fn suspend(mut self) -> io::Result<Suspended> {
        if self.failure.as_ref().is_some_and(|failure| failure.is_reset) {
            return Err(io::ErrorKind::ConnectionReset.into());
        }
        let up = self.up.suspend()?;
        let down = self.down.suspend()?;
        let (client, node) = self.legs.take().ok_or(io::ErrorKind::NotConnected)?;
        Ok(Suspended { client: client.into_stream(), node: node.into_stream(), up, down })
    }
}

impl Splicer {
    /// Resumes a splice that was suspended in this process or in another.
    pub fn resume(&self, path: Suspended) -> Splice {
        let mut splice = self.splice(path.client, path.node, Vec::new());
        splice.up = Direction::resume(path.up);
        splice.down = Direction::resume(path.down);
        splice.is_resumed = true;
        splice
    }
}

impl Leg {
    fn into_stream(self) -> TcpStream {
        TcpStream { peer: SocketAddr::from((Ipv4Addr::UNSPECIFIED, 0)), read: self.read, write: self.write }
    }
}

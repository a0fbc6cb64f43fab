//! A path that stands still, as its two connections and plain data, so that another process can go on with it.

use std::{
    io,
    net::{Ipv4Addr, SocketAddr},
};

use super::{
    Leg, Splice, Splicer,
    direction::{Direction, InTransit},
};
use crate::network::TcpStream;

/// A path that stands still. A path does not keep the addresses of its peers, so those are unspecified.
#[derive(Debug)]
pub struct Suspended {
    /// The connection that was accepted.
    pub client: TcpStream,
    /// The connection that was opened for it.
    pub node: TcpStream,
    /// From the client to the node.
    pub up: InTransit,
    /// From the node to the client.
    pub down: InTransit,
}

impl Suspended {
    /// Gives the path up, so that neither side takes that for an end of file.
    pub fn reset(mut self) {
        self.client.write.reset();
        self.node.write.reset();
    }
}

impl Splice {
    /// Stops the path between two polls, and leaves both connections open.
    ///
    /// # Errors
    /// When bytes cannot be read back from a pipe, or a side is known to be reset. Both connections are reset then.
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
    /// Goes on with a path that was suspended, here or in another process.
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

//! Forwards PostgreSQL cancel requests that arrive on the read port. Only the node that runs the query knows the
//! request's key. The balancer cannot tell which node that is, so it sends the request to all of them (DB-47).

use std::{
    future::poll_fn,
    io::{self, IoSlice},
    task::{Context, Poll},
};

use postroad_cluster::balancer::{
    cancel::Beginning,
    limits::{CONNECT_TIMEOUT, FIRST_MESSAGE_WAIT},
};
use postroad_core::time::Clock;
use postroad_transport::network::{Pending, TcpRead, TcpStream};
use tokio::task::JoinSet;

use crate::ports::sleep;

/// Reads just enough of a client's first message to know whether it is a cancel request. After a timeout, it returns
/// the bytes that have arrived.
pub(super) async fn read_prefix(client: &mut TcpStream, clock: &dyn Clock) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    let reading = async {
        while let Beginning::Incomplete(wanted) = Beginning::of(&bytes) {
            let mut more = vec![0; wanted];
            match read(client, &mut more).await? {
                0 => break,
                count => bytes.extend_from_slice(&more[..count]),
            }
        }
        Ok::<_, io::Error>(())
    };
    tokio::select! {
        biased;
        ended = reading => ended?,
        () = async { sleep(clock, FIRST_MESSAGE_WAIT).await } => {}
    }
    Ok(bytes)
}

/// Sends `request` to all `nodes`. The client's connection is closed last, because the client treats the close as
/// confirmation that the request arrived.
pub(super) async fn forward(mut client: TcpStream, request: &[u8], nodes: Vec<Pending<TcpStream>>, clock: &dyn Clock) {
    let mut sending = JoinSet::new();
    for node in nodes {
        sending.spawn(send(node, request.to_vec()));
    }
    tokio::select! {
        biased;
        // A query on an unreachable node cannot be canceled from here anyway.
        _ = sending.join_all() => {}
        () = sleep(clock, CONNECT_TIMEOUT) => {}
    }
    // An error means that the client has disconnected.
    let _ = poll_fn(|context| client.write.poll_shutdown(context)).await;
}

async fn send(connecting: Pending<TcpStream>, request: Vec<u8>) -> io::Result<()> {
    let mut node = connecting.await?;
    let mut rest = &request[..];
    while !rest.is_empty() {
        match poll_fn(|context| node.write.poll_write(context, &[IoSlice::new(rest)])).await? {
            0 => return Err(io::ErrorKind::WriteZero.into()),
            count => rest = &rest[count..],
        }
    }
    // The node sends no reply. It closes the connection after handling the request.
    read(&mut node, &mut [0]).await?;
    poll_fn(|context| node.write.poll_shutdown(context)).await
}

async fn read(stream: &mut TcpStream, buffer: &mut [u8]) -> io::Result<usize> {
    loop {
        match stream.read.try_read(buffer) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                poll_fn(|context| stream.read.poll_readable(context)).await?;
            }
            done => return done,
        }
    }
}

/// Puts `bytes` back, so that the next reads from the connection return them first.
pub(super) fn unread(client: TcpStream, bytes: Vec<u8>) -> TcpStream {
    TcpStream { read: Box::new(PrefixedReader { bytes, rest: client.read }), ..client }
}

struct PrefixedReader {
    bytes: Vec<u8>,
    rest: Box<dyn TcpRead>,
}

impl TcpRead for PrefixedReader {
    fn poll_readable(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.bytes.is_empty() { self.rest.poll_readable(context) } else { Poll::Ready(Ok(())) }
    }

    fn try_read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.bytes.is_empty() {
            return self.rest.try_read(buffer);
        }
        let count = self.bytes.len().min(buffer.len());
        buffer[..count].copy_from_slice(&self.bytes[..count]);
        self.bytes.drain(..count);
        Ok(count)
    }
}

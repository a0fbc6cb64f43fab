//! Rejects a client with an error in the client's own protocol, and closes the connection so that the client can read
//! the error.

use std::{
    future::poll_fn,
    io::{self, IoSlice},
};

use postroad_cluster::{
    balancer::client_error::{ClientError, Step},
    limits::{CLIENT_ERROR_TIMEOUT, STARTUP_BYTES_MAX},
};
use postroad_core::time::Clock;

use crate::network::TcpStream;

/// Sends the error and closes the connection within [`CLIENT_ERROR_TIMEOUT`]. There is no way to know whether the
/// client read the error. A client that takes longer is reset.
pub async fn send_client_error(stream: TcpStream, refusal: ClientError, clock: &dyn Clock) {
    let deadline = clock.sleep_until(clock.now().saturating_add(CLIENT_ERROR_TIMEOUT));
    tokio::select! {
        biased;
        // An error means that the client has disconnected.
        _ = send_refusal(stream, refusal) => {}
        () = deadline => {}
    }
}

async fn send_refusal(mut stream: TcpStream, mut refusal: ClientError) -> io::Result<()> {
    let mut step = refusal.begin();
    loop {
        let bytes = match step {
            Step::Read => read(&mut stream, refusal.wanted()).await?,
            Step::Reply(reply) => {
                write(&mut stream, &reply).await?;
                read(&mut stream, refusal.wanted()).await?
            }
            Step::End(last) => {
                write(&mut stream, &last).await?;
                poll_fn(|context| stream.write.poll_shutdown(context)).await?;
                return linger(&mut stream).await;
            }
        };
        if bytes.is_empty() {
            return Ok(());
        }
        step = refusal.take(&bytes);
    }
}

/// Reads until the client closes too. Closing with unread data would send a reset, which could overtake the error.
async fn linger(stream: &mut TcpStream) -> io::Result<()> {
    let mut left = STARTUP_BYTES_MAX;
    while left > 0 {
        let bytes = read(stream, left).await?;
        if bytes.is_empty() {
            return Ok(());
        }
        left -= bytes.len();
    }
    Ok(())
}

/// Reads at most `wanted` bytes. An empty result means EOF.
async fn read(stream: &mut TcpStream, needed: usize) -> io::Result<Vec<u8>> {
    loop {
        let mut buffer = vec![0; needed];
        match stream.read.try_read(&mut buffer) {
            Ok(count) => {
                buffer.truncate(count);
                return Ok(buffer);
            }
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                drop(buffer);
                poll_fn(|context| stream.read.poll_readable(context)).await?;
            }
            Err(error) => return Err(error),
        }
    }
}

async fn write(stream: &mut TcpStream, mut bytes: &[u8]) -> io::Result<()> {
    while !bytes.is_empty() {
        let written = poll_fn(|context| stream.write.poll_write(context, &[IoSlice::new(bytes)])).await?;
        if written == 0 {
            return Err(io::ErrorKind::WriteZero.into());
        }
        bytes = &bytes[written..];
    }
    Ok(())
}

//! Fair scheduling of flows when their circuit's send buffer is full.
//!
//! Without this, every flow would read a chunk and block in quinn, which wakes them all on every acknowledgment and
//! serves them in no fair order. Small messages and credit notices would queue among them. Instead, a bulk flow waits
//! for its turn here while its data is still in its socket, and quinn's own window stays open for the other flows.

use std::{
    io, mem,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
};

use bytes::Bytes;
use postroad_cluster::limits::{FLOW_MESSAGE_BYTES, TRUNK_READ_BYTES};
use tokio::sync::{AcquireError, OwnedSemaphorePermit};

use super::source::Source;
use crate::network::TcpRead as _;

/// The capacity that a flow waits for. It is the largest read size, because a read meant for a trunk may end up on the
/// stream.
const TURN_BYTES: usize = TRUNK_READ_BYTES;

/// Whether a flow may read.
#[derive(Default)]
pub(super) enum Turn {
    /// The last read was a small message, so the flow may always read another.
    #[default]
    Unneeded,
    /// The last read was large, so the next one needs capacity in the circuit.
    Needed,
    Awaited(Pin<Box<dyn Future<Output = Result<OwnedSemaphorePermit, AcquireError>> + Send>>),
    Granted(OwnedSemaphorePermit),
}

/// Bytes that hold circuit capacity until quinn drops them, which it does once they are acknowledged.
struct PermitBytes {
    bytes: Bytes,
    _permit: OwnedSemaphorePermit,
}

impl AsRef<[u8]> for PermitBytes {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Turn {
    /// Returns `Ready` when the source is readable and it is the flow's turn.
    pub(super) fn poll_readable(&mut self, source: &mut Source, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let readable = source.poll_readable(context)?;
        if readable.is_pending() || source.is_stopped() {
            *self = Self::Unneeded;
            return readable.map(Ok);
        }
        if matches!(self, Self::Needed)
            && let Some(capacity) = source.circuit_capacity()
        {
            let permits = source.permits_for(TURN_BYTES) as u32;
            *self = Self::Awaited(Box::pin(Arc::clone(capacity).acquire_many_owned(permits)));
        }
        if let Self::Awaited(turn) = self {
            *self = Self::Granted(ready!(turn.as_mut().poll(context)).map_err(io::Error::other)?);
        }
        Poll::Ready(Ok(()))
    }

    /// Like [`Source::read_chunk`], but also returns `WouldBlock` if the flow must wait for its turn.
    pub(super) fn read(&mut self, source: &mut Source, bytes_max: usize) -> io::Result<Bytes> {
        let Some(capacity) = source.circuit_capacity() else { return source.read_chunk(bytes_max) };
        let has_capacity =
            matches!(self, Self::Granted(_)) || capacity.available_permits() >= source.permits_for(TURN_BYTES);
        if !has_capacity && !matches!(self, Self::Unneeded) {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        let turn = mem::take(self);
        let bytes = if has_capacity { source.read_chunk(bytes_max)? } else { read_message(source)? };
        if bytes.len() < FLOW_MESSAGE_BYTES {
            return Ok(bytes);
        }
        *self = Self::Needed;
        let permits = source.permits_for(bytes.len());
        let taken = match turn {
            Self::Granted(mut capacity) => capacity.split(permits),
            _ => source
                .circuit_capacity()
                .and_then(|capacity| Arc::clone(capacity).try_acquire_many_owned(permits as u32).ok()),
        };
        Ok(match taken {
            Some(capacity) => Bytes::from_owner(PermitBytes { bytes, _permit: capacity }),
            None => bytes,
        })
    }
}

fn read_message(source: &mut Source) -> io::Result<Bytes> {
    let mut buffer = [0; FLOW_MESSAGE_BYTES];
    let count = source.try_read(&mut buffer)?;
    Ok(Bytes::copy_from_slice(&buffer[..count]))
}

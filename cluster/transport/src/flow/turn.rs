//! Flows take turns when their circuit has as much to send as it may keep.
//!
//! quinn would let each of them read a chunk and wait with it, wake them all at every acknowledgement, and serve them in
//! no fair order. Small messages and notices of credit would wait among them. So a flow with much to send waits here,
//! while its bytes are still in its socket, and quinn's own window stays open for the others.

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

/// The room that a flow waits for: the largest read, since one that was meant for a trunk may go to the stream.
const TURN_BYTES: usize = TRUNK_READ_BYTES;

/// Whether a flow may read.
#[derive(Default)]
pub(super) enum Turn {
    /// Its last read was a small message. It may always read another.
    #[default]
    Unneeded,
    /// Its last read was large, so the next one needs room in the circuit.
    Needed,
    Awaited(Pin<Box<dyn Future<Output = Result<OwnedSemaphorePermit, AcquireError>> + Send>>),
    Granted(OwnedSemaphorePermit),
}

/// Bytes that take room in their circuit until quinn drops them, which it does once they are acknowledged.
struct Counted {
    bytes: Bytes,
    _room: OwnedSemaphorePermit,
}

impl AsRef<[u8]> for Counted {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Turn {
    /// Ready when the source is, and the flow has its turn.
    pub(super) fn poll_readable(&mut self, source: &mut Source, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let readable = source.poll_readable(context)?;
        if readable.is_pending() || source.is_stopped() {
            *self = Self::Unneeded;
            return readable.map(Ok);
        }
        if matches!(self, Self::Needed)
            && let Some(room) = source.circuit_room()
        {
            let permits = source.permits_for(TURN_BYTES) as u32;
            *self = Self::Awaited(Box::pin(Arc::clone(room).acquire_many_owned(permits)));
        }
        if let Self::Awaited(turn) = self {
            *self = Self::Granted(ready!(turn.as_mut().poll(context)).map_err(io::Error::other)?);
        }
        Poll::Ready(Ok(()))
    }

    /// As [`Source::read_chunk`], and `WouldBlock` also if the flow must wait for its turn.
    pub(super) fn read(&mut self, source: &mut Source, bytes_max: usize) -> io::Result<Bytes> {
        let Some(room) = source.circuit_room() else { return source.read_chunk(bytes_max) };
        let has_room = matches!(self, Self::Granted(_)) || room.available_permits() >= source.permits_for(TURN_BYTES);
        if !has_room && !matches!(self, Self::Unneeded) {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        let turn = mem::take(self);
        let bytes = if has_room { source.read_chunk(bytes_max)? } else { read_message(source)? };
        if bytes.len() < FLOW_MESSAGE_BYTES {
            return Ok(bytes);
        }
        *self = Self::Needed;
        let permits = source.permits_for(bytes.len());
        let taken = match turn {
            Self::Granted(mut room) => room.split(permits),
            _ => source.circuit_room().and_then(|room| Arc::clone(room).try_acquire_many_owned(permits as u32).ok()),
        };
        Ok(match taken {
            Some(room) => Bytes::from_owner(Counted { bytes, _room: room }),
            None => bytes,
        })
    }
}

fn read_message(source: &mut Source) -> io::Result<Bytes> {
    let mut buffer = [0; FLOW_MESSAGE_BYTES];
    let count = source.try_read(&mut buffer)?;
    Ok(Bytes::copy_from_slice(&buffer[..count]))
}

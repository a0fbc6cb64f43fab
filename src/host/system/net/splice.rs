//! Moves bytes between sockets through a kernel pipe, using `splice(2)`.

use std::{io, os::fd::AsFd};

use postroad_cluster::limits::{SPLICE_PIPE_BYTES, SPLICE_PIPES_MAX};
use postroad_transport::network::{Pipe, PipeEnds, PipePool};
use rustix::{
    net::RecvFlags,
    pipe::{PipeFlags, SpliceFlags, fcntl_setpipe_size, pipe_with},
    process::{Resource, getrlimit},
};

/// The pool gets one pipe per this many descriptors of the open file limit, which leaves most for connections.
const DESCRIPTORS_PER_PIPE: u64 = 32;

/// Creates a pipe pool that is sized for this process's open file limit.
pub(super) fn pipe_pool() -> PipePool {
    let descriptors = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
    PipePool::new((descriptors / DESCRIPTORS_PER_PIPE).min(SPLICE_PIPES_MAX as u64) as usize)
}

/// Creates a pipe of [`SPLICE_PIPE_BYTES`], or of the default size if the kernel rejects that size.
pub(super) fn pipe() -> io::Result<PipeEnds> {
    let (drain, fill) = pipe_with(PipeFlags::CLOEXEC | PipeFlags::NONBLOCK)?;
    // A small pipe works too, with more calls.
    let _ = fcntl_setpipe_size(&fill, SPLICE_PIPE_BYTES);
    Ok(PipeEnds { fill, drain })
}

/// Splices from the socket into the empty pipe. At an urgent byte, it behaves as if the socket had no more data.
pub(super) fn fill(socket: impl AsFd, pipe: &mut Pipe, bytes_max: usize) -> io::Result<usize> {
    let flags = SpliceFlags::MOVE | SpliceFlags::NONBLOCK;
    let count = rustix::pipe::splice(socket, None, &pipe.ends().fill, None, bytes_max, flags)?;
    pipe.filled(count);
    Ok(count)
}

/// Copies one byte after a [`fill`] that moved nothing, because only a regular read skips an urgent byte. Returns 0 at
/// the end of the stream, and `WouldBlock` if the socket has no data.
pub(super) fn pass_urgent_byte(socket: impl AsFd, pipe: &mut Pipe) -> io::Result<usize> {
    let mut byte = [0_u8; 1];
    if rustix::net::recv(socket, &mut byte, RecvFlags::empty())?.0 == 0 {
        return Ok(0);
    }
    let count = rustix::io::write(&pipe.ends().fill, &byte)?;
    pipe.filled(count);
    Ok(count)
}

/// Splices the pipe's contents into the socket. `WouldBlock` means that the socket's buffer is full.
pub(super) fn drain(socket: impl AsFd, pipe: &mut Pipe) -> io::Result<usize> {
    let flags = SpliceFlags::MOVE | SpliceFlags::NONBLOCK;
    let count = rustix::pipe::splice(&pipe.ends().drain, None, socket, None, pipe.held(), flags)?;
    pipe.drained(count);
    Ok(count)
}

//! Buffers a replica's output between its pipe and its log file, so that a stalled disk does not block the replica.
//!
//! If the replica merely writes faster than the disk, it is blocked until there is space, and loses nothing. Output is
//! dropped only when the queue is full and the disk has accepted nothing for [`STALL_TIME`].

use std::{
    collections::VecDeque,
    io::{self, PipeReader, Read as _},
    mem,
    sync::{Arc, Condvar, Mutex, PoisonError},
    thread,
    time::{Duration, Instant},
};

use postroad_core::time::WallTime;
use postroad_host::output::format::now;
use postroad_runtime::locks::lock;

/// The memory limit of the queue. It holds about 10,000 lines, which covers a stall of minutes for most programs.
const QUEUE_BYTES_MAX: usize = 1 << 20;

/// A disk that takes longer than this for one write counts as stalled.
const STALL_TIME: Duration = Duration::from_secs(1);

const READ_BYTES: usize = 16 << 10;

/// Output that was read in the same millisecond.
#[derive(Debug)]
pub(super) struct Chunk {
    /// The number of bytes that were dropped before this chunk.
    pub(super) lost: usize,
    pub(super) time: WallTime,
    pub(super) text: Vec<u8>,
}

impl Chunk {
    const fn memory_bytes(&self) -> usize {
        size_of::<Self>() + self.text.len()
    }
}

#[derive(Debug, Default)]
pub(super) struct OutputQueue {
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Debug, Default)]
struct State {
    chunks: VecDeque<Chunk>,
    bytes: usize,
    /// The number of bytes that were dropped after the last chunk.
    lost: usize,
    /// When the writer took the chunk that it is writing.
    writing_since: Option<Instant>,
    is_closed: bool,
}

impl OutputQueue {
    /// Starts a thread that reads the pipe until all of its writers have closed it.
    pub(super) fn start(mut output: PipeReader) -> io::Result<Arc<Self>> {
        let queue = Arc::new(Self::default());
        let filled = Arc::clone(&queue);
        thread::Builder::new().name("output-pipe".to_owned()).spawn(move || {
            let mut buffer = [0; READ_BYTES];
            while let Ok(length @ 1..) = output.read(&mut buffer) {
                filled.push(now(), &buffer[..length]);
            }
            lock(&filled.state).is_closed = true;
            filled.changed.notify_all();
        })?;
        Ok(queue)
    }

    fn push(&self, time: WallTime, text: &[u8]) {
        let state = lock(&self.state);
        let time_left = STALL_TIME.saturating_sub(state.writing_since.map_or(Duration::ZERO, |since| since.elapsed()));
        let waited = self.changed.wait_timeout_while(state, time_left, |state| state.bytes >= QUEUE_BYTES_MAX);
        let mut state = waited.unwrap_or_else(PoisonError::into_inner).0;
        if state.bytes >= QUEUE_BYTES_MAX {
            state.lost += text.len();
            return;
        }
        let lost = mem::take(&mut state.lost);
        match state.chunks.back_mut() {
            // Append to the last chunk if possible, because each chunk costs the writer several system calls.
            Some(last) if lost == 0 && last.time == time && last.text.len() < READ_BYTES => {
                last.text.extend_from_slice(text);
                state.bytes += text.len();
            }
            _ => {
                let chunk = Chunk { lost, time, text: text.to_vec() };
                state.bytes += chunk.memory_bytes();
                state.chunks.push_back(chunk);
                self.changed.notify_all();
            }
        }
    }

    /// Waits for the next chunk, and returns `None` after the last one. The chunk has no text if `timeout` has passed,
    /// or if it only reports dropped bytes.
    pub(super) fn next(&self, timeout: Option<Duration>) -> Option<Chunk> {
        let mut state = lock(&self.state);
        state.writing_since = None;
        let is_empty = |state: &mut State| state.chunks.is_empty() && state.lost == 0 && !state.is_closed;
        let mut state = match timeout {
            Some(timeout) => {
                self.changed.wait_timeout_while(state, timeout, is_empty).unwrap_or_else(PoisonError::into_inner).0
            }
            None => self.changed.wait_while(state, is_empty).unwrap_or_else(PoisonError::into_inner),
        };
        state.writing_since = Some(Instant::now());
        if let Some(chunk) = state.chunks.pop_front() {
            state.bytes -= chunk.memory_bytes();
            self.changed.notify_all();
            return Some(chunk);
        }
        let lost = mem::take(&mut state.lost);
        (lost > 0 || !state.is_closed).then(|| Chunk { lost, time: now(), text: Vec::new() })
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use super::*;

    #[test]
    fn stalled_disk_does_not_block_the_replica_and_every_byte_is_kept_or_counted() {
        let (reader, mut replica) = io::pipe().unwrap();
        let queue = OutputQueue::start(reader).unwrap();
        replica.write_all(b"first\n").unwrap();
        assert_eq!(queue.next(None).unwrap().text, b"first\n");

        // The writer does not ask for the next chunk, as if it were blocked on the disk.
        let written = 8 * QUEUE_BYTES_MAX;
        replica.write_all(&vec![b'x'; written]).unwrap();
        drop(replica);
        let chunks: Vec<Chunk> = std::iter::from_fn(|| queue.next(None)).collect();
        let kept: usize = chunks.iter().map(|chunk| chunk.text.len()).sum();
        let lost: usize = chunks.iter().map(|chunk| chunk.lost).sum();
        assert_eq!(kept + lost, written);
        assert!((QUEUE_BYTES_MAX / 2..2 * QUEUE_BYTES_MAX).contains(&kept), "{kept}");
        assert_eq!(chunks[0].lost, 0, "the gap follows the output that was kept");
    }
}

//! A bounded pool of kernel pipes, for zero-copy transfers between sockets.

use std::{
    io,
    os::fd::OwnedFd,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

/// Both ends of a pipe.
#[derive(Debug)]
pub struct PipeEnds {
    /// The end that is written to.
    pub fill: OwnedFd,
    /// The end that is read from.
    pub drain: OwnedFd,
}

/// A borrowed pipe. When dropped, it returns to its pool if it is empty, and is closed otherwise.
#[derive(Debug)]
pub struct Pipe {
    /// `None` only during the drop.
    ends: Option<PipeEnds>,
    held: usize,
    pool: Arc<Inner>,
}

impl Pipe {
    /// Both ends.
    pub fn ends(&self) -> &PipeEnds {
        self.ends.as_ref().expect("present until the drop")
    }

    /// How many bytes it holds.
    pub const fn held(&self) -> usize {
        self.held
    }

    /// Records that `bytes` were written to the pipe.
    pub const fn filled(&mut self, bytes: usize) {
        self.held += bytes;
    }

    /// Records that `bytes` were read from the pipe.
    pub const fn drained(&mut self, bytes: usize) {
        self.held = self.held.saturating_sub(bytes);
    }
}

impl Drop for Pipe {
    fn drop(&mut self) {
        let mut state = self.pool.lock();
        match self.ends.take() {
            Some(ends) if self.held == 0 => state.idle.push(ends),
            // Close a non-empty pipe, so that its data can never leak into another connection.
            _ => state.created -= 1,
        }
    }
}

/// The idle pipes, and the number of existing pipes including borrowed ones.
#[derive(Debug, Default)]
struct State {
    idle: Vec<PipeEnds>,
    created: usize,
}

#[derive(Debug)]
struct Inner {
    pipes_max: usize,
    state: Mutex<State>,
}

impl Inner {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A pool of pipes. Clones share the same pool.
#[derive(Clone, Debug)]
pub struct PipePool(Arc<Inner>);

impl PipePool {
    /// Creates an empty pool that holds at most `pipes_max` pipes.
    #[must_use]
    pub fn new(pipes_max: usize) -> Self {
        Self(Arc::new(Inner { pipes_max, state: Mutex::default() }))
    }

    /// Borrows an idle pipe, or creates one with `make`. Returns `None` if all pipes are in use or `make` fails, for
    /// example because file descriptors are exhausted.
    pub fn take(&self, make: impl FnOnce() -> io::Result<PipeEnds>) -> Option<Pipe> {
        let mut state = self.0.lock();
        let ends = match state.idle.pop() {
            Some(ends) => ends,
            None if state.created >= self.0.pipes_max => return None,
            None => {
                let ends = make().ok()?;
                state.created += 1;
                ends
            }
        };
        drop(state);
        Some(Pipe { ends: Some(ends), held: 0, pool: Arc::clone(&self.0) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn make() -> io::Result<PipeEnds> {
        let (drain, fill) = io::pipe()?;
        Ok(PipeEnds { fill: fill.into(), drain: drain.into() })
    }

    #[test]
    fn pool_is_bounded_and_reuses_only_empty_pipes() {
        let pool = PipePool::new(2);
        let first = pool.take(make).unwrap();
        let mut second = pool.take(make).unwrap();
        assert!(pool.take(make).is_none());
        drop(first);
        assert!(pool.take(|| panic!("the returned pipe should be reused")).is_some());
        second.filled(3);
        drop(second);
        assert_eq!(pool.0.lock().idle.len(), 1, "the non-empty pipe should be closed");
        let both = [pool.take(make), pool.take(make)];
        assert!(both.iter().all(Option::is_some), "the closed pipe's slot should be free");
    }

    #[test]
    fn failed_pipe_creation_does_not_leak_a_pool_slot() {
        let pool = PipePool::new(1);
        assert!(pool.take(|| Err(io::ErrorKind::Other.into())).is_none());
        assert!(pool.take(make).is_some());
    }
}

//! The body of a request on its way to a replica.

use std::{
    future::poll_fn,
    mem,
    pin::Pin,
    sync::{Arc, Mutex, OnceLock},
    task::{Context, Poll, ready},
    time::Duration,
};

use bytes::Bytes;
use hyper::{
    HeaderMap,
    body::{Body, Frame, SizeHint},
};
use postroad_runtime::locks::lock;
use tokio::time::{Instant, sleep};

use crate::downstream::body::{BodyError, RequestBody};

/// The largest body that is kept, so that it can be sent again.
const HELD_BYTES_MAX: usize = 64 << 10;

/// The progress of a body that is passed on as it arrives.
#[derive(Debug)]
pub(crate) struct UploadState {
    end: OnceLock<Result<(), BodyError>>,
    /// When the replica last took a part of it. `None` while the replica waits for the client.
    taken_at: Mutex<Option<Instant>>,
}

impl UploadState {
    fn new() -> Self {
        Self { end: OnceLock::new(), taken_at: Mutex::new(Some(Instant::now())) }
    }

    /// `None` while the client may send more.
    pub(crate) fn end(&self) -> Option<Result<(), BodyError>> {
        self.end.get().copied()
    }

    /// Waits until the replica has taken nothing for `limit`, because it has all of the body or has stopped reading.
    pub(crate) async fn rests_for(&self, limit: Duration) {
        loop {
            let left = lock(&self.taken_at).map_or(limit, |at| limit.saturating_sub(at.elapsed()));
            if left.is_zero() {
                return;
            }
            sleep(left).await;
        }
    }

    fn note_poll<T>(&self, polled: Poll<T>) -> Poll<T> {
        *lock(&self.taken_at) = polled.is_ready().then(Instant::now);
        polled
    }

    fn note_end(&self, end: Result<(), BodyError>) {
        self.end.get_or_init(|| end);
    }
}

/// What has arrived of a body, and what is still to come.
#[derive(Default)]
pub(crate) struct Upload {
    pub(crate) data: Bytes,
    /// Set only once the whole body has arrived.
    pub(crate) trailers: Option<Box<HeaderMap>>,
    rest: Option<(RequestBody, Arc<UploadState>)>,
}

impl Upload {
    /// Waits for a small body of known length. If the length is unknown it takes only what has arrived, because the
    /// client may be waiting for the answer. For most gRPC calls that is the whole body.
    pub(crate) async fn read(mut body: RequestBody) -> Result<Self, BodyError> {
        let length = body.size_hint().exact();
        let is_large = length.is_some_and(|bytes| bytes > HELD_BYTES_MAX as u64);
        let (mut data, mut trailers) = (Vec::new(), None);
        while !is_large && !body.is_end_stream() && data.len() <= HELD_BYTES_MAX {
            let polled = poll_fn(|waker| match Pin::new(&mut body).poll_frame(waker) {
                Poll::Pending if length.is_some() => Poll::Pending,
                polled => Poll::Ready(polled),
            });
            let Poll::Ready(Some(frame)) = polled.await else { break };
            match frame?.into_data() {
                Ok(more) => data.extend_from_slice(&more),
                Err(frame) => trailers = frame.into_trailers().ok().map(Box::new),
            }
        }
        let rest = (!body.is_end_stream()).then(|| (body, Arc::new(UploadState::new())));
        Ok(Self { data: data.into(), trailers, rest })
    }

    /// Whether the whole body is in memory, so that it can be sent more than once.
    pub(crate) const fn is_held(&self) -> bool {
        self.rest.is_none()
    }

    /// The progress of a streamed body; `None` if the body is held in memory.
    pub(crate) fn state(&self) -> Option<Arc<UploadState>> {
        self.rest.as_ref().map(|(_, state)| Arc::clone(state))
    }

    /// The body for one try: a copy of one that is held, and else the body itself.
    pub(crate) fn for_try(&mut self) -> Self {
        if self.is_held() {
            Self { data: self.data.clone(), trailers: self.trailers.clone(), rest: None }
        } else {
            mem::take(self)
        }
    }
}

impl Body for Upload {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(mut self: Pin<&mut Self>, waker: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        if !self.data.is_empty() {
            return Poll::Ready(Some(Ok(Frame::data(mem::take(&mut self.data)))));
        }
        let Some((body, state)) = &mut self.rest else {
            return Poll::Ready(self.trailers.take().map(|trailers| Ok(Frame::trailers(*trailers))));
        };
        let next = ready!(state.note_poll(Pin::new(&mut *body).poll_frame(waker)));
        match &next {
            Some(Err(error)) => state.note_end(Err(*error)),
            _ if body.is_end_stream() => state.note_end(Ok(())),
            _ => {}
        }
        Poll::Ready(next)
    }

    fn is_end_stream(&self) -> bool {
        let has_rest = self.rest.as_ref().is_some_and(|(body, _)| !body.is_end_stream());
        self.data.is_empty() && self.trailers.is_none() && !has_rest
    }

    fn size_hint(&self) -> SizeHint {
        let rest = self.rest.as_ref().map_or(Some(0), |(body, _)| body.size_hint().exact());
        rest.map_or_else(SizeHint::default, |rest| SizeHint::with_exact(rest + self.data.len() as u64))
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::timeout;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_replica_that_stops_reading_runs_out_of_time_and_one_that_waits_for_the_client_does_not() {
        let (state, limit) = (UploadState::new(), Duration::from_secs(10));
        let mut resting = std::pin::pin!(state.rests_for(limit));
        for (polled, seconds) in [(Poll::Ready(()), 9), (Poll::Ready(()), 9), (Poll::Pending, 95), (Poll::Ready(()), 9)]
        {
            assert_eq!(state.note_poll(polled), polled);
            assert!(timeout(Duration::from_secs(seconds), &mut resting).await.is_err());
        }
        timeout(Duration::from_secs(2), resting).await.unwrap();
    }
}

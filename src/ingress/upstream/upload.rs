//! A request body on its way to a replica. It may be buffered in memory, spooled to disk, streamed, or a combination of
//! these.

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
use postroad_actors::workload::routing::forward;
use postroad_runtime::locks::lock;
use tokio::time::{Instant, sleep, timeout_at};

use super::{
    collection::{BUFFERED_BYTES_MAX, BufferPolicy, WaitPolicy},
    spool::{CHUNK_BYTES, Spool, SpoolBudget, spill},
};
use crate::{
    downstream::body::{BodyError, RequestBody},
    held_bytes::HeldBytes,
};

/// The progress of a streamed body.
#[derive(Debug)]
pub(crate) struct UploadState {
    end: OnceLock<Result<(), BodyError>>,
    /// When the replica last accepted data. It is `None` while the replica is waiting for the client.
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

    /// Waits until the replica has accepted no data for `limit`, because it has the complete body or has stopped
    /// reading.
    pub(crate) async fn wait_until_idle(&self, limit: Duration) {
        loop {
            let left = lock(&self.taken_at).map_or(limit, |at| limit.saturating_sub(at.elapsed()));
            if left.is_zero() {
                return;
            }
            sleep(left).await;
        }
    }

    fn record_poll<T>(&self, polled: Poll<T>) -> Poll<T> {
        *lock(&self.taken_at) = polled.is_ready().then(Instant::now);
        polled
    }

    fn record_end(&self, end: Result<(), BodyError>) {
        self.end.get_or_init(|| end);
    }
}

/// The buffered start of a body, and the source of the rest.
#[derive(Default)]
pub(crate) struct Upload {
    pub(crate) data: Bytes,
    /// Set only once the complete body has arrived.
    pub(crate) trailers: Option<Box<HeaderMap>>,
    rest: Option<Box<Remainder>>,
    /// The bytes in memory, including the last frame until the replica is ready for the next frame.
    in_memory: HeldBytes,
}

/// The parts of a body that follow its first bytes, in their order.
struct Remainder {
    spool: Option<Spool>,
    /// Buffered data that is not in the spool file.
    tail: Bytes,
    body: RequestBody,
    state: Arc<UploadState>,
}

/// Returns the next frame of a body, or `None` if the body has ended or the wait has timed out.
async fn next_frame(
    body: &mut RequestBody,
    wait_policy: WaitPolicy,
    started: Instant,
) -> Result<Option<Frame<Bytes>>, BodyError> {
    let next = poll_fn(|waker| match Pin::new(&mut *body).poll_frame(waker) {
        Poll::Pending if wait_policy == WaitPolicy::None => Poll::Ready(None),
        polled => polled,
    });
    match wait_policy {
        WaitPolicy::Limited { pause, total } => {
            let until = (Instant::now() + pause).min(started + total);
            Box::pin(timeout_at(until, next)).await.unwrap_or_default().transpose()
        }
        WaitPolicy::None | WaitPolicy::Full => next.await.transpose(),
    }
}

impl Upload {
    /// Buffers as much of a body as `rule` requires before the request is sent to a replica.
    pub(crate) async fn read(
        mut body: RequestBody,
        rule: BufferPolicy,
        budget: &Arc<SpoolBudget>,
    ) -> Result<Self, BodyError> {
        let mut data = Vec::new();
        let mut tail = Vec::new();
        let mut spool = None;
        let mut trailers = None;
        let started = Instant::now();
        let has_length = body.size_hint().exact().is_some();
        let mut count = 0;
        let mut in_memory = HeldBytes::default();
        while !body.is_end_stream() && count + body.size_hint().lower() <= rule.bytes_max {
            let Some(frame) = next_frame(&mut body, rule.wait_policy, started).await? else { break };
            let more = frame.into_data().unwrap_or_else(|frame| {
                trailers = frame.into_trailers().ok().map(Box::new);
                Bytes::new()
            });
            count += more.len() as u64;
            if data.len() < BUFFERED_BYTES_MAX { &mut data } else { &mut tail }.extend_from_slice(&more);
            if tail.len() >= CHUNK_BYTES && count <= rule.bytes_max {
                let chunk = Bytes::from(mem::take(&mut tail));
                if !Box::pin(spill(&mut spool, chunk.clone(), has_length, budget)).await {
                    tail = chunk.into();
                    break;
                }
            }
            in_memory.set(data.len() + tail.len());
        }
        let is_held = body.is_end_stream() && spool.is_none() && tail.is_empty();
        let rest = || Box::new(Remainder { spool, tail: tail.into(), body, state: Arc::new(UploadState::new()) });
        Ok(Self { data: data.into(), trailers, rest: (!is_held).then(rest), in_memory })
    }

    /// The progress of a streamed body; `None` if the body is held in memory.
    pub(crate) fn state(&self) -> Option<Arc<UploadState>> {
        self.rest.as_ref().map(|rest| Arc::clone(&rest.state))
    }
}

impl forward::Body for Upload {
    fn is_held(&self) -> bool {
        self.rest.is_none()
    }

    fn for_try(&mut self) -> Self {
        if self.is_held() {
            Self { data: self.data.clone(), trailers: self.trailers.clone(), ..Self::default() }
        } else {
            mem::take(self)
        }
    }
}

impl Body for Upload {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(mut self: Pin<&mut Self>, waker: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        let Self { data, trailers, rest, in_memory } = &mut *self;
        if !data.is_empty() {
            return Poll::Ready(Some(Ok(Frame::data(mem::take(data)))));
        }
        let Some(rest) = rest.as_mut().filter(|rest| !rest.has_ended()) else {
            return Poll::Ready(trailers.take().map(|trailers| Ok(Frame::trailers(*trailers))));
        };
        let polled = rest.poll_frame(waker);
        let frame = if let Poll::Ready(Some(Ok(frame))) = &polled { frame.data_ref() } else { None };
        in_memory.set(rest.tail.len() + frame.map_or(0, Bytes::len));
        let next = ready!(rest.state.record_poll(polled));
        match &next {
            Some(Err(error)) => rest.state.record_end(Err(*error)),
            _ if rest.has_ended() => rest.state.record_end(Ok(())),
            _ => {}
        }
        Poll::Ready(next)
    }

    fn is_end_stream(&self) -> bool {
        self.data.is_empty() && self.trailers.is_none() && self.rest.as_ref().is_none_or(|rest| rest.has_ended())
    }

    fn size_hint(&self) -> SizeHint {
        let rest = self.rest.as_ref().map_or(Some(0), |rest| Some(rest.collected() + rest.body.size_hint().exact()?));
        rest.map_or_else(SizeHint::default, |rest| SizeHint::with_exact(rest + self.data.len() as u64))
    }
}

impl Remainder {
    fn collected(&self) -> u64 {
        self.spool.as_ref().map_or(0, Spool::unread) + self.tail.len() as u64
    }

    fn has_ended(&self) -> bool {
        self.collected() == 0 && self.body.is_end_stream()
    }

    fn poll_frame(&mut self, waker: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        if let Some(spool) = self.spool.as_mut().filter(|spool| spool.unread() > 0) {
            let chunk = ready!(spool.poll_chunk(waker));
            let chunk = chunk.inspect_err(|error| tracing::warn!(%error, "could not read a buffered request body"));
            return Poll::Ready(Some(chunk.map(Frame::data).map_err(|_| BodyError::SpoolUnreadable)));
        }
        self.spool = None;
        if !self.tail.is_empty() {
            return Poll::Ready(Some(Ok(Frame::data(mem::take(&mut self.tail)))));
        }
        Pin::new(&mut self.body).poll_frame(waker)
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::timeout;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn upload_times_out_on_stalled_replica_but_not_on_slow_client() {
        let state = UploadState::new();
        let limit = Duration::from_secs(10);
        let mut resting = std::pin::pin!(state.wait_until_idle(limit));
        for (polled, seconds) in [(Poll::Ready(()), 9), (Poll::Ready(()), 9), (Poll::Pending, 95), (Poll::Ready(()), 9)]
        {
            assert_eq!(state.record_poll(polled), polled);
            assert!(timeout(Duration::from_secs(seconds), &mut resting).await.is_err());
        }
        timeout(Duration::from_secs(2), resting).await.unwrap();
    }
}

//! Sends typed requests to a peer. Each request has its own stream and deadline, and the number of concurrent requests
//! is limited.

use core::fmt;
use std::time::Duration;

use postroad_core::{
    codec::{self, Message},
    context,
    level::Level,
};

use super::{
    CloseReason, Connection, count,
    frame::{self, FrameError, StreamCode},
};
use crate::tls::Protocol;

/// A request that got no response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CallError {
    /// The peer's label, such as `n3 (fra)`.
    pub peer: String,
    /// The name of the request type.
    pub request: &'static str,
    /// Why the call failed.
    pub failure: CallFailure,
}

/// Why a request failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CallFailure {
    /// There was no response within this time. The peer may have processed the request.
    TimedOut(Duration),
    /// The request was not sent, because too many requests to this peer are pending.
    Busy,
    /// The connection was closed. The peer may have processed the request.
    Closed(CloseReason),
    /// One end could not decode what the other sent.
    Malformed(String),
    /// The peer failed while handling the request.
    Failed,
}

impl CallError {
    /// The stable code for scripts and the API.
    pub const fn code(&self) -> &'static str {
        match self.failure {
            CallFailure::TimedOut(_) => "TIMED_OUT",
            CallFailure::Busy => "BUSY",
            CallFailure::Closed(_) => "CLOSED",
            CallFailure::Malformed(_) => "MALFORMED",
            CallFailure::Failed => "FAILED",
        }
    }
}

impl fmt::Display for CallError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "sent {} a {}: ", self.peer, self.request)?;
        match &self.failure {
            CallFailure::TimedOut(after) => {
                write!(f, "no response within {} ms; the request may still be processed", after.as_millis())
            }
            CallFailure::Busy => f.write_str("not sent because too many requests to this peer are pending; try again"),
            CallFailure::Closed(closed) => write!(f, "the connection was {closed}"),
            CallFailure::Malformed(what) => write!(f, "{what}; one of the two nodes may need an update"),
            CallFailure::Failed => f.write_str("the peer failed to handle the request; see its log"),
        }
    }
}

impl std::error::Error for CallError {}

impl CallFailure {
    fn from_error(error: FrameError, connection: &Connection) -> Self {
        match error {
            FrameError::Short => Self::Malformed("the response was truncated".to_owned()),
            FrameError::TooLong(bytes) => Self::Malformed(format!("a message of {bytes} bytes exceeds the size limit")),
            FrameError::Aborted(code) if code == StreamCode::Malformed.number() => {
                Self::Malformed("the peer could not decode the request".to_owned())
            }
            FrameError::Aborted(_) => Self::Failed,
            FrameError::Lost(error) => Self::Closed(connection.closed_for(&error)),
        }
    }
}

impl Connection {
    /// Sends a request and waits up to `wait` for the response.
    ///
    /// The timeout and the caller's trace are sent with the request, so the peer stops working on it when this end
    /// stops waiting. Dropping the future also cancels the request at the peer. On a relay session, a node that is
    /// running late adds its grace period to the timeout.
    ///
    /// # Errors
    /// Returns a [`CallError`] if the call fails. A connection allows at most
    /// [`postroad_cluster::limits::CALLS_PER_PEER_MAX`] pending calls.
    pub async fn call<Q: Message, A: Message>(&self, request: &Q, wait: Duration) -> Result<A, CallError> {
        self.call_at(request.level(), request, wait).await
    }

    /// Like [`Connection::call`], but encodes the request at `level`. Pass the cluster's level for any request whose
    /// encoding depends on the level. The response uses the same level.
    pub async fn call_at<Q: Message, A: Message>(
        &self,
        level: Level,
        request: &Q,
        wait: Duration,
    ) -> Result<A, CallError> {
        count(&self.link().counters.calls);
        self.send_request(level, request, wait).await.map_err(|failure| {
            count(&self.link().counters.calls_failed);
            CallError { peer: self.peer_label(), request: Q::NAME, failure }
        })
    }

    async fn send_request<Q: Message, A: Message>(
        &self,
        level: Level,
        request: &Q,
        wait: Duration,
    ) -> Result<A, CallFailure> {
        if let Some(closed) = self.close_reason() {
            return Err(CallFailure::Closed(closed));
        }
        let Ok(_permit) = self.0.calls.try_acquire() else { return Err(CallFailure::Busy) };
        let traced = context::trace_id().and_then(|trace| request.with_trace(trace, level));
        let request = codec::encode_at(level, traced.as_ref().unwrap_or(request));
        // Only session requests get the grace period, because a user is often waiting on requests to control nodes.
        let deadline = match self.protocol() {
            Protocol::Relay => self.clock().timeout(wait),
            _ => self.clock().sleep_until(self.clock().now().saturating_add(wait)),
        };
        let response = tokio::select! {
            biased;
            response = frame::send_request(self.quinn(), &request, wait) => response,
            () = deadline => return Err(CallFailure::TimedOut(wait)),
        };
        let response = response.map_err(|error| CallFailure::from_error(error, self))?;
        codec::decode(&response).map_err(|error| CallFailure::Malformed(error.to_string()))
    }
}

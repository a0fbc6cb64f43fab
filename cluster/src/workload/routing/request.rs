//! The protocol for requests to a workload's replicas, and the retry policy for failed requests (AV-42).

use core::time::Duration;

use postroad_core::time::MonotonicTime;
use serde::{Deserialize, Serialize};

use crate::workload::limits::{REQUEST_TRIES_FOR, REQUEST_TRIES_MAX};

/// The protocol in which the ingress sends requests to a workload's replicas.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ReplicaProtocol {
    /// HTTP/2 for gRPC, and HTTP/1.1 for every other request.
    #[default]
    Auto,
    /// HTTP/2 without TLS, except for requests that switch protocols.
    H2c,
}

/// The state that determines whether a request is retried.
#[derive(Clone, Copy, Debug)]
pub struct RequestAttempts {
    /// The start of the retry window: the request's arrival, or the failure of a reused connection.
    pub began: MonotonicTime,
    /// The number of replicas that have failed the request.
    pub tries: u32,
    /// How many of those replicas closed the connection without a response.
    pub unanswered: u32,
    /// Whether the request is idempotent.
    pub is_repeatable: bool,
}

/// The maximum number of replicas that may fail to respond to a request. After that, it is not retried.
const NO_RESPONSE_MAX: u32 = 2;

/// If a reused connection fails within this time, the request's retry window restarts. The request may have spent that
/// time on a lost host, and on a new connection it would have waited just as long for a takeover.
const LOSS_NOTICED_WITHIN: Duration = Duration::from_secs(30);

/// How an attempt's connection ended without a response.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Miss {
    /// The replica's node rejected the request.
    Refused,
    /// No byte of the request was sent.
    Unsent,
    /// The replica may have received the request.
    Sent,
}

/// How a replica failed a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RequestFailure {
    /// No byte of the request was sent.
    Unsent,
    /// The connection closed before a response arrived.
    Unanswered,
    /// The replica reported that it is unavailable, with status 502, 503 or 504.
    Unavailable,
}

impl RequestFailure {
    /// The failure that a response status represents. Returns `None` unless another replica might respond successfully.
    #[doc(hidden)]
    #[inline]
    #[must_use]
    pub fn of_status(status: u16) -> Option<Self> {
        match status {
            502..=504 => Some(Self::Unavailable),
            _ => None,
        }
    }
}

impl RequestAttempts {
    /// Whether this method is safe to retry. With `repeats_writes`, the operator has declared PUT and DELETE to be
    /// idempotent.
    #[must_use]
    pub fn is_repeatable(method: &str, repeats_writes: bool) -> bool {
        match method {
            "GET" | "HEAD" | "OPTIONS" => true,
            "PUT" | "DELETE" => repeats_writes,
            _ => false,
        }
    }

    /// Counts an attempt whose connection ended without a response. Returns `None` if the attempt does not count, in
    /// which case the request is always retried.
    #[doc(hidden)]
    pub fn count_miss(&mut self, now: MonotonicTime, miss: Miss, is_reused: bool) -> Option<RequestFailure> {
        // This is an injected bug that only a test enables.
        let miss = if is_reused && crate::mutation::resends_after_reuse() { Miss::Unsent } else { miss };
        // An attempt on a reused connection does not count if the replica did not receive the request. The connection
        // may just be stale, and a new connection shows which replica may receive the request.
        if is_reused && miss != Miss::Sent {
            self.tries -= 1;
            self.began = now;
            return None;
        }
        if is_reused && now.duration_since(self.began) < LOSS_NOTICED_WITHIN {
            self.began = now;
        }
        match miss {
            Miss::Unsent => Some(RequestFailure::Unsent),
            // A rejection on a new connection counts as a reset, because a node never rejects the first request on a
            // connection that it has confirmed.
            Miss::Refused | Miss::Sent => {
                self.unanswered += 1;
                Some(RequestFailure::Unanswered)
            }
        }
    }

    /// Whether to retry the request. `has_other` is whether some replica has not failed it yet.
    #[must_use]
    pub fn is_repeated(&self, now: MonotonicTime, failure: RequestFailure, has_other: bool) -> bool {
        if self.tries >= REQUEST_TRIES_MAX || now.duration_since(self.began) >= REQUEST_TRIES_FOR {
            return false;
        }
        match failure {
            RequestFailure::Unsent => true,
            // A request that crashes the program must not crash every replica.
            RequestFailure::Unanswered => self.is_repeatable && self.unanswered < NO_RESPONSE_MAX,
            // Only another replica is worth trying, because the same replica would return the same response.
            RequestFailure::Unavailable => self.is_repeatable && has_other,
        }
    }
}

/// The `Retry-After` value that the ingress sends when no replica could respond.
pub const RETRY_AFTER: Duration = Duration::from_secs(2);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_unsent_requests_on_reused_connections_do_not_count_as_attempts() {
        use RequestFailure::{Unanswered, Unsent};
        // Each case lists the miss, whether its connection was reused, and the second. The expected values are the
        // failure, the number of attempts, and the start of the retry window.
        for (miss, is_reused, second, expected) in [
            (Miss::Refused, true, 40, (None, 0, 40)),
            (Miss::Unsent, true, 1, (None, 0, 1)),
            (Miss::Sent, true, 29, (Some(Unanswered), 1, 29)),
            (Miss::Sent, true, 30, (Some(Unanswered), 1, 0)),
            (Miss::Refused, false, 1, (Some(Unanswered), 1, 0)),
            (Miss::Unsent, false, 1, (Some(Unsent), 1, 0)),
        ] {
            let mut request =
                RequestAttempts { began: MonotonicTime(0), tries: 1, unanswered: 0, is_repeatable: false };
            let failure = request.count_miss(MonotonicTime(second * 1_000_000_000), miss, is_reused);
            assert_eq!((failure, request.tries, request.began.0 / 1_000_000_000), expected, "{miss:?} {is_reused}");
            assert_eq!(request.unanswered, u32::from(failure == Some(Unanswered)));
        }
    }

    // A request that may have reached a replica is retried only if it is idempotent, and not indefinitely.
    #[test]
    fn request_is_retried_only_when_safe() {
        use RequestFailure::{Unanswered, Unavailable, Unsent};
        for (method, unsent, unanswered) in [
            ("GET", true, true),
            ("HEAD", true, true),
            ("OPTIONS", true, true),
            ("LOCK", true, false),
            ("DELETE", true, false),
            ("POST", true, false),
            ("PATCH", true, false),
            ("PUT", true, false),
        ] {
            let is_repeatable = RequestAttempts::is_repeatable(method, false);
            let request = RequestAttempts { began: MonotonicTime(0), tries: 1, unanswered: 1, is_repeatable };
            let repeated = |failure, has_other| request.is_repeated(MonotonicTime(1), failure, has_other);
            assert_eq!((repeated(Unsent, false), repeated(Unanswered, false)), (unsent, unanswered), "{method}");
            assert_eq!((repeated(Unavailable, true), repeated(Unavailable, false)), (unanswered, false), "{method}");
        }
        assert!(RequestAttempts::is_repeatable("PUT", true) && !RequestAttempts::is_repeatable("POST", true));
        let request =
            |tries| RequestAttempts { began: MonotonicTime(0), tries, unanswered: tries, is_repeatable: true };
        assert!(!request(2).is_repeated(MonotonicTime(1), Unanswered, true), "the request may be crashing the program");
        assert!(!request(5).is_repeated(MonotonicTime(1), Unsent, true), "the request already failed on five replicas");
        assert!(!request(1).is_repeated(MonotonicTime(10_000_000_000), Unsent, true), "the client has waited too long");
    }
}

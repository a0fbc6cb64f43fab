//! How requests reach a workload's replicas, and when one that has failed is sent again (AV-42).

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

/// The facts about a request that decide whether it is sent again.
#[derive(Clone, Copy, Debug)]
pub struct RequestAttempts {
    /// When the time for tries began: at the request's arrival, or when a reused connection failed.
    pub began: MonotonicTime,
    /// How many replicas have failed it.
    pub tries: u32,
    /// How many of those replicas have ended the connection without an answer.
    pub unanswered: u32,
    /// Whether the request may arrive twice without harm.
    pub is_repeatable: bool,
}

/// A request is not sent again once this many replicas have left it unanswered.
const UNANSWERED_MAX: u32 = 2;

/// If a reused connection fails within this time, the request's time for tries begins again. The request may have spent
/// that long on a lost host, and on a new connection it would have waited as long for a takeover.
const LOSS_NOTICED_WITHIN: Duration = Duration::from_secs(30);

/// How the connection of a try has ended without an answer.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Miss {
    /// The replica's node has refused the request.
    Refused,
    /// No byte of the request was sent.
    Unsent,
    /// The replica may have got the request.
    Sent,
}

/// How a replica has failed a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RequestFailure {
    /// No byte of the request was sent.
    Unsent,
    /// The connection ended before an answer came.
    Unanswered,
    /// The replica says that it cannot answer now: 502, 503 or 504.
    Unavailable,
}

impl RequestFailure {
    /// The failure that an answer's status stands for. Returns `None` unless another replica may answer better.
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
    /// Whether a request with this method may be repeated without harm. With `repeats_writes`, the operator has
    /// declared that PUT and DELETE may.
    #[must_use]
    pub fn is_repeatable(method: &str, repeats_writes: bool) -> bool {
        match method {
            "GET" | "HEAD" | "OPTIONS" => true,
            "PUT" | "DELETE" => repeats_writes,
            _ => false,
        }
    }

    /// Counts a try whose connection has ended without an answer. Returns `None` if the try does not count, in which
    /// case the request is always sent again.
    #[doc(hidden)]
    pub fn count_miss(&mut self, now: MonotonicTime, miss: Miss, is_reused: bool) -> Option<RequestFailure> {
        // This is a planted defect, which only a test switches on.
        let miss = if is_reused && crate::mutation::resends_after_reuse() { Miss::Unsent } else { miss };
        // A try on a reused connection does not count if the replica has not got the request. The connection may only
        // be outdated, and a new one shows which replica may get the request.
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
            // A refusal on a new connection counts as a reset, because a node never refuses the first request of a
            // connection that it has confirmed.
            Miss::Refused | Miss::Sent => {
                self.unanswered += 1;
                Some(RequestFailure::Unanswered)
            }
        }
    }

    /// Whether the request is sent again. `has_other` says whether there is a replica that has not failed it.
    #[must_use]
    pub fn is_repeated(&self, now: MonotonicTime, failure: RequestFailure, has_other: bool) -> bool {
        if self.tries >= REQUEST_TRIES_MAX || now.duration_since(self.began) >= REQUEST_TRIES_FOR {
            return false;
        }
        match failure {
            RequestFailure::Unsent => true,
            // A request that crashes the program must not crash every replica.
            RequestFailure::Unanswered => self.is_repeatable && self.unanswered < UNANSWERED_MAX,
            // Only another replica is worth a try, because the same one would answer the same again.
            RequestFailure::Unavailable => self.is_repeatable && has_other,
        }
    }
}

/// The `Retry-After` of an answer that the ingress gives when no replica could answer.
pub const RETRY_AFTER: Duration = Duration::from_secs(2);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_has_not_passed_a_reused_connection_is_a_free_try() {
        use RequestFailure::{Unanswered, Unsent};
        // The miss, whether its connection was reused, and the second; then the failure, the tries and their beginning.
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

    // What may have reached a replica is sent again only if that does no harm, and not for ever.
    #[test]
    fn a_request_is_repeated_where_that_is_safe() {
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
        assert!(!request(2).is_repeated(MonotonicTime(1), Unanswered, true), "it may be what crashes the program");
        assert!(!request(5).is_repeated(MonotonicTime(1), Unsent, true), "five replicas have failed it");
        assert!(!request(1).is_repeated(MonotonicTime(10_000_000_000), Unsent, true), "its client has waited for long");
    }
}

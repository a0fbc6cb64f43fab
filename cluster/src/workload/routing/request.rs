//! How requests reach a workload's replicas, and when one that has failed is sent again (AV-42).

use core::time::Duration;

use postroad_core::time::MonotonicTime;
use serde::{Deserialize, Serialize};

use crate::workload::limits::{REQUEST_TRIES_FOR, REQUEST_TRIES_MAX};

/// The protocol in which the ingress sends requests to a workload's replicas.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ReplicaProtocol {
    /// HTTP/2 for gRPC, and HTTP/1.1 for all else.
    #[default]
    Auto,
    /// HTTP/2 without TLS for all but requests that switch protocols.
    H2c,
}

/// The facts about a request that decide whether it is sent again.
#[derive(Clone, Copy, Debug)]
pub struct RequestAttempts {
    /// When the request arrived.
    pub began: MonotonicTime,
    /// How many replicas have failed it.
    pub tries: u32,
    /// How many of them have ended the connection instead of an answer.
    pub unanswered: u32,
    /// Whether it may arrive twice without harm.
    pub is_repeatable: bool,
}

/// A request is not sent again once this many replicas have left it unanswered.
const UNANSWERED_MAX: u32 = 2;

/// How long a request on a reused connection may wait until its host is known to be lost, and still have all its time
/// for other replicas. On a new connection it would have waited for a takeover for as long.
const LOSS_NOTICED_WITHIN: Duration = Duration::from_secs(30);

/// How the connection of a try has ended without an answer.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Miss {
    /// The replica's node has refused the request.
    Refused,
    Unsent,
    Sent,
}

/// How a replica has failed a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RequestFailure {
    /// Nothing of it was sent.
    Unsent,
    /// The connection ended before an answer came.
    Unanswered,
    /// The replica says that it cannot answer now: 502, 503 or 504.
    Unavailable,
}

impl RequestFailure {
    /// The failure that an answer stands for, if another replica may do better.
    #[doc(hidden)]
    #[inline]
    #[must_use]
    pub fn of_status(status: u16) -> Option<Self> {
        matches!(status, 502..=504).then_some(Self::Unavailable)
    }
}

impl RequestAttempts {
    /// Whether a request with this method may be repeated without harm. With `repeats_writes`, the operator has
    /// declared that PUT and DELETE may.
    #[must_use]
    pub fn is_repeatable(method: &str, repeats_writes: bool) -> bool {
        matches!(method, "GET" | "HEAD" | "OPTIONS") || repeats_writes && matches!(method, "PUT" | "DELETE")
    }

    /// Notes how the last try has ended. Returns nothing if that does not count as a try, so that the next follows.
    #[doc(hidden)]
    pub fn count_miss(&mut self, now: MonotonicTime, miss: Miss, is_reused: bool) -> Option<RequestFailure> {
        let miss = if is_reused && crate::mutation::resends_after_reuse() { Miss::Unsent } else { miss };
        // The replica has not had the request, and a new connection shows which one may get it.
        if is_reused && miss != Miss::Sent {
            (self.tries, self.began) = (self.tries - 1, now);
            return None;
        }
        if is_reused && now.duration_since(self.began) < LOSS_NOTICED_WITHIN {
            self.began = now;
        }
        // A node never refuses the first request of a connection that it has confirmed, so that counts as a reset.
        let failure = if miss == Miss::Unsent { RequestFailure::Unsent } else { RequestFailure::Unanswered };
        self.unanswered += u32::from(failure == RequestFailure::Unanswered);
        Some(failure)
    }

    /// Whether the request is sent again. `has_other` says whether there is a replica that has not failed it.
    #[must_use]
    pub fn is_repeated(&self, now: MonotonicTime, failure: RequestFailure, has_other: bool) -> bool {
        let has_tries_left = self.tries < REQUEST_TRIES_MAX && now.duration_since(self.began) < REQUEST_TRIES_FOR;
        has_tries_left
            && match failure {
                RequestFailure::Unsent => true,
                // A request that crashes the program must not crash every replica.
                RequestFailure::Unanswered => self.is_repeatable && self.unanswered < UNANSWERED_MAX,
                // The only replica would say the same again.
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

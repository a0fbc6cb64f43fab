//! Classifies the failures of an order's steps. The class determines the backoff before the next order.

use serde::{Deserialize, Serialize};

use crate::{certificate::record::FailureCause, refusal::Refusal};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Setback {
    /// The certificate authority (CA) returned an error. `kind` is the last component of the error type (RFC 8555,
    /// 6.7).
    Refused {
        kind: String,
        status: Option<u16>,
        detail: String,
    },
    /// The cluster failed to record the step.
    Cluster(Refusal),
    Other(FailureCause, String),
}

impl Setback {
    /// The CA was unreachable, or its response was unusable.
    pub fn authority(reason: impl Into<String>) -> Self {
        Self::Other(FailureCause::Authority, reason.into())
    }

    pub(super) fn is(&self, wanted: &str) -> bool {
        matches!(self, Self::Refused { kind, .. } if kind == wanted)
    }

    /// Returns the cause, a human-readable reason, and whether this is a rejection that may count toward the CA's rate
    /// limits.
    pub(super) fn explain(self) -> (FailureCause, String, bool) {
        let (kind, status, detail) = match self {
            Self::Other(cause, reason) => return (cause, reason, false),
            Self::Cluster(refusal) => return (FailureCause::Cluster, refusal.message, false),
            Self::Refused { kind, status, detail } => (kind, status, detail),
        };
        let cause = match kind.as_str() {
            "badNonce" | "serverInternal" => FailureCause::Authority,
            _ if status.is_some_and(|status| status >= 500) => FailureCause::Authority,
            "connection" | "dns" | "incorrectResponse" | "tls" | "unauthorized" => FailureCause::Validation,
            "rateLimited" => FailureCause::RateLimit,
            _ => FailureCause::Refusal,
        };
        (cause, format!("the authority reports an error of type {kind}: {detail}"), cause != FailureCause::Authority)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ca_errors_map_to_causes_and_only_rejections_count() {
        for (kind, status, expected) in [
            ("connection", 400, (FailureCause::Validation, true)),
            ("rateLimited", 429, (FailureCause::RateLimit, true)),
            ("rejectedIdentifier", 400, (FailureCause::Refusal, true)),
            ("badNonce", 400, (FailureCause::Authority, false)),
            ("rateLimited", 503, (FailureCause::Authority, false)),
        ] {
            let refused = Setback::Refused { kind: kind.to_owned(), status: Some(status), detail: String::new() };
            let (cause, reason, is_refusal) = refused.explain();
            assert_eq!((cause, is_refusal), expected, "{reason}");
        }
    }
}

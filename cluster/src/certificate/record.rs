//! The certificate records in the cluster state: the ACME certificate authority (CA), the current order, and each
//! name's certificate and retry state.

use core::time::Duration;
use std::collections::{BTreeMap, BTreeSet};

use postroad_core::{codec::Message, level::Level, time::WallTime};
use serde::{Deserialize, Serialize};

use super::limits::{
    COUNTED_RETRY_MAX, COUNTED_RETRY_MIN, EXPIRY_WARNING_MAX, FILE_TAKEOVER_MAX, ORDER_PAUSE, REPEATED_ORDER_PAUSE,
    RETRY_AFTER_MAX, SHORT_LIFETIME, UNCOUNTED_RETRY_MAX, UNCOUNTED_RETRY_MIN,
};
use crate::{
    id::{NodeId, Version},
    sealed::Sealed,
};

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CertificateRecords {
    /// The CA that an operator chose most recently.
    pub authority: Option<Authority>,
    /// Whether the cluster may contact it.
    pub is_enabled: bool,
    /// The private key of the ACME account.
    pub account: Option<Sealed>,
    /// Whether the next order must deactivate that account and create a new one.
    pub is_account_outdated: bool,
    /// The order in progress.
    pub order: Option<Box<Order>>,
    /// When an order last failed. Orders for all names pause after a failure.
    pub failed_at: WallTime,
    /// The names that have been ordered. A name that is no longer served is kept while its certificate is valid, so
    /// that serving it again needs no new certificate.
    pub hosts: BTreeMap<String, HostRecord>,
}

impl Message for CertificateRecords {
    const NAME: &'static str = "records of certificates";
    const SINCE: Level = Level(2);
}

impl CertificateRecords {
    /// Returns the CA if the cluster may contact it.
    #[must_use]
    pub fn enabled(&self) -> Option<&Authority> {
        if self.is_enabled { self.authority.as_ref() } else { None }
    }

    /// Everything that is encrypted: the account's key, and each certificate with its key.
    pub fn sealed(&self) -> impl Iterator<Item = &Sealed> {
        self.account.iter().chain(self.hosts.values().filter_map(|host| Some(&host.issued.as_ref()?.sealed)))
    }

    /// Returns when the next order for a name is due, which may be in the past.
    #[must_use]
    pub fn due(&self, host: &str) -> WallTime {
        let record = self.hosts.get(host);
        let is_repeated = record.is_some_and(|record| record.counted_failures > 0);
        let pause = if is_repeated { REPEATED_ORDER_PAUSE } else { ORDER_PAUSE };
        record.map_or(WallTime(0), HostRecord::due).max(self.failed_at.after(pause))
    }

    /// Makes the next order replace the account, and ends the order that may still use it.
    pub(crate) fn retire_account(&mut self) {
        self.is_account_outdated = self.account.is_some();
        self.order = None;
    }

    /// Handles the cluster's time being reset back to `now`. Otherwise a pause that started in the future would last
    /// until that time.
    pub(crate) fn reset_time(&mut self, now: WallTime) {
        self.failed_at = self.failed_at.min(now);
        for record in self.hosts.values_mut() {
            record.forget_failures();
            if let Some(Issued { validity, .. }) = &mut record.issued {
                validity.starts = validity.starts.min(now);
            }
        }
    }
}

/// An ACME certificate authority.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Authority {
    /// The URL of its directory.
    pub directory: String,
    /// The DER root certificates for verifying the CA's server. If this is empty, the host's trust store is used.
    pub roots: Vec<Vec<u8>>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Order {
    /// The log entry that started the order.
    pub id: Version,
    pub host: String,
    /// The control node that runs it.
    pub by: NodeId,
    pub began: WallTime,
    /// Whether the CA has accepted it.
    pub is_accepted: bool,
    pub challenge: Option<Challenge>,
}

/// An HTTP-01 challenge (RFC 8555, 8.3). It is not secret, because the ingress gives the response to anyone who asks.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Challenge {
    pub token: String,
    /// The thumbprint of the account's key.
    pub thumbprint: String,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HostRecord {
    pub issued: Option<Issued>,
    /// Whether the certificate must be replaced early.
    pub is_outdated: bool,
    /// The orders that have failed since the last success.
    pub failures: u32,
    /// How many of those failures count toward the CA's rate limits.
    pub counted_failures: u32,
    pub last_error: Option<(FailureCause, String)>,
    /// No order for the name starts before this time.
    pub retry_at: WallTime,
}

impl HostRecord {
    pub(super) fn due(&self) -> WallTime {
        let current = if self.is_outdated { None } else { self.issued.as_ref() };
        current.map_or(WallTime(0), |issued| issued.validity.renewal()).max(self.retry_at)
    }

    /// Makes an order for the name due immediately.
    pub(crate) const fn replace_now(&mut self) {
        self.is_outdated = true;
        self.retry_at = WallTime(0);
    }

    pub(super) fn forget_failures(&mut self) {
        *self = Self { issued: self.issued.take(), is_outdated: self.is_outdated, ..Self::default() };
    }

    /// Counts a failure, and sets the time of the next attempt.
    pub(super) fn back_off(&mut self, failure: &OrderFailure, now: WallTime) {
        self.failures = self.failures.saturating_add(1);
        self.counted_failures = self.counted_failures.saturating_add(u32::from(failure.is_counted));
        let (count, first, longest) = if failure.is_counted {
            // A short-lived certificate gets about ten attempts before it expires.
            let valid = self.issued.as_ref().map(|issued| issued.validity).filter(|validity| validity.expires > now);
            let longest = valid.map_or(COUNTED_RETRY_MAX, |validity| validity.lifetime() / 24);
            (self.counted_failures, COUNTED_RETRY_MIN, longest.clamp(UNCOUNTED_RETRY_MAX, COUNTED_RETRY_MAX))
        } else {
            (self.failures.saturating_sub(self.counted_failures), UNCOUNTED_RETRY_MIN, UNCOUNTED_RETRY_MAX)
        };
        let pause = first.saturating_mul(1 << count.saturating_sub(1).min(20)).min(longest);
        self.retry_at = now.after(pause.max(failure.retry_after.min(RETRY_AFTER_MAX)));
    }
}

/// An issued certificate.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Issued {
    /// The private key and the chain, in PEM.
    pub sealed: Sealed,
    /// The validity period. It starts when the cluster received the certificate, because CAs backdate certificates.
    pub validity: Validity,
    /// The nodes that have served the name since then, and so may have the key.
    pub readers: BTreeSet<NodeId>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Validity {
    pub starts: WallTime,
    pub expires: WallTime,
}

impl Validity {
    const fn lifetime(self) -> Duration {
        self.expires.since(self.starts)
    }

    /// Returns when the certificate is due for renewal.
    #[must_use]
    pub fn renewal(self) -> WallTime {
        let lifetime = self.lifetime();
        self.expires.before(if lifetime < SHORT_LIFETIME { lifetime / 2 } else { lifetime / 3 })
    }

    /// Returns when the cluster orders a replacement, if this certificate is a file that has not been renewed.
    #[must_use]
    pub fn takeover(self) -> WallTime {
        self.expires.before((self.lifetime() / 4).min(FILE_TAKEOVER_MAX))
    }

    /// Whether the certificate should have been replaced by now.
    #[must_use]
    pub fn is_ending(self, now: WallTime) -> bool {
        now >= self.expires.before((self.lifetime() / 4).min(EXPIRY_WARNING_MAX))
    }
}

/// Why an order has failed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OrderFailure {
    pub cause: FailureCause,
    /// A human-readable reason, which may quote the CA.
    pub reason: String,
    /// Whether the attempt may count toward the CA's rate limits, because the CA accepted or rejected the order.
    pub is_counted: bool,
    /// How long the CA asked the cluster to wait.
    pub retry_after: Duration,
}

/// The category of a failed order, which tells the operator where to look.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum FailureCause {
    /// The CA is unreachable or out of service, or its responses are unusable.
    Authority,
    /// The CA could not fetch the challenge response from the name's address.
    Validation,
    RateLimit,
    /// The CA rejects the name or the account.
    Refusal,
    /// A node of the cluster has failed.
    Cluster,
}

impl FailureCause {
    /// Returns the recommended next step, as a sentence without a final period.
    #[must_use]
    pub const fn hint(self) -> &'static str {
        match self {
            Self::Authority => {
                "If the CA reported an error, the problem is on its side and is usually temporary. If it did not \
                 respond, check its directory URL and that the control nodes can reach it. If they do not trust its \
                 certificate, enable the CA again with --ca FILE"
            }
            Self::Validation => {
                "Check that every DNS record for the name points to one of its ingress nodes, and that port 80 is \
                 reachable. If a CDN in front redirects HTTP to HTTPS, exempt /.well-known/acme-challenge/ from that \
                 redirect"
            }
            Self::RateLimit => {
                "Wait for the CA's rate limit to reset, or install a certificate file on the ingress nodes"
            }
            Self::Refusal => "Fix the problem that the CA reported, or install a certificate file on the ingress nodes",
            Self::Cluster => "Check that the control nodes and the name's ingress nodes are up",
        }
    }
}

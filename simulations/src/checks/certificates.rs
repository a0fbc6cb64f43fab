//! Checks that no certificate expires while the CA is reachable, and that orders never overlap.
//!
//! In random runs, certificates last about a minute, which is shorter than the backoff after one failed order. A
//! certificate that was affected by a fault may therefore expire, but must be replaced within the total backoff time.
//! No other certificate may expire.

use std::time::Duration;

use postroad_cluster::certificate::limits::{COUNTED_RETRY_MIN, ORDER_LEASE};
use postroad_core::time::WallTime;

use crate::orders::Site;

/// The maximum duration of an order without faults, including the wait for another name's order.
const ORDER_DURATION: Duration = Duration::from_mins(1);

#[derive(Debug, Default)]
pub struct CertificateCheck {
    /// The first and last time at which a fault was active. The first check counts too, because no name has a
    /// certificate yet.
    violation: Option<(WallTime, WallTime)>,
}

impl CertificateCheck {
    /// Returns the current violations, each with the name of its check. `is_faulty` is whether a fault is active.
    pub fn look(&mut self, site: &Site, is_faulty: bool) -> Vec<(&'static str, String)> {
        let now = site.authority.now();
        let (first, last) = self.violation.get_or_insert((now, now));
        if is_faulty || site.authority.is_failing() {
            *last = now;
        }
        // The last failure is recorded within one lease. The backoff doubles, so it equals the first plus all earlier
        // ones.
        let limit = last.after(ORDER_LEASE + COUNTED_RETRY_MIN + last.since(*first) + ORDER_DURATION);
        let mut findings: Vec<_> = site.authority.overlaps().into_iter().map(|what| ("orders", what)).collect();
        for ((name, host), held) in &site.held {
            let is_excused = now <= limit && held.is_none_or(|held| held.starts <= *last);
            if held.is_none_or(|held| held.expires <= now) && !is_excused {
                let what = format!("{name} has no valid certificate on host {host}, and the authority can be reached");
                findings.push(("certificates", what));
            }
        }
        findings
    }

    /// Whether each ingress node has received a certificate since the last fault, and then a renewal of it.
    #[must_use]
    pub fn is_settled(&self, site: &Site) -> bool {
        let Some((_, last)) = self.violation else { return false };
        site.held.iter().all(|((name, _), held)| {
            let second = site.authority.issued(name).into_iter().filter(|at| *at > last).nth(1);
            held.zip(second).is_some_and(|(held, second)| held.starts >= second)
        })
    }
}

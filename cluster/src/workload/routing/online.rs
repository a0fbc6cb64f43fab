//! Checks whether an HTTP address is online, using a request that follows the same route as client requests (AV-44).
//!
//! An address is checked only while its status is being queried, or while it is moving from a link to a workload.

use core::time::Duration;
use std::collections::BTreeMap;

use postroad_core::time::MonotonicTime;

use super::ingress::{HttpAddress, scheme};
use crate::id::LinkId;

/// The minimum interval between checks of an address, so that frequent status queries add no load to the workload.
const CHECK_PAUSE: Duration = Duration::from_secs(2);

/// The maximum age of a result that is still shown during the next check, measured when that check starts.
const VERDICT_AGE_MAX: Duration = Duration::from_secs(5);

/// The maximum time that it takes to reach a running service (AV-43).
pub const REACHED_WITHIN: Duration = Duration::from_secs(2);

/// How long a check waits for the response. Few clients would wait longer.
pub const ANSWERED_WITHIN: Duration = Duration::from_secs(10);

/// How long an outage is remembered after the last failed request. After that, the service may have recovered.
const OUTAGE_AGE_MAX: Duration = Duration::from_mins(5);

/// The result of a check. The error describes why the address is offline.
pub type Verdict = Result<(), String>;

/// The checks of one address on one node.
#[derive(Debug, Default)]
pub struct AddressCheck {
    running_since: Option<MonotonicTime>,
    last: Option<(MonotonicTime, Verdict)>,
    has_moved: bool,
}

impl AddressCheck {
    /// Handles a status query. Returns whether a check should start.
    pub fn ask(&mut self, now: MonotonicTime) -> bool {
        let is_recent = self.last.as_ref().is_some_and(|(at, _)| now.duration_since(*at) < CHECK_PAUSE);
        if self.running_since.is_some() || is_recent {
            return false;
        }
        self.last.take_if(|(at, _)| now.duration_since(*at) >= VERDICT_AGE_MAX);
        self.running_since = Some(now);
        true
    }

    pub fn end(&mut self, now: MonotonicTime, verdict: Verdict) {
        self.running_since = None;
        self.last = Some((now, verdict));
    }

    #[must_use]
    pub fn verdict(&self) -> Option<&Verdict> {
        self.last.as_ref().map(|(_, verdict)| verdict)
    }

    /// For an address that belongs to both a link and a workload, returns whether a request goes to the workload.
    /// Returns `None` while the first check may still finish soon. Requests never switch back to the link, because the
    /// link's service does not have the data that the workload has stored since the switch.
    pub fn decide_move(&mut self, now: MonotonicTime) -> Option<bool> {
        self.has_moved |= self.verdict().is_some_and(Result::is_ok);
        let has_just_started = self.running_since.is_some_and(|since| now.duration_since(since) < REACHED_WITHIN);
        (self.has_moved || self.last.is_some() || !has_just_started).then_some(self.has_moved)
    }

    #[must_use]
    pub const fn has_moved(&self) -> bool {
        self.has_moved
    }

    /// Resets the switch to the workload, once the address no longer belongs to a link.
    pub const fn forget_move(&mut self) {
        self.has_moved = false;
    }
}

/// Builds the request for a check.
#[must_use]
pub fn request(address: &HttpAddress) -> String {
    let host = address.host.as_deref().unwrap_or("localhost").replace('*', "www");
    let path = if address.path.is_empty() { "/" } else { &address.path };
    let scheme = scheme(address.is_secure);
    format!(
        "HEAD {path} HTTP/1.1\r\nhost: {host}\r\nx-forwarded-proto: {scheme}\r\nuser-agent: postroad-address-check\r\n\
         connection: close\r\n\r\n"
    )
}

/// Evaluates the start of a response. Returns `None` if more bytes are needed.
#[must_use]
pub fn judge(mut response: &[u8]) -> Option<Verdict> {
    // A gRPC server does not speak HTTP/1.1, and opens with its SETTINGS frame (RFC 9113, 3.4).
    if let [0, _, _, 4, 0, 0, 0, 0, 0, ..] = response {
        return Some(Ok(()));
    }
    loop {
        let status = response.get(..12)?.strip_prefix(b"HTTP/1.").and_then(|rest| str::from_utf8(&rest[2..]).ok());
        let Some(status) = status.and_then(|digits| digits.parse::<u16>().ok()) else {
            return Some(Err("its response is not plain HTTP".to_owned()));
        };
        response = &response[response.windows(4).position(|bytes| bytes == b"\r\n\r\n")? + 4..];
        match status {
            100..200 => {}
            // A program that does not support HEAD returns 501.
            200..=499 | 501 => return Some(Ok(())),
            _ => return Some(Err(format!("it responds with status {status}"))),
        }
    }
}

/// The services for which a request has recently timed out. Later clients get the operator's error page without the
/// full wait.
#[derive(Debug, Default)]
pub struct Outages(BTreeMap<LinkId, MonotonicTime>);

impl Outages {
    pub fn note(&mut self, own: LinkId, now: MonotonicTime, is_reached: bool) {
        self.0.retain(|link, at| *link != own && now.duration_since(*at) < OUTAGE_AGE_MAX);
        self.0.extend((!is_reached).then_some((own, now)));
    }

    /// How long a request waits for the service, if that is less than usual.
    #[must_use]
    pub fn wait_limit(&self, own: LinkId, now: MonotonicTime) -> Option<Duration> {
        self.0.get(&own).filter(|at| now.duration_since(**at) < OUTAGE_AGE_MAX).map(|_| REACHED_WITHIN)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn at(second: u64) -> MonotonicTime {
        MonotonicTime(second * 1_000_000_000)
    }

    #[test]
    fn address_moves_once_online_and_never_moves_back() {
        let mut check = AddressCheck::default();
        // Each case lists the second, the check that ends then, whether another check starts, and whether the workload
        // gets a request.
        for (second, ended, begins, moved) in [
            (0, None, true, None),
            (1, None, false, None),
            (2, None, false, Some(false)),
            (3, Some(false), false, Some(false)),
            (5, None, true, Some(false)),
            (6, Some(false), false, Some(false)),
            (60, None, true, None),
            (61, Some(true), false, Some(true)),
            (90, None, true, Some(true)),
            (91, Some(false), false, Some(true)),
        ] {
            if let Some(is_online) = ended {
                check.end(at(second), if is_online { Ok(()) } else { Err(String::new()) });
            }
            assert_eq!((check.ask(at(second)), check.decide_move(at(second))), (begins, moved), "at {second}");
        }
        check.forget_move();
        assert_eq!(check.decide_move(at(92)), Some(false));
    }

    // AV-44, with `address_is_checked_on_demand_and_can_fail_despite_running_replica` and
    // `link_serves_custom_error_page_until_service_runs`.
    #[test]
    fn only_a_final_response_without_a_server_error_counts_as_online() {
        for (response, expected) in [
            ("HTTP/1.1 2", None),
            ("HTTP/1.1 200 OK\r\n", None),
            ("HTTP/1.0 404 Not Found\r\n\r\n", Some(true)),
            ("HTTP/1.1 501 What\r\n\r\n", Some(true)),
            ("HTTP/1.1 103 Hints\r\n\r\n", None),
            ("HTTP/1.1 103 Hints\r\n\r\nHTTP/1.1 500 Oops\r\n\r\n", Some(false)),
            ("SSH-2.0-OpenSSH_9.2\r\n", Some(false)),
            ("\0\0\0\x04\0\0\0\0\0", Some(true)),
        ] {
            assert_eq!(judge(response.as_bytes()).map(|verdict| verdict.is_ok()), expected, "{response:?}");
        }
    }

    #[test]
    fn request_wait_is_shortened_only_during_a_known_outage() {
        let mut outages = Outages::default();
        outages.note(LinkId(1), at(0), false);
        let limits = [(1, 1), (2, 1), (1, 300)].map(|(own, second)| outages.wait_limit(LinkId(own), at(second)));
        assert_eq!(limits, [Some(REACHED_WITHIN), None, None]);
        outages.note(LinkId(1), at(2), true);
        assert_eq!(outages.wait_limit(LinkId(1), at(2)), None);
    }
}

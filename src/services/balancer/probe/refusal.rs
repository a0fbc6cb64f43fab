//! Backs off after a node rejects a login. Servers log every failed login, and after too many failures MariaDB and
//! MySQL block the address, which also affects applications.

use std::{net::SocketAddr, sync::Arc, time::Instant};

use postroad_cluster::balancer::{
    database::evidence::{ProbeError, ProbeErrorKind},
    limits::LOGIN_PAUSE,
};

use super::settings::ProbeSettings;

/// Where and how a probe would log in.
#[derive(Clone)]
pub(super) struct Login {
    pub(super) address: SocketAddr,
    pub(super) settings: Arc<ProbeSettings>,
    /// The password, or why its file cannot be read.
    pub(super) password: Result<Option<String>, String>,
}

impl Login {
    fn is_same(&self, other: &Self) -> bool {
        self.address == other.address && Arc::ptr_eq(&self.settings, &other.settings) && self.password == other.password
    }
}

/// The latest in a series of consecutive rejections.
pub(super) struct Refusal {
    login: Login,
    failure: ProbeError,
    /// The time of the first rejection.
    since: Instant,
    /// The earliest time for the next login.
    until: Instant,
}

impl Refusal {
    /// Returns the state to keep after `login` failed, given the previous state `before`. The backoff grows while
    /// rejections continue.
    pub(super) fn after(before: Option<Self>, login: &Login, failure: &ProbeError, now: Instant) -> Option<Self> {
        if !failure.cause.is_refusal() && failure.cause != ProbeErrorKind::Header {
            // The failure is not a rejection, so the server is probably down. Reset the backoff for its address,
            // because it may come back with a different configuration.
            return before.filter(|before| before.login.address != login.address);
        }
        // Do not increase the backoff for a full or closed server. It gets no reads in the meantime, so its recovery
        // must be noticed quickly.
        let before = before.filter(|before| before.login.is_same(login) && !failure.cause.affects_applications());
        let since = before.map_or(now, |before| before.since);
        let pause = (now.duration_since(since) / 2).clamp(*LOGIN_PAUSE.start(), *LOGIN_PAUSE.end());
        Some(Self { login: login.clone(), failure: failure.clone(), since, until: now + pause })
    }

    /// Returns the last rejection if it is still too early to retry `login`.
    pub(super) fn active_rejection(&self, login: &Login, now: Instant) -> Option<ProbeError> {
        (now < self.until && self.login.is_same(login)).then(|| self.failure.clone())
    }
}

#[cfg(test)]
mod tests {
    use std::{path::Path, time::Duration};

    use super::*;
    use crate::balancer::config::{NodeSource, parse};

    #[test]
    fn rejected_logins_back_off_until_credentials_change() {
        let text = "[proxy]\nrw = '127.0.0.1:1'\n[monitor]\nuser = 'a'";
        let settings = parse(Path::new("proxy.toml"), text, NodeSource::Either, None).unwrap().probe;
        let login =
            Login { address: "10.0.0.1:3306".parse().unwrap(), settings: Arc::new(settings), password: Ok(None) };
        let started = Instant::now();
        let wrong = ProbeError::new(ProbeErrorKind::Authentication, "");
        let mut refusal: Option<Refusal> = None;
        let mut logins = 0;
        let mut now = started;
        for second in 0..3_600 {
            now = started + Duration::from_secs(second);
            if refusal.as_ref().and_then(|refusal| refusal.active_rejection(&login, now)).is_none() {
                logins += 1;
                refusal = Refusal::after(refusal, &login, &wrong, now);
            }
        }
        assert!((12..30).contains(&logins), "{logins} in the first hour");
        let changed = Login { password: Ok(Some("new".into())), ..login.clone() };
        assert_eq!(refusal.as_ref().unwrap().active_rejection(&changed, now), None);
        assert!(Refusal::after(refusal, &login, &ProbeError::new(ProbeErrorKind::Refused, ""), now).is_none());
    }
}

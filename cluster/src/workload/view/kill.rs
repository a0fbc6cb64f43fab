//! The message that a node sends when it has to kill a replica.

use core::{fmt, time::Duration};

/// The prefix of [`super::ReplicaReport::failure`] for a planned stop that ended in a kill. Level 1 has no field for
/// this, so it is sent as text, which reaches users at every level and through control nodes of every release.
pub const KILLED: &str = "it was killed";

/// The failure of a replica whose planned stop ended in a kill. It is sent as a message that starts with [`KILLED`],
/// and only this type formats and recognizes that message.
#[doc(hidden)]
#[derive(Clone, Copy, Debug)]
pub struct KillReason {
    /// The time from the stop signal to the kill.
    pub after: Duration,
    /// Whether the full stop timeout elapsed. Otherwise, the lease ended first.
    pub is_timeout: bool,
}

impl KillReason {
    pub(super) fn matches_message(failure: &str) -> bool {
        failure.starts_with(KILLED)
    }
}

impl fmt::Display for KillReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let why = if self.is_timeout { "at the end of its stop timeout" } else { "since its lease ended first" };
        write!(f, "{KILLED} {:.0} s after its stop signal, {why}", self.after.as_secs_f64())
    }
}

#[cfg(test)]
mod tests {
    use postroad_core::time::WallTime;

    use super::{super::ReplicaReport, *};

    #[test]
    fn kill_message_is_stable_and_not_treated_as_a_fault() {
        let failed = |why: &str| ReplicaReport { running: None, failure: Some((WallTime::default(), why.to_owned())) };
        for (is_timeout, released) in [
            (true, "it was killed 30 s after its stop signal, at the end of its stop timeout"),
            (false, "it was killed 30 s after its stop signal, since its lease ended first"),
        ] {
            assert_eq!(KillReason { after: Duration::from_secs(30), is_timeout }.to_string(), released);
            assert!(failed(released).kill().is_some() && failed(released).fault().is_none());
        }
        let crashed = failed("it exited with status 1");
        assert!(crashed.kill().is_none() && crashed.fault().is_some());
    }
}

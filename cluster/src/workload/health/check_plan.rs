//! Health check settings, and the check plan that a node derives from them (AV-30, AV-31).

use core::time::Duration;

use serde::{Deserialize, Serialize};

use super::http_probe::HealthCheck;
use crate::{
    id::Name,
    refusal::{Refusal, code},
};

/// The default time between two checks of a healthy replica (AV-31).
pub const INTERVAL_SECONDS: u32 = 30;

/// The default check timeout. A local program that takes longer to respond is not serving its clients well.
pub const TIMEOUT_SECONDS: u32 = 2;

/// The default number of consecutive failed checks that make a replica unhealthy (AV-31).
pub const THRESHOLD: u32 = 2;

/// The default time that a replica has to pass its first check. A hung update is rolled back only after this time.
pub const START_PERIOD_SECONDS: u32 = 120;

/// The maximum interval and start period, so that a broken replica is noticed within hours.
pub const PERIOD_SECONDS_MAX: u32 = 3_600;

/// The maximum timeout. A replica's checks run one at a time, so a hung check delays the next check.
pub const TIMEOUT_SECONDS_MAX: u32 = 300;

/// The maximum threshold.
pub const THRESHOLD_MAX: u32 = 100;

/// The maximum size of a check command, which is stored in every revision. A longer command belongs in a script.
const COMMAND_BYTES_MAX: usize = 1 << 10;

/// A workload's health check settings, except for the HTTP path in `WorkloadSpec::health`. Unset fields use their
/// defaults.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct CheckSpec {
    /// Whether the check is a connection to the workload's port.
    pub tcp: bool,
    /// A program and its arguments. Exit status 0 means that the replica is healthy.
    pub command: Option<Vec<String>>,
    pub interval_seconds: Option<u32>,
    pub timeout_seconds: Option<u32>,
    /// The number of consecutive failed checks that make the replica unhealthy.
    pub threshold: Option<u32>,
    /// How long a replica has to pass its first check.
    pub start_period_seconds: Option<u32>,
}

/// What a node does in one check of a replica.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Probe {
    Http(HealthCheck),
    Tcp {
        port: u16,
    },
    Command(Vec<String>),
    /// Checks that every container is running and passes its own health check, if it has one, and that the port accepts
    /// a connection.
    Engine {
        port: Option<u16>,
    },
}

/// How a node checks a replica.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CheckPlan {
    pub probe: Probe,
    pub interval: Duration,
    pub timeout: Duration,
    pub threshold: u32,
    /// The start period, if the operator has set one.
    pub start_period: Option<Duration>,
}

impl CheckSpec {
    /// Validates the check. `port` and `path` are the workload's port and HTTP path.
    ///
    /// # Errors
    /// Returns a refusal that describes the problem and how to fix it.
    pub fn check(&self, name: &Name, port: Option<u16>, path: Option<&str>) -> Result<(), Refusal> {
        self.check_with(name, port, path, self.command.is_none())
    }

    /// Like [`Self::check`], but for containers. Containers are always checked, so their timing settings do not require
    /// a port.
    ///
    /// # Errors
    /// Returns a refusal that describes the problem and how to fix it.
    pub fn check_for_containers(&self, name: &Name, port: Option<u16>, path: Option<&str>) -> Result<(), Refusal> {
        self.check_with(name, port, path, self.tcp || path.is_some())
    }

    fn check_with(&self, name: &Name, port: Option<u16>, path: Option<&str>, needs_port: bool) -> Result<(), Refusal> {
        let invalid = |what: String, hint: &str| Err(Refusal::new(code::WORKLOAD_INVALID, what, hint));
        if [path.is_some(), self.tcp, self.command.is_some()].into_iter().filter(|is_set| *is_set).count() > 1 {
            let hint = "Choose one of --health PATH, --health-tcp and --health-command COMMAND";
            return invalid(format!("{name} has more than one health check"), hint);
        }
        if needs_port && port.is_none() {
            let hint = "Specify the port that the program listens on: --port PORT";
            return invalid(format!("{name} has a health check but no port"), hint);
        }
        if let Some(words) = &self.command {
            let hint = "For example: --health-command \"/usr/bin/redis-cli -e ping\"";
            if !words.first().is_some_and(|program| program.starts_with('/')) {
                return invalid(format!("the health command of {name} must start with an absolute path"), hint);
            }
            if words.iter().any(|word| word.contains('\0')) {
                return invalid(format!("the health command of {name} contains a NUL character"), hint);
            }
            if words.iter().map(|word| word.len() + 1).sum::<usize>() > COMMAND_BYTES_MAX {
                let what = format!("the health command of {name} is longer than {COMMAND_BYTES_MAX} bytes");
                return invalid(what, "Move the command into a script, and run that script instead");
            }
        }
        for (value, max, what, example) in [
            (self.interval_seconds, PERIOD_SECONDS_MAX, "interval", "--health-interval 10"),
            (self.timeout_seconds, TIMEOUT_SECONDS_MAX, "timeout", "--health-timeout 5"),
            (self.threshold, THRESHOLD_MAX, "threshold", "--health-threshold 3"),
            (self.start_period_seconds, PERIOD_SECONDS_MAX, "start period", "--health-start-period 300"),
        ] {
            if let Some(value) = value.filter(|value| !(1..=max).contains(value)) {
                let hint = format!("Use a value from 1 to {max}: {example}");
                return invalid(format!("{value} is not a valid health check {what} for {name}"), &hint);
            }
        }
        Ok(())
    }
}

impl CheckPlan {
    /// Returns the plan for a workload with this port, HTTP path and settings. By default, the check connects to the
    /// port (AV-30). A workload with neither a port nor a check command has no check.
    #[must_use]
    pub fn of(port: Option<u16>, path: Option<&str>, spec: Option<&CheckSpec>) -> Option<Self> {
        let probe = match (spec.and_then(|spec| spec.command.clone()), path) {
            (Some(command), _) => Probe::Command(command),
            (None, Some(path)) => Probe::Http(HealthCheck::new(port?, path)),
            (None, None) => Probe::Tcp { port: port? },
        };
        Some(Self::with_timing(probe, spec))
    }

    /// Like [`Self::of`], but for containers. Unless the operator has chosen a check, the engine is also queried
    /// (AV-30).
    #[must_use]
    pub fn of_containers(port: Option<u16>, path: Option<&str>, spec: Option<&CheckSpec>) -> Self {
        let is_chosen = path.is_some() || spec.is_some_and(|spec| spec.tcp || spec.command.is_some());
        Self::of(port, path, spec)
            .filter(|_| is_chosen)
            .unwrap_or_else(|| Self::with_timing(Probe::Engine { port }, spec))
    }

    fn with_timing(probe: Probe, spec: Option<&CheckSpec>) -> Self {
        let spec = spec.cloned().unwrap_or_default();
        let seconds = |seconds: u32| Duration::from_secs(seconds.into());
        Self {
            probe,
            interval: seconds(spec.interval_seconds.unwrap_or(INTERVAL_SECONDS)),
            timeout: seconds(spec.timeout_seconds.unwrap_or(TIMEOUT_SECONDS)),
            threshold: spec.threshold.unwrap_or(THRESHOLD),
            start_period: spec.start_period_seconds.map(seconds),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn command(words: &[&str]) -> CheckSpec {
        CheckSpec { command: Some(words.iter().map(|word| (*word).to_owned()).collect()), ..CheckSpec::default() }
    }

    #[test]
    fn rejects_invalid_health_checks() {
        let name = "api".parse().unwrap();
        let none = CheckSpec::default;
        let tcp = || CheckSpec { tcp: true, ..none() };
        for (spec, port, path, expected) in [
            (tcp(), Some(80), None, ""),
            (command(&["/bin/true"]), None, None, ""),
            (CheckSpec { threshold: Some(3), ..none() }, Some(80), Some("/up"), ""),
            (tcp(), None, None, "no port"),
            (CheckSpec { threshold: Some(3), ..none() }, None, None, "no port"),
            (tcp(), Some(80), Some("/up"), "more than one"),
            (command(&[]), None, None, "absolute path"),
            (command(&["true"]), None, None, "absolute path"),
            (command(&["/bin/true", "a\0"]), None, None, "NUL"),
            (command(&["/bin/true", &"a".repeat(2_000)]), None, None, "longer than"),
            (CheckSpec { interval_seconds: Some(0), ..tcp() }, Some(80), None, "interval"),
            (CheckSpec { timeout_seconds: Some(301), ..tcp() }, Some(80), None, "timeout"),
            (CheckSpec { threshold: Some(0), ..tcp() }, Some(80), None, "threshold"),
            (CheckSpec { start_period_seconds: Some(u32::MAX), ..tcp() }, Some(80), None, "start period"),
        ] {
            let message = spec.check(&name, port, path).err().map_or_default(|refusal| refusal.message);
            assert!(message.contains(expected) && message.is_empty() == expected.is_empty(), "{spec:?}: {message}");
        }
    }

    // AV-30
    #[test]
    fn av30_the_port_is_checked_unless_the_workload_has_its_own_check() {
        let plan = CheckPlan::of(Some(80), None, None).unwrap();
        assert_eq!((plan.probe, plan.interval.as_secs(), plan.threshold), (Probe::Tcp { port: 80 }, 30, 2));
        assert!(matches!(CheckPlan::of(Some(80), Some("/up"), None).unwrap().probe, Probe::Http(_)));
        assert!(matches!(CheckPlan::of(None, None, Some(&command(&["/bin/true"]))).unwrap().probe, Probe::Command(_)));
        assert_eq!(CheckPlan::of(None, None, None), None);
    }

    #[test]
    fn containers_default_to_the_engine_health_check() {
        let tcp = CheckSpec { tcp: true, ..CheckSpec::default() };
        let none = CheckSpec::default();
        assert_eq!(CheckPlan::of_containers(Some(80), None, None).probe, Probe::Engine { port: Some(80) });
        assert_eq!(CheckPlan::of_containers(Some(80), None, Some(&tcp)).probe, Probe::Tcp { port: 80 });
        let name = "api".parse().unwrap();
        let often = CheckSpec { interval_seconds: Some(5), ..none };
        let plan = CheckPlan::of_containers(None, None, Some(&often));
        assert_eq!((plan.probe, plan.interval.as_secs()), (Probe::Engine { port: None }, 5));
        assert!(often.check_for_containers(&name, None, None).is_ok());
        assert!(tcp.check_for_containers(&name, None, None).is_err());
    }
}

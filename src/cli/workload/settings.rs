//! The flags for a replica's process, health check and secrets: how they change a workload, and how they are shown.

use clap::{
    Args,
    builder::{PossibleValue, PossibleValuesParser, TypedValueParser},
};
use postroad_admin::api::types::WorkloadSpec;
use postroad_cluster::{
    id::Name,
    workload::{
        check::{CheckSpec, Probe},
        limits::PROVE_AFTER_SECONDS,
        request::ReplicaProtocol,
        secret::{SecretTarget, SecretUse},
        settings::ProcessSignal,
    },
};

use super::text::{self, OrUsual, Words};

/// The one flag of a workload that has no value.
pub(super) const TCP: &str = "health-tcp";

/// The flags that each choose a kind of health check.
pub(super) const CHECK_KINDS: [&str; 3] = ["health", TCP, "health-command"];

/// An empty value removes a setting.
#[derive(Clone, Debug, Default, Args)]
pub(super) struct SettingFlags {
    /// The user that runs each replica, by name or number [default: the node's user]
    #[arg(long, value_name = "USER")]
    pub(super) user: Option<String>,
    /// The group of each replica, by name or number [default: the user's primary group]
    #[arg(long, value_name = "GROUP")]
    pub(super) group: Option<String>,
    /// The working directory on each node, as an absolute path; '~' in quotes is the user's home [default: /]
    #[arg(long, value_name = "DIR")]
    pub(super) workdir: Option<String>,
    /// A file of variables on each node, which is read whenever a replica starts. With - before its path, the file may
    /// be missing
    #[arg(long, value_name = "FILE", allow_hyphen_values = true)]
    pub(super) env_file: Option<String>,
    /// The signal that asks a replica to stop [default: TERM]
    #[arg(long, value_name = "SIGNAL", value_parser = signal)]
    pub(super) stop_signal: Option<SignalOrUsual>,
    /// The signal that `workload reload` sends, such as HUP [default: none]
    #[arg(long, value_name = "SIGNAL", value_parser = signal)]
    pub(super) reload_signal: Option<SignalOrUsual>,
    /// How many seconds a failed replica waits for its restart; the wait doubles with each failure in a row [default:
    /// no wait the first time, then 1]
    #[arg(long, value_name = "SECONDS", value_parser = text::or_usual)]
    pub(super) restart_delay: Option<OrUsual>,
    /// The longest wait for a restart, in seconds [default: 60]
    #[arg(long, value_name = "SECONDS", value_parser = text::or_usual)]
    pub(super) restart_delay_max: Option<OrUsual>,
    /// Check a replica's health by a GET of this path on --port, which must answer with a status from 200 to 399. An
    /// empty value removes the health check of any kind, with its timing
    #[arg(long, value_name = "PATH")]
    pub(super) health: Option<String>,
    /// Check a replica's health by a connection to --port
    #[arg(long)]
    pub(super) health_tcp: bool,
    /// Check a replica's health by this command, which must exit with status 0. Give its absolute path
    #[arg(long, value_name = "COMMAND", value_parser = command_or_none)]
    pub(super) health_command: Option<Words>,
    /// The seconds between two checks of a healthy replica [default: 30]
    #[arg(long, value_name = "SECONDS", value_parser = text::or_usual)]
    pub(super) health_interval: Option<OrUsual>,
    /// The seconds after which a check has failed [default: 2]
    #[arg(long, value_name = "SECONDS", value_parser = text::or_usual)]
    pub(super) health_timeout: Option<OrUsual>,
    /// How many checks must fail in a row until the replica is restarted [default: 2]
    #[arg(long, value_name = "COUNT", value_parser = text::or_usual)]
    pub(super) health_threshold: Option<OrUsual>,
    /// How many seconds a new replica has to pass its first check [default: 120]
    #[arg(long, value_name = "SECONDS", value_parser = text::or_usual)]
    pub(super) health_start_period: Option<OrUsual>,
    /// How many seconds the first replica of a new revision must stay healthy before the others follow [default: 60]
    #[arg(long, value_name = "SECONDS", value_parser = text::or_usual)]
    pub(super) prove_after: Option<OrUsual>,
    /// How HTTP requests reach a replica: auto is HTTP/1.1, and HTTP/2 for gRPC; h2c is always HTTP/2 [default: auto]
    #[arg(long, value_name = "PROTOCOL", value_parser = protocol)]
    pub(super) protocol: Option<ReplicaProtocol>,
    /// Whether an overloaded relay refuses new connections to the workload last; for databases and storage [default:
    /// off]
    #[arg(long, value_name = "SWITCH", value_parser = switch())]
    pub(super) reserved: Option<bool>,
    /// Give each replica a secret as a file, which has the secret's name unless you give another; can be repeated
    #[arg(long, value_name = "NAME[=FILE]", value_parser = secret_file)]
    pub(super) secret_file: Vec<SecretUse>,
    /// Give each replica a secret as an environment variable; can be repeated
    #[arg(long, value_name = "VARIABLE=NAME", value_parser = secret_variable)]
    pub(super) secret_env: Vec<SecretUse>,
}

/// A signal, or nothing for the default.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct SignalOrUsual(Option<ProcessSignal>);

pub(super) fn signal(text: &str) -> Result<SignalOrUsual, String> {
    if text.is_empty() {
        return Ok(SignalOrUsual(None));
    }
    let known = || format!("it must be one of {}", ProcessSignal::ALL.map(ProcessSignal::as_str).join(", "));
    text.trim().parse().map(|signal| SignalOrUsual(Some(signal))).map_err(|_| known())
}

pub(super) fn protocol(text: &str) -> Result<ReplicaProtocol, String> {
    match text.trim() {
        "" | "auto" => Ok(ReplicaProtocol::Auto),
        "h2c" => Ok(ReplicaProtocol::H2c),
        _ => Err("it must be auto or h2c; gRPC needs no setting".to_owned()),
    }
}

fn switch() -> impl TypedValueParser<Value = bool> {
    PossibleValuesParser::new(["on".into(), "off".into(), PossibleValue::new("").hide(true)]).map(|text| text == "on")
}

fn command_or_none(text: &str) -> Result<Words, String> {
    if text.is_empty() { Ok(Words(Vec::new())) } else { text::command(text) }
}

fn secret(name: &str, target: SecretTarget) -> Result<SecretUse, String> {
    let wrong = "give the name of a secret, as postroad secret list shows it";
    Ok(SecretUse::newest(name.parse::<Name>().map_err(|_| wrong)?, target))
}

fn secret_file(text: &str) -> Result<SecretUse, String> {
    let (name, file) = text.split_once('=').unwrap_or((text, text));
    secret(name, SecretTarget::File(file.to_owned()))
}

fn secret_variable(text: &str) -> Result<SecretUse, String> {
    let (variable, name) = text.split_once('=').ok_or("write it as VARIABLE=NAME, with the name of a secret")?;
    secret(name, SecretTarget::Variable(variable.to_owned()))
}

impl SettingFlags {
    pub(super) fn apply(&self, spec: &mut WorkloadSpec) {
        let process = &mut spec.process;
        for (given, value) in [
            (&self.user, &mut process.user),
            (&self.group, &mut process.group),
            (&self.workdir, &mut process.workdir),
            (&self.env_file, &mut process.env_file),
        ] {
            if let Some(given) = given {
                *value = (!given.is_empty()).then(|| given.clone());
            }
        }
        // Defaults are not stored, so that naming one begins no rollout and works at format level 1.
        if let Some(SignalOrUsual(signal)) = self.stop_signal {
            process.stop_signal = signal.filter(|signal| *signal != ProcessSignal::default());
        }
        if let Some(OrUsual(seconds)) = self.prove_after {
            spec.prove_after_seconds = seconds.filter(|seconds| *seconds != PROVE_AFTER_SECONDS);
        }
        spec.protocol = self.protocol.unwrap_or(spec.protocol);
        spec.reserved = self.reserved.unwrap_or(spec.reserved);
        if let Some(SignalOrUsual(signal)) = self.reload_signal {
            spec.process.reload_signal = signal;
        }
        replace(&mut spec.restart.delay_seconds, self.restart_delay);
        replace(&mut spec.restart.delay_max_seconds, self.restart_delay_max);
        self.apply_check(spec);
        let given = || self.secret_file.iter().chain(&self.secret_env);
        if given().next().is_some() {
            spec.secrets.retain(|known| given().all(|new| new.target != known.target));
            spec.secrets.extend(given().cloned());
            spec.secrets.sort_by(|one, other| one.target.cmp(&other.target));
        }
    }

    /// A kind of check replaces the previous kind. The cluster refuses two kinds in one command.
    fn apply_check(&self, spec: &mut WorkloadSpec) {
        let mut check = spec.check.take().filter(|_| self.health.as_deref() != Some("")).unwrap_or_default();
        let command = self.health_command.as_ref().map(|Words(words)| words.clone()).filter(|words| !words.is_empty());
        if self.health.is_some() || self.health_tcp || command.is_some() {
            spec.health = self.health.clone().filter(|path| !path.is_empty());
            (check.tcp, check.command) = (self.health_tcp, command);
        } else if self.health_command.is_some() {
            check.command = None;
        }
        replace(&mut check.interval_seconds, self.health_interval);
        replace(&mut check.timeout_seconds, self.health_timeout);
        replace(&mut check.threshold, self.health_threshold);
        replace(&mut check.start_period_seconds, self.health_start_period);
        spec.check = (check != CheckSpec::default()).then_some(check);
    }
}

const fn replace(value: &mut Option<u32>, given: Option<OrUsual>) {
    if let Some(OrUsual(given)) = given {
        *value = given;
    }
}

/// The flags of this file that describe a workload, each with its value. Defaults are left out.
pub(super) fn flags(spec: &WorkloadSpec) -> Vec<(&'static str, String)> {
    let (process, check) = (spec.process.clone(), spec.check.clone().unwrap_or_default());
    let number = |number: Option<u32>| number.map(|number| number.to_string());
    let single = [
        ("health", spec.health.clone()),
        (TCP, check.tcp.then(String::new)),
        ("health-command", check.command.as_deref().map(text::words)),
        ("health-interval", number(check.interval_seconds)),
        ("health-timeout", number(check.timeout_seconds)),
        ("health-threshold", number(check.threshold)),
        ("health-start-period", number(check.start_period_seconds)),
        ("user", process.user),
        ("group", process.group),
        ("workdir", process.workdir),
        ("env-file", process.env_file),
        ("stop-signal", process.stop_signal.map(|signal| signal.to_string())),
        ("reload-signal", process.reload_signal.map(|signal| signal.to_string())),
        ("restart-delay", number(spec.restart.delay_seconds)),
        ("restart-delay-max", number(spec.restart.delay_max_seconds)),
        ("prove-after", number(spec.prove_after_seconds)),
        ("protocol", (spec.protocol == ReplicaProtocol::H2c).then(|| "h2c".to_owned())),
        ("reserved", spec.reserved.then(|| "on".to_owned())),
    ];
    let secrets = spec.secrets.iter().map(|SecretUse { name, target, .. }| match target {
        SecretTarget::File(file) if file == name.as_str() => ("secret-file", file.clone()),
        SecretTarget::File(file) => ("secret-file", format!("{name}={file}")),
        SecretTarget::Variable(variable) => ("secret-env", format!("{variable}={name}")),
    });
    single.into_iter().filter_map(|(flag, value)| Some((flag, value?))).chain(secrets).collect()
}

/// The lines of `workload show` for these settings, each with its label.
pub(super) fn lines(spec: &WorkloadSpec) -> Vec<(&'static str, String)> {
    let process = spec.process.clone();
    let check = spec.template().check_plan().map(|plan| {
        let probe = match &plan.probe {
            Probe::Http(check) => format!("GET {}", check.path),
            Probe::Tcp { port } => format!("a connection to port {port}"),
            Probe::Command(words) => text::words(words),
            Probe::Engine { port: None } => "the container's own health check, if it has one".to_owned(),
            Probe::Engine { port: Some(port) } => {
                format!("the container's own health check, or else a connection to port {port}")
            }
        };
        let start = plan.start_period.map(|period| format!(", start period {} s", period.as_secs()));
        let (interval, timeout) = (plan.interval.as_secs(), plan.timeout.as_secs());
        format!(
            "{probe}; every {interval} s, timeout {timeout} s, threshold {}{}",
            plan.threshold,
            start.unwrap_or_default()
        )
    });
    let has_backoff = spec.restart.delay_seconds.or(spec.restart.delay_max_seconds).is_some();
    let restart = has_backoff.then(|| {
        let (first, longest) = (spec.restart.wait(1).as_secs(), spec.restart.wait(u32::MAX).as_secs());
        format!("{first} s after a failure, and up to {longest} s after several")
    });
    let signal = match process.stop_signal {
        None if spec.containers.is_some() => "the container's own stop signal".to_owned(),
        signal => signal.unwrap_or_default().to_string(),
    };
    let stop = format!("{signal}, then SIGKILL after {} s", spec.stop_timeout().as_secs());
    let single = [
        ("health", check),
        ("protocol", (spec.protocol == ReplicaProtocol::H2c).then(|| "HTTP/2 without TLS (h2c)".to_owned())),
        ("reserved", spec.reserved.then(|| "an overloaded relay refuses its connections last".to_owned())),
        ("user", process.user),
        ("group", process.group),
        ("workdir", process.workdir),
        ("env file", process.env_file),
        ("stop", Some(stop)),
        ("reload", process.reload_signal.map(|signal| signal.to_string())),
        ("restart", restart),
        ("proof", Some(format!("a new revision must stay healthy for {} s", spec.prove_after().as_secs()))),
    ];
    let secrets = spec.secrets.iter().map(|used| ("secret", format!("{} as the {}", used.name, used.target)));
    single.into_iter().filter_map(|(label, text)| Some((label, text?))).chain(secrets).collect()
}

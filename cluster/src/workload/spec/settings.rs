//! Settings for how a replica's process is started and signaled. Each has the same meaning as its counterpart in a
//! systemd unit.

use core::{fmt, str::FromStr};

use serde::{Deserialize, Serialize};

use crate::{
    refusal::{Refusal, code},
    workload::limits::{ACCOUNT_BYTES_MAX, SETTING_PATH_BYTES_MAX},
};

/// The working directory that stands for the home directory of the replica's user.
pub const HOME: &str = "~";

/// The path prefix that marks an environment file as optional.
pub const OPTIONAL: char = '-';

/// The settings of a replica's process. Each host resolves users, groups and paths locally when a replica starts.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ProcessSettings {
    /// A name or a number. The default is the user that runs the node.
    pub user: Option<String>,
    /// A name or a number. The default is the user's primary group.
    pub group: Option<String>,
    /// An absolute path, or [`HOME`]. The default is `/`.
    pub workdir: Option<String>,
    /// An absolute path, optionally prefixed with [`OPTIONAL`]. The file's variables override the workload's own
    /// variables.
    pub env_file: Option<String>,
    /// The signal that asks the replica's processes to stop. The default is SIGTERM.
    pub stop_signal: Option<ProcessSignal>,
    /// The signal that makes the program reload its configuration. Without it, the workload cannot be reloaded.
    pub reload_signal: Option<ProcessSignal>,
}

impl ProcessSettings {
    /// Whether nothing is set, which is the only value that format level 1 can store.
    #[must_use]
    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }

    /// The total size of the names and paths, in bytes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        [&self.user, &self.group, &self.workdir, &self.env_file].into_iter().flatten().map(String::len).sum()
    }

    /// Performs the checks that do not need a host.
    ///
    /// # Errors
    /// Returns a refusal for the first setting that is invalid on every host.
    pub fn check(&self) -> Result<(), Refusal> {
        let invalid = |what: String, hint: String| Err(Refusal::new(code::WORKLOAD_INVALID, what, hint));
        for (what, account) in [("user", &self.user), ("group", &self.group)] {
            if let Some(account) = account.as_deref().filter(|account| !is_account(account)) {
                return invalid(
                    format!("{} is not a valid {what} name or ID", quoted_start(account)),
                    format!("Use a single name or numeric ID, without spaces or colons: --{what} www-data"),
                );
            }
        }
        if let Some(path) = self.workdir.as_deref().filter(|path| *path != HOME && !is_path(path)) {
            return invalid(
                format!("the working directory {} is not an absolute path", quoted_start(path)),
                format!(
                    "Use its absolute path on the hosts, at most {SETTING_PATH_BYTES_MAX} bytes long: --workdir \
                     /srv/api"
                ),
            );
        }
        if let Some(path) =
            self.env_file.as_deref().filter(|path| !is_path(path.strip_prefix(OPTIONAL).unwrap_or(path)))
        {
            return invalid(
                format!("the environment file {} is not an absolute path", quoted_start(path)),
                format!(
                    "Use its absolute path on the hosts, at most {SETTING_PATH_BYTES_MAX} bytes long: --env-file \
                     /etc/api.env"
                ),
            );
        }
        let stop = self.stop_signal.unwrap_or_default();
        if self.reload_signal == Some(stop) {
            return invalid(
                format!("{stop} cannot be both the stop signal and the reload signal"),
                "Specify the signal that makes the program reload, for example --reload-signal HUP".to_owned(),
            );
        }
        Ok(())
    }
}

/// Whether this is a possible user or group name, or a valid ID. Directory services allow almost any name, so this
/// rejects only names that a user database cannot store.
fn is_account(text: &str) -> bool {
    if text.bytes().all(|byte| byte.is_ascii_digit()) {
        // The kernel interprets -1 as "no change", both in 32 bits and in the 16 bits of its legacy calls.
        return text.parse::<u32>().is_ok_and(|id| id != u32::MAX && id != u32::from(u16::MAX));
    }
    let is_refused = |ch: char| ch.is_control() || ch.is_whitespace() || matches!(ch, ':' | '/' | ',');
    text.len() <= ACCOUNT_BYTES_MAX && !text.starts_with(['-', '+']) && !text.contains(is_refused)
}

fn is_path(text: &str) -> bool {
    text.starts_with('/') && text.len() <= SETTING_PATH_BYTES_MAX && !text.contains(char::is_control)
}

/// The start of a rejected value, in quotes.
fn quoted_start(text: &str) -> String {
    format!("{:?}", text.chars().take(ACCOUNT_BYTES_MAX).collect::<String>())
}

/// The signals that make programs stop or reload. They are identified by name, because signal numbers depend on the
/// architecture.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum ProcessSignal {
    #[default]
    #[serde(rename = "SIGTERM")]
    Term,
    #[serde(rename = "SIGINT")]
    Int,
    #[serde(rename = "SIGQUIT")]
    Quit,
    #[serde(rename = "SIGHUP")]
    Hup,
    #[serde(rename = "SIGUSR1")]
    Usr1,
    #[serde(rename = "SIGUSR2")]
    Usr2,
    #[serde(rename = "SIGWINCH")]
    Winch,
}

impl ProcessSignal {
    pub const ALL: [Self; 7] = [Self::Term, Self::Int, Self::Quit, Self::Hup, Self::Usr1, Self::Usr2, Self::Winch];

    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Term => "SIGTERM",
            Self::Int => "SIGINT",
            Self::Quit => "SIGQUIT",
            Self::Hup => "SIGHUP",
            Self::Usr1 => "SIGUSR1",
            Self::Usr2 => "SIGUSR2",
            Self::Winch => "SIGWINCH",
        }
    }
}

impl fmt::Display for ProcessSignal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl FromStr for ProcessSignal {
    type Err = Refusal;

    /// Parses a case-insensitive name, with or without `SIG`.
    fn from_str(text: &str) -> Result<Self, Refusal> {
        let upper = text.to_ascii_uppercase();
        let name = format!("SIG{}", upper.strip_prefix("SIG").unwrap_or(&upper));
        Self::ALL.into_iter().find(|signal| signal.as_str() == name).ok_or_else(|| {
            Refusal::new(
                code::WORKLOAD_INVALID,
                format!("{} is not a supported stop or reload signal", quoted_start(text)),
                "Choose TERM, INT, QUIT, HUP, USR1, USR2 or WINCH",
            )
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejects_invalid_process_settings() {
        let none = ProcessSettings::default;
        let user = |text: &str| ProcessSettings { user: Some(text.to_owned()), ..none() };
        let group = |text: &str| ProcessSettings { group: Some(text.to_owned()), ..none() };
        let workdir = |text: &str| ProcessSettings { workdir: Some(text.to_owned()), ..none() };
        let file = |text: &str| ProcessSettings { env_file: Some(text.to_owned()), ..none() };
        let reload = |signal| ProcessSettings { reload_signal: Some(signal), ..none() };
        for good in [user("www-data"), user("0"), user("kim@example.com"), group("33"), workdir("~"), workdir("/a b")] {
            assert_eq!(good.check(), Ok(()), "{good:?}");
        }
        for good in [none(), file("/etc/default/api"), file("-/etc/default/api"), reload(ProcessSignal::Hup)] {
            assert_eq!(good.check(), Ok(()), "{good:?}");
        }
        let users = ["", "a:b", "a b", "-1", "+0", "65535", "4294967295", "4294967296", "a\0"].map(user);
        let long = format!("/{}", "x".repeat(SETTING_PATH_BYTES_MAX));
        let paths = ["", "srv", "~/api", "/a\nb", &long].into_iter().flat_map(|path| [workdir(path), file(path)]);
        for bad in users.into_iter().chain(paths).chain([group("a,b"), file("--/a"), reload(ProcessSignal::Term)]) {
            assert!(bad.check().is_err(), "{bad:?}");
        }
    }

    #[test]
    fn parses_signal_names_in_any_case_with_an_optional_sig_prefix() {
        for text in ["QUIT", "SIGQUIT", "quit", "SigQuit"] {
            assert_eq!(text.parse(), Ok(ProcessSignal::Quit));
        }
        for signal in ProcessSignal::ALL {
            assert_eq!(signal.to_string().parse(), Ok(signal));
        }
        for text in ["", "SIG", "KILL", "15", "SIGSIGHUP"] {
            assert!(text.parse::<ProcessSignal>().is_err(), "{text}");
        }
    }
}

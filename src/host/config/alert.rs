//! The `[alert]` section, which configures notifications about problems.

use std::{fmt, path::PathBuf, time::Duration};

use postroad_cluster::alert::{message::Severity, notifier::Policy};

pub use super::keys::mailbox::split_mailbox;
use super::{Setting, number, text};

/// The section as written. Each value is valid on its own, and the alert sender validates the combination.
#[derive(Clone, PartialEq, Eq)]
pub struct Alert {
    /// The URL to which each alert message is posted.
    pub webhook: Option<String>,
    pub format: WebhookFormat,
    /// The URLs of further Alertmanager instances, separated by commas. Each gets the same messages as `webhook`.
    pub more_alertmanagers: Option<String>,
    /// The file with the secret that signs the webhook's messages.
    pub secret_file: Option<PathBuf>,
    /// The program that is run for each message.
    pub command: Option<PathBuf>,
    /// The recipients of alert mails, separated by commas.
    pub mail_to: Option<String>,
    /// The sender of alert mails.
    pub mail_from: Option<String>,
    /// The URL of the mail server.
    pub mail_server: Option<String>,
    /// A URL that the leader requests every minute, so that an outside service notices when the cluster is down.
    pub heartbeat: Option<String>,
    /// What counts as an alert.
    pub policy: Policy,
}

/// The format of the webhook's messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WebhookFormat {
    /// Postroad's own format.
    Postroad,
    Alertmanager,
    Slack,
    Discord,
    Teams,
    Ntfy,
}

impl fmt::Debug for Alert {
    /// Shows only the policy, because the URLs may hold a key or a password.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Alert").field("policy", &self.policy).finish_non_exhaustive()
    }
}

pub(super) fn read(settings: &[Setting]) -> Alert {
    let word = |name| text(settings, "alert", name).map(str::to_owned);
    let seconds = |name| Duration::from_secs(number(settings, "alert", name));
    let severity = word("severity");
    let severity = Severity::ALL.into_iter().find(|known| severity.as_deref() == Some(known.as_str()));
    Alert {
        webhook: word("webhook"),
        format: match word("format").as_deref() {
            Some("alertmanager") => WebhookFormat::Alertmanager,
            Some("slack") => WebhookFormat::Slack,
            Some("discord") => WebhookFormat::Discord,
            Some("teams") => WebhookFormat::Teams,
            Some("ntfy") => WebhookFormat::Ntfy,
            _ => WebhookFormat::Postroad,
        },
        more_alertmanagers: word("more_alertmanagers"),
        secret_file: word("secret_file").map(PathBuf::from),
        command: word("command").map(PathBuf::from),
        mail_to: word("mail_to"),
        mail_from: word("mail_from"),
        mail_server: word("mail_server"),
        heartbeat: word("heartbeat"),
        policy: Policy {
            severity: severity.unwrap_or(Severity::AtRisk),
            begins_after: seconds("begins_after_seconds"),
            ends_after: seconds("ends_after_seconds"),
        },
    }
}

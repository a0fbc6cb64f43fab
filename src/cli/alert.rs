//! `postroad alert set|list|test`: sets up alerts, lists open alerts and tests their delivery.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use postroad_admin::console::prose::wrap;
use postroad_api::{
    endpoint,
    status::alert::{AlertDetails, Alerts, OmittedProblems},
};
use postroad_cluster::{alert::message::Integration, refusal::Kind};
use postroad_core::time::WallTime;
use postroad_host::output::{
    errors::Failure,
    format,
    result::{Output, Style},
};

use super::{
    Context,
    setup::alerts::{self, describe_test},
};

/// Set up alerts, list open alerts and test their delivery
#[derive(Debug, Args)]
#[command(after_help = "Example: postroad alert set\n\n\
                        Alerts can be sent to a webhook, a program or email addresses. The settings are stored under \
                        [alert] in the postroad.toml of every control node. For a description of the keys, run: \
                        postroad config example")]
pub struct Command {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Clone, Debug, Subcommand)]
enum Verb {
    /// Configure alerts on every control node over SSH, and send a test message from each
    #[command(after_help = "Example: postroad alert set --file alerts.toml\n\n\
                            On a terminal, the command prompts for a webhook URL and a heartbeat URL. To set other \
                            keys, or in a script, pass a file such as this one:\n\n  \
                            [alert]\n  \
                            webhook = \"https://hooks.slack.com/services/…\"\n  \
                            format = \"slack\"\n  \
                            heartbeat = \"https://hc-ping.com/UUID\"\n\n\
                            Keys that you omit keep their values. The control nodes are reloaded one at a time.")]
    Set {
        /// A TOML file with the alert section [default: prompt on a terminal, otherwise read standard input]
        #[arg(long, value_name = "FILE")]
        file: Option<PathBuf>,
    },
    /// List open alerts with their start time, notification time and failed deliveries
    #[command(after_help = "Example: postroad alert list")]
    List,
    /// Send a test message through every integration configured on this node
    #[command(after_help = "Example: postroad alert test")]
    Test,
}

impl Command {
    /// Runs the subcommand.
    ///
    /// # Errors
    /// Fails if no control node is reachable, or if this node has no integration configured.
    pub fn run(&self, context: &Context) -> Result<Output, Failure> {
        match &self.verb {
            Verb::Set { file } => alerts::set(context, file.as_deref()),
            Verb::List => {
                let (alerts, mut output) = context.call(endpoint::ALERTS_PAGE.request())?;
                output.human = list(&alerts, context.style);
                Ok(output)
            }
            Verb::Test => {
                let (tests, mut output) = context.call(endpoint::ALERT_TEST.request())?;
                output.human =
                    tests.iter().map(|test| describe_test(test, context.style)).collect::<Vec<_>>().join("\n");
                output.exit = tests.iter().any(|test| test.error.is_some()).then_some(Kind::Failed);
                Ok(output)
            }
        }
    }
}

/// Formats an alert as a paragraph, because a table would truncate its messages.
fn describe(open: &AlertDetails, now: WallTime) -> Vec<String> {
    let problem = &open.problem;
    let severity = if open.is_clearing { "cleared" } else { problem.severity.as_str() };
    let mut lines = wrap(&format!("{severity}: "), &problem.message);
    let notified = match (open.notified, &open.by) {
        (Some(at), Some(by)) => format!("notified {} by {by}", format::relative_time(at, now)),
        _ => "not notified yet".to_owned(),
    };
    lines.extend(wrap("  ", &format!("Started {}, {notified}.", format::relative_time(problem.since, now))));
    if open.is_clearing {
        lines.push("  The problem is gone. Its alert stays open for a while, in case it returns.".to_owned());
        return lines;
    }
    let worst = &problem.consequences.worst;
    lines.extend(worst.iter().flat_map(|consequence| wrap("  As a result: ", &consequence.message)));
    if let hidden @ 1.. = problem.consequences.count.saturating_sub(worst.len() as u32) {
        lines.push(format!("  and {hidden} more"));
    }
    lines.extend(wrap("  ", &problem.hint));
    lines
}

fn list(alerts: &Alerts, style: Style) -> String {
    let ago = |time| format::relative_time(time, alerts.now);
    let (clearing, current): (Vec<_>, Vec<_>) = alerts.open.iter().partition(|open| open.is_clearing);
    let mut lines = Vec::new();
    for open in current.iter().chain(&clearing) {
        lines.extend(describe(open, alerts.now));
        lines.push(String::new());
    }
    // A leader opens alerts only if it can deliver them, and a heartbeat carries no alerts.
    let delivers = |integration: &Integration| *integration != Integration::Heartbeat;
    let opens_alerts = alerts.integrations.as_ref().is_none_or(|integrations| integrations.iter().any(delivers));
    if !alerts.open.is_empty() {
        lines.push("Alerts keep the text that they were sent with. For the current state: postroad status".to_owned());
    } else if opens_alerts {
        lines.push("No open alerts.".to_owned());
    } else {
        lines.push("Alerts have no destination, so problems are not listed here. Run: postroad status".to_owned());
    }
    for message in &alerts.waiting {
        let kind = message.kind.as_str();
        let count = message.count;
        let at = ago(message.at);
        lines.push(format!(
            "Message {} ({kind}, problems: {count}, sent {at}) could not be delivered to some integrations",
            message.id
        ));
    }
    for OmittedProblems { node, count } in &alerts.omitted {
        let whose = node.as_ref().map_or_else(String::new, |node| format!(" reported by {node}"));
        lines.push(format!("Additional problems{whose} that have no alert because too many alerts are open: {count}"));
    }
    for (integration, error) in &alerts.failures {
        lines.push(style.bad(format_args!("{integration}: {error}")));
    }
    if alerts.lost > 0 {
        lines.push(format!("Undelivered messages (the next message includes this count): {}", alerts.lost));
    }
    if alerts.integrations.as_ref().is_some_and(std::collections::BTreeSet::is_empty) {
        lines.push(
            "No notifications are sent, because the leader has no [alert] section. To set it up: postroad alert set"
                .to_owned(),
        );
    }
    lines.join("\n")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn alerts_are_listed_in_full_and_cleared_alerts_have_no_hint() {
        let message = format!("{}end", "word ".repeat(40));
        let problem = json!({
            "code": "NODE_SILENT", "subject": "node fra", "severity": "failing", "since": 0, "message": message,
            "hint": "Start fra",
        });
        for is_clearing in [false, true] {
            let open: AlertDetails =
                serde_json::from_value(json!({ "problem": problem, "is_clearing": is_clearing })).unwrap();
            let text = describe(&open, WallTime(60_000)).join("\n");
            assert_eq!(text.matches("word").count(), 40, "{text}");
            assert_eq!(text.starts_with("cleared: "), is_clearing, "{text}");
            assert_eq!(text.contains("Start fra"), !is_clearing, "{text}");
        }
    }

    #[test]
    fn an_empty_list_points_to_status_if_the_leader_cannot_open_alerts() {
        for (integrations, opens_alerts) in [(&[][..], false), (&["heartbeat"], false), (&["webhook"], true)] {
            let alerts =
                json!({ "now": 0, "open": [], "waiting": [], "lost": 0, "failures": {}, "integrations": integrations });
            let text = list(&serde_json::from_value(alerts).unwrap(), Style::default());
            assert_eq!(text.contains("No open alerts"), opens_alerts, "{text}");
            assert_eq!(text.contains("postroad status"), !opens_alerts, "{text}");
        }
    }
}

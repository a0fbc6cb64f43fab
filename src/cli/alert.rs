//! `postroad alert set|list|test`: sets up alerts, lists open alerts and tests their delivery.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use postroad_api::{
    endpoint,
    status::alert::{AlertDetails, Alerts, OmittedProblems},
};
use postroad_cluster::refusal::Kind;
use postroad_host::output::{
    errors::Failure,
    format,
    result::{Output, Style},
    table::Table,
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

fn list(alerts: &Alerts, style: Style) -> String {
    let ago = |time| format::relative_time(time, alerts.now);
    let notified = |open: &AlertDetails| match (open.notified, &open.by) {
        (Some(at), Some(by)) => format!("{} by {by}", ago(at)),
        _ => "not yet".to_owned(),
    };
    let mut table = Table::new(["severity", "what", "since", "notified"]);
    let (clearing, current): (Vec<_>, Vec<_>) = alerts.open.iter().partition(|open| open.is_clearing);
    for open in current.iter().chain(&clearing) {
        let problem = &open.problem;
        let severity = if open.is_clearing { "cleared" } else { problem.severity.as_str() };
        table.row([severity.to_owned(), problem.message.clone(), ago(problem.since), notified(open)]);
        if open.is_clearing {
            continue;
        }
        let worst = &problem.consequences.worst;
        let hidden = problem.consequences.count.saturating_sub(worst.len() as u32);
        let more = (hidden > 0).then(|| format!("and {hidden} more"));
        for line in worst.iter().map(|consequence| format!("as a result: {}", consequence.message)).chain(more) {
            table.row([String::new(), line, String::new(), String::new()]);
        }
    }
    let mut lines = vec![if table.is_empty() { "No open alerts.".to_owned() } else { table.render(style) }];
    if !clearing.is_empty() {
        lines.push("A cleared problem is gone. Its alert stays open for a while, in case it returns.".to_owned());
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

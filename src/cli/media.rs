//! `postroad media publish|status|history|show|diff|restore`: manages the versions of a cluster's media table.

mod diff;
mod publish;

use std::path::PathBuf;

use clap::{Args, Subcommand};
use postroad_admin::{console::grid, model::media::is_own_status};
use postroad_api::{
    endpoint,
    status::media::AgentStatus,
    types::{MediaContent, MediaPublish, MediaVersion},
};
use postroad_cluster::{id::Version, limits::REASON_BYTES_MAX, printable::cleaned};
use postroad_host::{
    config::media::table,
    output::{errors::Failure, result::Output},
};
use serde_json::json;

use super::Context;

/// Publish the media routing table and show which version each balancer uses
#[derive(Debug, Args)]
#[command(alias = "agent")]
#[command(after_help = "Example: postroad media status\n\n\
                        The media table lists the media relays and the nodes that balance between them. The leader \
                        creates a new version whenever you publish a table, and whenever a media relay's health or \
                        load changes. Version numbers increase, but are not consecutive.")]
pub struct Command {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Debug, Subcommand)]
enum Verb {
    /// Publish a table to all balancers that it lists
    #[command(after_help = "Example: postroad media publish media.toml --reason \"a third relay\"\n\n\
                            For a template, run: postroad balancer example --media")]
    Publish {
        /// The media table file
        file: PathBuf,
        /// A reason to record in the history and the audit log [default: the file name]
        #[arg(long, value_name = "TEXT")]
        reason: Option<String>,
        /// Only show what would change and which active namespaces would move
        #[arg(long)]
        dry_run: bool,
    },
    /// Show the media relays, each balancer's version and its age, and where each namespace is placed and why
    #[command(after_help = "Example: postroad media status")]
    Status,
    /// List recent versions: when and why each was published, which balancers use it, and which was last to adopt it
    #[command(after_help = "Example: postroad media history")]
    History,
    /// Print a table in the file format, so that you can edit and publish it
    #[command(after_help = "Example: postroad media show > media.toml")]
    Show {
        /// The version to print [default: the current version]
        #[arg(value_parser = version)]
        version: Option<Version>,
    },
    /// Compare two versions of the table, including the media relays' health and load
    #[command(after_help = "Example: postroad media diff v12 v40")]
    Diff {
        /// The version to compare from
        #[arg(value_parser = version)]
        from: Version,
        /// The version to compare to [default: the current version]
        #[arg(value_parser = version)]
        to: Option<Version>,
    },
    /// Republish an earlier table as a new version
    #[command(after_help = "Example: postroad media restore v12 --reason \"the pin was wrong\"\n\n\
                            Health is not restored, so a media relay that is down stays down.")]
    Restore {
        /// The version to restore
        #[arg(value_parser = version)]
        version: Version,
        /// A reason to record in the history and the audit log
        #[arg(long, value_name = "TEXT")]
        reason: String,
        /// Only show what would change and which active namespaces would move
        #[arg(long)]
        dry_run: bool,
    },
}

fn version(text: &str) -> Result<Version, &'static str> {
    text.strip_prefix(['v', 'V'])
        .unwrap_or(text)
        .parse()
        .map(Version)
        .map_err(|_| "must be a version, such as 12 or v12")
}

impl Command {
    /// Runs the subcommand.
    ///
    /// # Errors
    /// Fails if the node is unreachable, the table is invalid, or the version does not exist.
    pub fn run(&self, context: &Context) -> Result<Output, Failure> {
        match &self.verb {
            Verb::Publish { file, reason, dry_run } => {
                let content = MediaContent::Table(Box::new(table::load(file)?));
                let name = || cleaned(&file.file_name().unwrap_or_default().to_string_lossy(), REASON_BYTES_MAX / 4);
                let reason = reason.clone().unwrap_or_else(name);
                publish::run(context, &MediaPublish { content, reason, dry_run: *dry_run })
            }
            Verb::Restore { version, reason, dry_run } => {
                let content = MediaContent::Version(*version);
                publish::run(context, &MediaPublish { content, reason: reason.clone(), dry_run: *dry_run })
            }
            Verb::Status => {
                let (status, output) = status(context)?;
                Ok(Output { human: grid::text(&grid::media::status(&status), context.style), ..output })
            }
            Verb::History => history(context),
            Verb::Show { version } => {
                let (shown, output) = fetch(context, *version)?;
                let human = format!("# {}, {}\n{}", shown.version, shown.reason, table::write(&shown.table));
                Ok(Output { human, ..output })
            }
            Verb::Diff { from, to } => compare(context, *from, *to),
        }
    }
}

fn status(context: &Context) -> Result<(AgentStatus, Output), Failure> {
    context.call(endpoint::MEDIA_PAGE.request())
}

fn fetch(context: &Context, version: Option<Version>) -> Result<(MediaVersion, Output), Failure> {
    context.call(match version {
        Some(version) => endpoint::MEDIA_VERSION.request(version.0),
        None => endpoint::MEDIA_CURRENT.request(),
    })
}

fn history(context: &Context) -> Result<Output, Failure> {
    let (status, _) = status(context)?;
    if is_own_status(&status) {
        return Err(Failure::unreachable(
            "cannot show which version each balancer has, because the leader is not responding",
        )
        .hint("To see this node's own balancer: postroad media status"));
    }
    let human = grid::media::history(&status).text(context.style);
    Ok(Output::new(json!({ "now": status.now, "versions": status.versions }), human))
}

fn compare(context: &Context, from: Version, to: Option<Version>) -> Result<Output, Failure> {
    let (before, _) = fetch(context, Some(from))?;
    let (after, output) = fetch(context, to)?;
    let changes = diff::changes(&before, &after);
    let to = after.version;
    let human = if changes.is_empty() {
        format!("{from} and {to} are identical")
    } else {
        format!("From {from} to {to}:\n  {}", changes.join("\n  "))
    };
    Ok(Output { data: json!({ "from": from, "to": to, "changes": changes }), human, ..output })
}

//! `postroad workload`: manages the programs and containers that the cluster keeps running.

mod adopt;
mod adoptable;
mod change;
mod check;
mod credentials;
mod data;
mod disable;
pub(super) mod drain;
mod dry_run;
mod examination;
mod exec;
mod explain;
pub(super) mod file;
mod flags;
mod follow;
mod give_back;
mod history;
mod images;
mod logs;
mod mcp;
mod mounts;
mod order;
mod other_data;
mod outdated;
mod place;
mod preview;
mod push;
mod restore;
mod room;
pub(super) mod secrets;
mod show;
mod text;
pub(super) mod urls;
mod variables;
mod wait;

use std::path::PathBuf;

use clap::{Args, Subcommand};
use postroad_api::{endpoint, types::WorkloadOrder};
use postroad_client::plan::present;
use postroad_cluster::id::Name;
use postroad_host::output::{errors::Failure, result::Output};
use serde_json::json;

pub use self::file::SCHEMA;
pub(super) use self::follow::{Following, follow_all, interrupt::Interrupt};
use self::order::{move_to, order, remove};
use super::{Context, explain::explain_workload, options::Parsed};

/// Run programs and containers that fail over to another node if their node fails
#[derive(Debug, Args)]
#[command(after_help = "Example: postroad workload add api --run \"/srv/api --port 8080\" --user www-data\n\n\
                        A node only runs workloads if its postroad.toml has run = \"on\" under [workload]. A \
                        replica is one running instance of a workload. The relays vote on which node runs a \
                        single-replica workload, so its failover works even while all control nodes are down.")]
pub struct Command {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Debug, Subcommand)]
enum Verb {
    /// Add a workload and start it
    #[command(after_help = "Example: postroad workload add shop --compose compose.yaml --service web --port 80 \
                            --url https://shop.example.org\n\n\
                            Add --build if the project builds images. A program given with --run must already be \
                            installed on each node and must stay in the foreground. It is restarted when it exits. \
                            Each replica gets the environment variable POSTROAD_EPOCH, a fencing token that \
                            increases with every start.")]
    Add {
        /// The workload's name
        workload: Name,
        #[command(flatten)]
        flags: Parsed<flags::Add>,
        /// Do not ask for confirmation, even if the project used different data under Compose or --url enables ACME
        #[arg(long, help_heading = flags::COMMAND_HEADING)]
        yes: bool,
        /// Return as soon as the cluster accepts the workload, without waiting for it to start
        #[arg(long, help_heading = flags::COMMAND_HEADING)]
        detach: bool,
    },
    /// Turn a running container or Compose project into a workload without restarting it
    #[command(after_help = "Example: postroad workload adopt shop\n\n\
                            The running containers become the first replica. The workload stays on its node unless \
                            you list more nodes with --on, in which case the next node receives copies of its data. \
                            To check for problems first, run: postroad workload check shop")]
    Adopt {
        /// The workload's name
        workload: Name,
        #[command(flatten)]
        which: adopt::Which,
        #[command(flatten)]
        flags: Parsed<flags::Adopt>,
        /// Do not ask for confirmation
        #[arg(long)]
        yes: bool,
        /// Return as soon as the cluster accepts the workload, without waiting for the adoption to finish
        #[arg(long)]
        detach: bool,
    },
    /// Change a workload, keeping the settings that you do not specify
    #[command(after_help = "Example: postroad workload set api --run \"/srv/api --port 9090\"\n\n\
                            Changing the program or its health check starts a rollout. The new revision is tried on \
                            one replica first, and is rolled back if it fails. The exit status is 0 only if the \
                            revision passes its trial and runs on all replicas.\n\n\
                            To clear a setting, pass an empty value, as in --memory=. Use --on to add a node to the \
                            list, and --off to remove one.")]
    Set {
        /// The workload's name
        workload: Name,
        #[command(flatten)]
        flags: Parsed<flags::Set>,
        /// Do not ask for confirmation, even if a mount's source changes, a Compose file is omitted, a standby would be
        /// unreliable, or --url enables ACME
        #[arg(long)]
        yes: bool,
        /// Only show the plan and the result of a check. Hosts may pull images for this. Cannot be used with --build
        /// or --push
        #[arg(long)]
        dry_run: bool,
        #[command(flatten)]
        following: Following,
    },
    /// Create or update a workload from a file, after showing the changes
    #[command(after_help = "Example: postroad workload apply api.toml\n\n\
                            Applying the same file again changes nothing. For a template, run: postroad workload \
                            example")]
    Apply {
        /// The workload's TOML file
        file: PathBuf,
        #[command(flatten)]
        sending: Parsed<flags::Sending>,
        /// Do not ask for confirmation
        #[arg(long)]
        yes: bool,
        #[command(flatten)]
        following: Following,
    },
    /// Wait for a workload's latest rollout to finish
    #[command(after_help = "Example: postroad workload wait api --timeout 600\n\n\
                            The exit status is the same as for the command that started the rollout: 0 only if the \
                            revision passes its trial and runs on all replicas. This command works on any node.")]
    Wait {
        /// The workload's name
        workload: Name,
        /// Stop waiting after this many seconds and exit with status 5 [default: wait until the rollout finishes]
        #[arg(long, value_name = "SECONDS", value_parser = clap::value_parser!(u32).range(1..))]
        timeout: Option<u32>,
    },
    /// List a workload's revisions and rollouts, with the last output of failed replicas
    #[command(after_help = "Example: postroad workload history api")]
    History {
        /// The workload's name
        workload: Name,
    },
    /// Roll a workload back to an earlier revision
    #[command(after_help = "Example: postroad workload rollback api 3\n\n\
                            After an automatic rollback, this command only acknowledges the failure and clears its \
                            alert. To go back further, specify an earlier revision. A rollback keeps the current \
                            secrets, unless it only undoes their rotation. It does not revert \
                            data. For that, use: postroad workload restore")]
    Rollback {
        /// The workload's name
        workload: Name,
        /// The revision number from workload history [default: the last proven revision before the current one]
        revision: Option<u32>,
        /// Do not ask for confirmation on a terminal if that revision uses different data or a previous secret value
        #[arg(long)]
        yes: bool,
        #[command(flatten)]
        following: Following,
    },
    /// Send the reload signal to all replicas, without restarting them
    #[command(after_help = "Example: postroad workload reload web\n\n\
                            The workload must have a --reload-signal. Unlike in a rollout, all replicas receive the \
                            signal at the same time, and nothing is rolled back.")]
    Reload {
        /// The workload's name
        workload: Name,
    },
    /// Print a commented example file for workload apply
    #[command(after_help = "Example: postroad workload example > api.toml")]
    Example,
    /// List the workloads and where they run
    #[command(after_help = "Example: postroad workload list")]
    List {
        /// List the running containers and Compose projects that are not workloads yet
        #[arg(long)]
        adoptable: bool,
    },
    /// Show a workload's state, addresses and replicas, and which failures it survives
    #[command(after_help = "Example: postroad workload show api")]
    Show {
        /// The workload's name
        workload: Name,
        /// Also show epochs and the relays' votes and promises
        #[arg(long)]
        verbose: bool,
    },
    /// Explain why a workload runs on its nodes and not on others, and what would happen next
    #[command(after_help = "Example: postroad workload explain api")]
    Explain {
        /// The workload's name
        workload: Name,
    },
    /// Check which failures a workload would survive, and what limits its availability
    #[command(after_help = "Example: postroad workload check api\n\n\
                            The exit status is 0 only if the check finds no problems. If no workload has that name, \
                            the command checks whether a running container or Compose project can be adopted.\n\n\
                            With --compose, it shows how the project would behave differently as a workload than \
                            under Compose, most serious differences first. Hosts may pull the project's images for \
                            this, but nothing else changes.")]
    Check {
        /// The workload's name. With --compose, it defaults to the name of the file's directory
        #[arg(required_unless_present = "compose")]
        workload: Option<Name>,
        /// The node that runs the container or project to adopt [default: search all nodes]
        #[arg(long, value_name = "NODE")]
        host: Option<String>,
        #[command(flatten)]
        which: adopt::Which,
        #[command(flatten)]
        flags: Parsed<flags::Check>,
        /// Also list the differences that apply to most projects
        #[arg(long, requires = "compose")]
        verbose: bool,
    },
    /// Start a stopped workload on the node where it last ran
    #[command(after_help = "Example: postroad workload start api")]
    Start {
        /// The workload's name
        workload: Name,
    },
    /// Stop a workload on all nodes until it is started again
    #[command(after_help = "Example: postroad workload stop api\n\n\
                            Each replica receives the --stop-signal, and is killed if it is still running after the \
                            --stop-timeout.")]
    Stop {
        /// The workload's name
        workload: Name,
    },
    /// Restart a workload, one replica at a time
    #[command(after_help = "Example: postroad workload restart api")]
    Restart {
        /// The workload's name
        workload: Name,
    },
    /// Retry a failed failback now, or allow a replica back on a node where it failed to start
    #[command(after_help = "Example: postroad workload retry api\n\n\
                            By default, a workload fails back at most twice an hour, and avoids a node for an hour \
                            after failing to start there. This command lifts those limits. The --failback delay \
                            still applies.")]
    Retry {
        /// The workload's name
        workload: Name,
    },
    /// Move a single-replica workload to another node (with brief downtime in strict mode)
    #[command(after_help = "Example: postroad workload move api web-2\n\n\
                            The workload's data moves with it, and no writes are lost. The data is copied while the \
                            workload runs, and the remaining changes are copied after it stops. If that fails, the \
                            workload keeps running on its current node.")]
    Move {
        /// The workload's name
        workload: Name,
        /// The node to move the workload to
        #[arg(value_name = "NODE", required_unless_present = "cancel")]
        to: Option<String>,
        /// Cancel the data move or promotion that is in progress
        #[arg(long, conflicts_with_all = ["to", "detach"])]
        cancel: bool,
        /// Return as soon as the cluster accepts the move, without waiting for it to finish
        #[arg(long)]
        detach: bool,
    },
    /// Show the owner and standby of a workload's data, and the age of its copies and backup
    #[command(after_help = "Example: postroad workload data shop\n\n\
                            A workload with data gets a standby when --on lists a second node. The standby also \
                            keeps a few earlier copies. Backups are stored outside the cluster. To see them, run: \
                            postroad backups list")]
    Data {
        /// The workload's name
        workload: Name,
        /// Delete the workload's data on this node, which must not be the owner
        #[arg(long, value_name = "NODE", group = "deletion")]
        discard: Option<String>,
        /// Release the restore points held from before a deletion, a reversion to older files or a restore. Held copies
        /// are deleted, and a held backup expires normally
        #[arg(long, group = "deletion")]
        release: bool,
        /// Do not ask for confirmation
        #[arg(long, requires = "deletion")]
        yes: bool,
    },
    /// List the restore points of a workload's data, or restore one
    #[command(after_help = "Example: postroad workload restore shop --at \"1 hour ago\"\n\n\
                            A restore point is an earlier copy or a backup. The command shows the selected restore \
                            point and asks for confirmation. It fetches and verifies the files while the workload \
                            runs, and then stops the workload briefly. The replaced files are kept as a held copy, \
                            so you can return to them with --undo.\n\n\
                            This command only restores one workload's data. To restore the cluster state, use \
                            postroad restore. To recover from lost hosts, use postroad recover.")]
    Restore(restore::Restore),
    /// Start a workload from its standby's copy after the owner is lost (newer writes are lost)
    #[command(after_help = "Example: postroad workload promote shop\n\n\
                            The command shows when the copy was taken and asks for confirmation. If the owner of \
                            the data is still reachable, use workload move instead, which loses nothing. The old \
                            owner keeps its data until you discard it.")]
    Promote {
        /// The workload's name
        workload: Name,
        /// The new owner. A current or former owner continues with the files that it has now [default: the standby]
        #[arg(value_name = "NODE")]
        to: Option<String>,
        /// Do not ask for confirmation
        #[arg(long)]
        yes: bool,
        /// Return as soon as the cluster accepts the promotion, without waiting for it to finish
        #[arg(long)]
        detach: bool,
    },
    /// Disable failover for a workload and keep it on one node
    #[command(after_help = "Example: postroad workload disable api --on web-1\n\n\
                            The replica on that node is not restarted, and all other replicas stop. It no longer \
                            needs the relays' votes, so it keeps running even if the node is cut off from the \
                            cluster. If the workload was adopted on that node, the original container or project is \
                            given back and the workload is removed.")]
    Disable {
        /// The workload's name
        workload: Name,
        /// The node to keep the workload on [default: the node with its data or its adopted container, otherwise a
        /// node that runs it]
        #[arg(long, value_name = "NODE")]
        on: Option<String>,
        /// Do not ask for confirmation
        #[arg(long)]
        yes: bool,
    },
    /// Show the logs of a workload's replicas from all nodes
    #[command(after_help = "Example: postroad workload logs api --follow")]
    Logs(logs::Logs),
    /// Run a command inside a running replica
    #[command(after_help = "Example: postroad workload exec db -it -- psql\n\n\
                            With -i or -t, input and output are streamed unchanged, there is no time limit, and the \
                            command's exit status is passed through. Without them, the command gets no input, and the \
                            exit status is 0 only if the command succeeded. Output to a file or a pipe is complete \
                            and unchanged, while a terminal shows the first 64 KiB when the command exits.\n\n\
                            The command is recorded in the audit log, which every node can read, so do not include \
                            passwords.")]
    Exec(exec::Exec),
    /// Run a one-off command in a new container or process with the workload's image, settings, secrets and links
    #[command(after_help = "Example: postroad workload run shop --service web -- ./manage.py migrate\n\n\
                            The command runs on a replica's node without a time limit, and its exit status is \
                            passed through. It is recorded in the audit log, which every node can read, so do not \
                            include passwords.")]
    Run(exec::CommandOptions),
    /// Remove a stopped workload
    #[command(after_help = "Example: postroad workload remove api --yes")]
    Remove {
        /// The workload's name
        workload: Name,
        /// Do not ask for confirmation
        #[arg(long)]
        yes: bool,
        /// Remove the workload without confirming that it has stopped, for when too many relays or nodes are lost
        #[arg(long)]
        force: bool,
    },
    /// Serve the workload commands as Model Context Protocol (MCP) tools over standard input and output
    #[command(after_help = "Example: postroad workload mcp\n\n\
                            The MCP client gets all of your permissions. On a control node, it can run any program \
                            on every node that runs workloads.")]
    Mcp,
}

impl Command {
    /// Runs the subcommand.
    ///
    /// # Errors
    /// Returns the subcommand's error.
    pub fn run(&self, context: &Context) -> Result<Output, Failure> {
        match &self.verb {
            Verb::Add { workload, flags, yes, detach } => change::add(context, workload, &flags.flags(), *yes, *detach),
            Verb::Adopt { workload, which, flags, yes, detach } => {
                adopt::adopt(context, workload, which, &flags.flags(), *yes, *detach)
            }
            Verb::Set { workload, flags, yes, dry_run: true, .. } => {
                dry_run::set(context, workload, &flags.flags(), *yes)
            }
            Verb::Set { workload, flags, yes, following, dry_run: false } => {
                change::set(context, workload, &flags.flags(), *yes, following)
            }
            Verb::Apply { file, sending, yes, following } => change::apply(context, file, sending, *yes, following),
            Verb::Wait { workload, timeout } => change::await_rollout(context, workload, *timeout),
            Verb::History { workload } => history(context, workload),
            Verb::Rollback { workload, revision, yes, following } => {
                change::rollback(context, workload, *revision, *yes, following)
            }
            Verb::Reload { workload } => order(context, workload, &WorkloadOrder::Reload),
            Verb::Example => {
                Ok(Output::new(json!({ "example": file::SCHEMA.example() }), file::SCHEMA.example().trim_end()))
            }
            Verb::Mcp => mcp::serve(context),
            Verb::List { adoptable: true } => adoptable::list(context),
            Verb::List { adoptable: false } => list(context),
            Verb::Show { workload, verbose } => show(context, workload, *verbose),
            Verb::Explain { workload } => explain(context, workload),
            Verb::Check { workload: Some(workload), host, which, flags, .. } if !flags.has("compose") => {
                adopt::check(context, workload, host.as_deref(), which, &flags.flags())
            }
            Verb::Check { workload, host, flags, verbose, .. } => {
                preview::check(context, workload.as_ref(), host.as_deref(), flags.flags(), *verbose)
            }
            Verb::Start { workload } => order(context, workload, &WorkloadOrder::Start),
            Verb::Stop { workload } => order(context, workload, &WorkloadOrder::Stop),
            Verb::Restart { workload } => order(context, workload, &WorkloadOrder::Restart),
            Verb::Retry { workload } => order(context, workload, &WorkloadOrder::Retry),
            Verb::Move { workload, to: Some(to), detach, .. } => move_to(context, workload, to, *detach),
            Verb::Move { workload, to: None, .. } => data::follow::cancel(context, workload),
            Verb::Data { workload, discard: Some(node), yes, .. } => data::discard(context, workload, node, *yes),
            Verb::Data { workload, release: true, yes, .. } => data::kept::release(context, workload, *yes),
            Verb::Data { workload, discard: None, .. } => data::show(context, workload),
            Verb::Restore(restore) => restore.run(context),
            Verb::Promote { workload, to, yes, detach } => {
                data::promote::promote(context, workload, to.as_deref(), *yes, *detach)
            }
            Verb::Disable { workload, on, yes } => disable::disable(context, workload, on.as_deref(), *yes),
            Verb::Logs(logs) => logs.run(context),
            Verb::Exec(exec) => exec.run(context),
            Verb::Run(wanted) => wanted.stream(context, true),
            Verb::Remove { workload, yes, force } => remove(context, workload, *yes, *force),
        }
    }
}

fn list(context: &Context) -> Result<Output, Failure> {
    let (page, output) = context.call(endpoint::WORKLOAD_PAGE.request())?;
    Ok(Output { human: show::list(&page, context.style), ..output })
}

fn show(context: &Context, name: &Name, verbose: bool) -> Result<Output, Failure> {
    let (workload, output) = present::workload(&context.client()?, name)?;
    let problems = if context.global.json { Vec::new() } else { show::problems::fetch(context, &workload) };
    Ok(Output { human: show::show(&workload, &problems, verbose, context.style), ..output })
}

fn explain(context: &Context, name: &Name) -> Result<Output, Failure> {
    let (workload, _) = present::workload(&context.client()?, name)?;
    let mut output = explain::output(&workload, context.style);
    // The rest of the explanation does not need a leader, so an error here only adds a line.
    let plan = match explain_workload(context, name.as_str()) {
        Ok(plan) => plan,
        Err(failure) => Output::new(json!(null), format!("Could not get the leader's plan: {}", failure.message)),
    };
    output.human = format!("{}\n{}", output.human, plan.human);
    if let Some(fields) = output.data.as_object_mut() {
        fields.insert("plan".to_owned(), plan.data);
    }
    Ok(output.warn(plan.warnings))
}

fn history(context: &Context, name: &Name) -> Result<Output, Failure> {
    let (history, output) = present::history(&context.client()?, name)?;
    Ok(Output { human: history::show(&history, context.style), ..output })
}

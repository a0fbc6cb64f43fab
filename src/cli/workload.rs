//! `postroad workload`: programs that the cluster keeps running.

mod adopt;
mod adoptable;
mod change;
mod check;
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
mod place;
mod preview;
mod push;
mod restore;
mod room;
mod show;
mod text;
mod urls;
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

/// Run programs and containers that restart on another node when their node fails
#[derive(Debug, Args)]
#[command(after_help = "Example: postroad workload add api --run \"/srv/api --port 8080\" --on any\n\n\
                        A node runs workloads only if its postroad.toml has run = \"on\" under [workload]. A replica \
                        is one running instance of a workload. Relays vote on which node runs a workload's only \
                        replica, so its failover works even while every control node is down.")]
pub struct Command {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Debug, Subcommand)]
enum Verb {
    /// Add a workload and start it
    #[command(after_help = "Example: postroad workload add shop --compose compose.yaml --service web --port 80 --url \
                      https://shop.example.org\n\n\
                      Add --build if the project builds images. A program of --run must already be installed on each \
                      node, and stay in the foreground. It is restarted when it exits. The variable POSTROAD_EPOCH in \
                      a replica's environment is a fencing token, which increases with each start.")]
    Add {
        /// The workload's name
        workload: Name,
        #[command(flatten)]
        flags: Parsed<flags::Add>,
        /// Do not ask for confirmation if the project has had other data under Compose, or --url turns ACME on
        #[arg(long, help_heading = flags::OF_COMMAND)]
        yes: bool,
        /// Return once the cluster has accepted the workload, without waiting until it runs
        #[arg(long, help_heading = flags::OF_COMMAND)]
        detach: bool,
    },
    /// Make a running container or Compose project a workload, without restarting it
    #[command(after_help = "Example: postroad workload adopt shop\n\n\
                      What runs becomes the first replica. It stays on its node unless --on names others too, of which \
                      the next gets copies of its data. To see the obstacles first: postroad workload check shop")]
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
        /// Return once the cluster has accepted the workload, without waiting for the takeover
        #[arg(long)]
        detach: bool,
    },
    /// Change a workload; values that you do not give stay as they are
    #[command(after_help = "Example: postroad workload set api --run \"/srv/api --port 9090\"\n\n\
                            A change of the program or its health check is a rollout. One replica proves the new \
                            revision first, and a revision that fails is rolled back. The exit status is 0 only if \
                            the revision is proven and runs everywhere. An empty value removes a setting, as in \
                            --memory=. --on adds a node to the list, and --off removes one.")]
    Set {
        /// The workload's name
        workload: Name,
        #[command(flatten)]
        flags: Parsed<flags::Set>,
        /// Do not ask for confirmation if a mount gets another source, a Compose file is left out, a standby could
        /// not be relied on, or --url turns ACME on
        #[arg(long)]
        yes: bool,
        /// Change nothing, and show the plan and what a check would find; not with --image, --compose or --mount
        #[arg(long)]
        dry_run: bool,
        #[command(flatten)]
        following: Following,
    },
    /// Create or update a workload from a file, after showing the changes
    #[command(after_help = "Example: postroad workload apply api.toml\n\n\
                            Applying the same file again changes nothing. For a template: postroad workload example")]
    Apply {
        /// The workload's file, in TOML
        file: PathBuf,
        #[command(flatten)]
        sending: Parsed<flags::Sending>,
        /// Do not ask for confirmation
        #[arg(long)]
        yes: bool,
        #[command(flatten)]
        following: Following,
    },
    /// Follow a workload's latest rollout to its end
    #[command(after_help = "Example: postroad workload wait api --timeout 600\n\n\
                            The exit status is that of the command that began the rollout: 0 only if the revision is \
                            proven and runs everywhere. This command works on any node.")]
    Wait {
        /// The workload's name
        workload: Name,
        /// Stop following the rollout after this many seconds, with exit status 5 [default: follow it to its end]
        #[arg(long, value_name = "SECONDS", value_parser = clap::value_parser!(u32).range(1..))]
        timeout: Option<u32>,
    },
    /// List a workload's revisions and rollouts, with the last output of failed replicas
    #[command(after_help = "Example: postroad workload history api")]
    History {
        /// The workload's name
        workload: Name,
    },
    /// Return a workload to an earlier revision
    #[command(after_help = "Example: postroad workload rollback api 3\n\n\
                            After an automatic rollback, this command does not go back further unless you name an \
                            earlier revision. It then only accepts the failure, which ends its alert.")]
    Rollback {
        /// The workload's name
        workload: Name,
        /// The revision's number, as workload history shows it [default: the proven one before the current one]
        revision: Option<u32>,
        /// Do not ask at a terminal if that revision has other data
        #[arg(long)]
        yes: bool,
        #[command(flatten)]
        following: Following,
    },
    /// Send the reload signal to every replica, which keeps running
    #[command(after_help = "Example: postroad workload reload web\n\n\
                            The workload needs a --reload-signal. A reload is no rollout: all replicas get the signal \
                            at once, and nothing is rolled back.")]
    Reload {
        /// The workload's name
        workload: Name,
    },
    /// Print an example file for apply, with every key explained
    #[command(after_help = "Example: postroad workload example > api.toml")]
    Example,
    /// List the workloads and where they run
    #[command(after_help = "Example: postroad workload list")]
    List {
        /// List instead the containers and Compose projects that run on the hosts, and are no workloads
        #[arg(long)]
        adoptable: bool,
    },
    /// Show a workload: its state and addresses, what it survives, and where it runs
    #[command(after_help = "Example: postroad workload show api")]
    Show {
        /// The workload's name
        workload: Name,
        /// Also show epochs, and the relays' votes and promises
        #[arg(long)]
        verbose: bool,
    },
    /// Explain why a workload runs where it does, why not elsewhere, and what would happen next
    #[command(after_help = "Example: postroad workload explain api")]
    Explain {
        /// The workload's name
        workload: Name,
    },
    /// Show which failures a workload would survive, and what prevents it from surviving more
    #[command(after_help = "Example: postroad workload check api\n\n\
                            The exit status is 0 only if the check finds no problem. If there is no workload of that \
                            name, the command checks whether a running container or Compose project can be adopted. \
                            With --compose, it says how a project would differ from Compose after add, the worst \
                            first. Hosts may pull its images for that, and nothing else changes.")]
    Check {
        /// The workload's name; with --compose it may be left out, for that of the file's directory
        #[arg(required_unless_present = "compose")]
        workload: Option<Name>,
        /// The node that runs what is to be adopted [default: whichever node has it]
        #[arg(long, value_name = "NODE")]
        host: Option<String>,
        #[command(flatten)]
        which: adopt::Which,
        #[command(flatten)]
        flags: Parsed<flags::Check>,
        /// List every difference, also if they need more than one screen
        #[arg(long, requires = "compose")]
        verbose: bool,
    },
    /// Start a stopped workload, on the node where it last ran
    #[command(after_help = "Example: postroad workload start api")]
    Start {
        /// The workload's name
        workload: Name,
    },
    /// Stop a workload wherever it runs, until it is started again
    #[command(after_help = "Example: postroad workload stop api\n\n\
                            A replica gets its --stop-signal, and is killed after the workload's --stop-timeout.")]
    Stop {
        /// The workload's name
        workload: Name,
    },
    /// Restart a workload; several replicas restart one after the other
    #[command(after_help = "Example: postroad workload restart api")]
    Restart {
        /// The workload's name
        workload: Name,
    },
    /// Retry now a failback that failed, or a node on which a replica failed to start
    #[command(after_help = "Example: postroad workload retry api\n\n\
                            Without this command, a workload fails back at most twice an hour, and for an hour \
                            avoids a node on which it failed to start. The --failback delay still applies.")]
    Retry {
        /// The workload's name
        workload: Name,
    },
    /// Move a workload's only replica to another node; in strict mode the workload is down briefly
    #[command(after_help = "Example: postroad workload move api web-2\n\n\
                            A workload's data moves with it, and nothing is lost. It is copied while the workload runs, \
                            and the rest after its stop. If that fails, the workload runs on where it was.")]
    Move {
        /// The workload's name
        workload: Name,
        /// The node that is to run it
        #[arg(value_name = "NODE", required_unless_present = "cancel")]
        to: Option<String>,
        /// Give up the move or promotion of its data that is under way
        #[arg(long, conflicts_with_all = ["to", "detach"])]
        cancel: bool,
        /// Return once the cluster has accepted the move, without following it
        #[arg(long)]
        detach: bool,
    },
    /// Show who owns a workload's data, who stands by, and how old its copies and its backup are
    #[command(after_help = "Example: postroad workload data shop\n\n\
                            A workload with data gets a standby when its --on names a second node. The standby keeps \
                            a few earlier copies too. Backups are off the cluster: postroad backups list")]
    Data {
        /// The workload's name
        workload: Name,
        /// Delete the workload's data on this node, which must not be its owner
        #[arg(long, value_name = "NODE", group = "deletion")]
        discard: Option<String>,
        /// Delete the copies that are held from before a deletion, a set-back or a restore
        #[arg(long, group = "deletion")]
        release: bool,
        /// Do not ask for confirmation
        #[arg(long, requires = "deletion")]
        yes: bool,
    },
    /// List the earlier copies and the backups of a workload's data, or return to one
    #[command(after_help = "Example: postroad workload restore shop --at \"1 hour ago\"\n\n\
                            The command shows the moment, and asks. The files are fetched and verified while the \
                            workload runs, and it then stops briefly. The files that are replaced stay as a held copy, \
                            so --undo returns to them.")]
    Restore(restore::Restore),
    /// Start a workload on its standby's copy after the owner of its data is lost; newer writes are lost
    #[command(after_help = "Example: postroad workload promote shop\n\n\
                            The command shows when the copy was taken, and asks. While the owner answers, use workload \
                            move, which loses nothing. The old owner's data stays until you discard it.")]
    Promote {
        /// The workload's name
        workload: Name,
        /// The new owner. The present owner, or a former one, goes on with the files that it has now [default: the
        /// standby]
        #[arg(value_name = "NODE")]
        to: Option<String>,
        /// Do not ask for confirmation
        #[arg(long)]
        yes: bool,
        /// Return once the cluster has accepted the promotion, without following it
        #[arg(long)]
        detach: bool,
    },
    /// Turn off a workload's failover, and keep it on one node
    #[command(after_help = "Example: postroad workload disable api --on web-1\n\n\
                            The replica on that node is not restarted. It no longer needs the relays' votes, so it \
                            keeps running even while the node is cut off. Other replicas stop. On the node of an adopted \
                            container or project, the original is given back, and the workload is removed.")]
    Disable {
        /// The workload's name
        workload: Name,
        /// The node that keeps the workload [default: the one with its data or its original, or else one that runs it]
        #[arg(long, value_name = "NODE")]
        on: Option<String>,
        /// Do not ask for confirmation
        #[arg(long)]
        yes: bool,
    },
    /// Show the output of a workload's replicas, wherever they run
    #[command(after_help = "Example: postroad workload logs api --follow")]
    Logs(logs::Logs),
    /// Run a command inside a replica, and print its output
    #[command(after_help = "Example: postroad workload exec db -it -- psql\n\n\
                            With -i or -t, bytes pass unchanged, there is no time limit, and the exit status is the \
                            command's. Without them, the first 64 KiB of its output are printed at its end, and the \
                            exit status is 0 only if the command's is. The command is written to the audit, which every \
                            node can read, so keep passwords out of it.")]
    Exec(exec::Exec),
    /// Run a command in a new container or process, with the workload's image, settings, secrets and links
    #[command(after_help = "Example: postroad workload run shop --service web -- ./manage.py migrate\n\n\
                            It runs on the node of a replica, without a time limit, and the exit status is the \
                            command's. The command is written to the audit, which every node can read, so keep \
                            passwords out of it.")]
    Run(exec::Wanted),
    /// Remove a workload that was stopped
    #[command(after_help = "Example: postroad workload remove api --yes")]
    Remove {
        /// The workload's name
        workload: Name,
        /// Do not ask for confirmation
        #[arg(long)]
        yes: bool,
        /// Remove the workload without proof that it has stopped, when too many relays or nodes are lost
        #[arg(long)]
        force: bool,
    },
    /// Serve the workload commands as Model Context Protocol (MCP) tools, on standard input and output
    #[command(after_help = "Example: postroad workload mcp\n\n\
                            The MCP client gets all of your rights. On a control node, it can run any program on \
                            every node that runs workloads.")]
    Mcp,
}

impl Command {
    /// Runs the verb.
    ///
    /// # Errors
    /// Why it was not done.
    pub fn run(&self, context: &Context) -> Result<Output, Failure> {
        match &self.verb {
            Verb::Add { workload, flags, yes, detach } => change::add(context, workload, &flags.flags(), *yes, *detach),
            Verb::Adopt { workload, which, flags, yes, detach } => {
                adopt::adopt(context, workload, which, &flags.flags(), *yes, *detach)
            }
            Verb::Set { workload, flags, dry_run: true, .. } => dry_run::set(context, workload, &flags.flags()),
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
    Ok(Output { human: show::show(&workload, verbose, context.style), ..output })
}

fn explain(context: &Context, name: &Name) -> Result<Output, Failure> {
    let (workload, _) = present::workload(&context.client()?, name)?;
    let mut output = explain::output(&workload, context.style);
    // The rest of the explanation needs no leader, so a failure here only adds a line.
    let plan = match explain_workload(context, name.as_str()) {
        Ok(plan) => plan,
        Err(failure) => Output::new(json!(null), format!("The leader's plan is unknown: {}", failure.message)),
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

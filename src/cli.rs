//! The command line: `postroad NOUN VERB`, with one file per command under `cli/`.
//!
//! A command is a clap type with a method `run(&self, &Context) -> Result<Output, Failure>`. Commands return an
//! [`Output`] instead of printing, so that the text and `--json` formats report the same facts.

pub mod actor;
pub mod address;
pub mod alert;
pub mod audit;
pub mod backup;
#[doc(hidden)]
pub mod backups;
pub mod balancer;
pub mod certificate;
pub mod completions;
pub mod config;
#[doc(hidden)]
pub mod connect;
pub mod console;
mod context;
#[doc(hidden)]
pub mod contexts;
pub mod control;
pub mod demo;
pub mod deploy_key;
pub mod diagnose;
pub mod explain;
mod fleet;
mod from_console;
pub mod health;
mod help;
pub mod init;
pub mod join;
pub mod leave;
pub mod link;
mod lost_host;
pub mod man;
pub mod media;
pub mod node;
mod options;
mod passphrase;
#[doc(hidden)]
pub mod reach;
pub mod relay;
mod removal;
pub mod restore;
pub mod secret;
pub mod service;
pub mod setting;
pub mod setup;
pub mod status;
pub mod tail;
pub mod token;
pub mod top;
pub mod trace;
pub mod update;
pub mod workload;

use std::{ffi::OsString, process::ExitCode};

use clap::{CommandFactory as _, FromArgMatches as _, Parser, Subcommand};
use postroad_admin::{api::compat, console::operate};
use postroad_host::{
    output::{
        errors::Failure,
        result::{Output, print, print_usage_error},
    },
    system::{
        handover::{message::WORKER, worker},
        logging,
    },
};

use self::context::{
    BadValue, confirm, confirm_by, describe_domain, host_port, milliseconds, name_or_host, own_peer, read, segment,
};
pub use self::context::{Context, Global};
#[doc(hidden)]
pub use self::fleet::{apply, export, plan};
use self::setup::{recover, uninstall, upgrade};
pub use crate::deprecated::in_cli::*;

/// Make your own servers a Raft-replicated cluster of supervised actors
#[derive(Debug, Parser)]
#[command(
    name = "postroad",
    version = crate::version::version(),
    disable_help_subcommand = true,
    arg_required_else_help = true,
    propagate_version = false,
    max_term_width = 100,
    after_help = "Example: postroad setup harbour root@ams-1 root@fra-1 root@par-1\n\n\
                  Run any command with --help to see its flags and an example.\n\n\
                  To protect data, use backups for nightly backups of workload data and the cluster state, or \
                  backup to save only the cluster state to a file. To get it back, use workload restore for one \
                  workload's data, restore for the cluster state, or recover after losing hosts.\n\n\
                  To install a new release, use upgrade, which installs this machine's release over SSH, or update, \
                  which distributes a signed release through the cluster.\n\n\
                  Exit status: 0 success, 1 failure, 2 usage error, 3 rejected by a rule, 4 unreachable, 5 timed \
                  out, 6 plan found changes."
)]
pub struct Cli {
    /// The global flags.
    #[command(flatten)]
    pub global: Global,
    /// The subcommand to run.
    #[command(subcommand)]
    pub noun: Noun,
}

/// Generates [`Noun`] and its `run` method. `Top => top,` expands to the variant `Top(top::Command)` and a match arm
/// that calls `command.run(context)`.
macro_rules! commands {
    ($($noun:ident => $file:ident,)*) => {
        /// The top-level commands. A command's help text is the doc comment on its `Command`. `help.rs` sets its group.
        #[derive(Debug, Subcommand)]
        #[allow(missing_docs, reason = "a text here would replace the command's own in the help")]
        #[allow(clippy::large_enum_variant, reason = "a process has one")]
        pub enum Noun {
            $($noun($file::Command),)*
        }

        impl Noun {
            /// Runs the command.
            ///
            /// # Errors
            /// Returns the command's error.
            pub fn run(&self, context: &Context) -> Result<Output, Failure> {
                let (noun, mut output) = match self {
                    $(Self::$noun(command) => (stringify!($file), command.run(context)?),)*
                };
                compat::add_old_names_of_command(noun, &mut output.data);
                Ok(output.warn(context::unknown_values()))
            }
        }
    };
}

commands! {
    Setup => setup,
    Demo => demo,
    Status => status,
    Console => console,
    Explain => explain,
    Diagnose => diagnose,
    Top => top,
    Actor => actor,
    Tail => tail,
    Trace => trace,
    Audit => audit,
    Init => init,
    Node => node,
    Token => token,
    Join => join,
    Leave => leave,
    Link => link,
    Relay => relay,
    Health => health,
    Workload => workload,
    Secret => secret,
    Export => export,
    Plan => plan,
    Apply => apply,
    Address => address,
    Certificate => certificate,
    Control => control,
    Backups => backups,
    Backup => backup,
    Restore => restore,
    Upgrade => upgrade,
    Update => update,
    Setting => setting,
    Alert => alert,
    Service => service,
    Balancer => balancer,
    Media => media,
    Config => config,
    Context => contexts,
    Connect => connect,
    DeployKey => deploy_key,
    Completions => completions,
    Man => man,
    Uninstall => uninstall,
    Recover => recover,
}

/// Parses the command line, runs the command and prints its result.
pub fn main() -> ExitCode {
    if let Some(exit) = crate::supervisor::resume() {
        return exit;
    }
    let mut line: Vec<OsString> = std::env::args_os().collect();
    if let [_, word, descriptor, ..] = &line[..]
        && let Some(descriptor) = descriptor.to_str().filter(|number| word == WORKER && number.parse::<u32>().is_ok())
    {
        if let Err(failure) = worker::adopt(descriptor) {
            return print(&Err(failure), false);
        }
        line.drain(1..3);
    }
    operate::describe_commands_by(Cli::command);
    if from_console::is_run_by_console()
        && let Err(failure) = from_console::read_introduction()
    {
        return print(&Err(failure), false);
    }
    let matches = help::grouped(context::with_common_rules(Cli::command())).try_get_matches_from(&line);
    let (cli, matches) = match matches.and_then(|matches| Ok((Cli::from_arg_matches(&matches)?, matches))) {
        Ok(parsed) => parsed,
        Err(error) => return print_usage_error(&error, line.iter().any(|word| word == "--json")),
    };
    let context = Context::new(cli.global);
    let mut result = reach::run(&context, &matches, &line, |context| cli.noun.run(context));
    logging::flush();
    match &mut result {
        Ok(output) => output.trace = output.trace.or(context.changed()),
        Err(failure) => {
            worker::fail(failure);
            // The supervisor starts the next worker only after this exit, which must not wait for the log's reader.
            if worker::launch().is_some() && !logging::is_stderr_writable() {
                return failure.kind.exit_status().into();
            }
        }
    }
    let is_protocol = matches!(&cli.noun, Noun::Workload(command) if command.is_mcp());
    let exit = print(&result, context.global.json && !is_protocol && context.printed.get().is_none());
    context.exit.get().copied().filter(|_| exit == ExitCode::SUCCESS).unwrap_or(exit)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Collects all subcommands recursively, each with its full name.
    fn commands(command: &clap::Command, words: &[String], found: &mut Vec<(String, clap::Command)>) {
        for child in command.get_subcommands() {
            let words = [words, &[child.get_name().to_owned()]].concat();
            found.push((words.join(" "), child.clone()));
            commands(child, &words, found);
        }
    }

    #[test]
    fn clap_definition_is_valid() {
        Cli::command().debug_assert();
    }

    #[test]
    fn console_references_only_existing_commands_and_arguments() {
        assert_eq!(operate::missing_arguments(&Cli::command()), Vec::<String>::new());
    }

    #[test]
    fn every_command_has_description_and_valid_example() {
        let mut found = Vec::new();
        commands(&Cli::command(), &[], &mut found);
        assert!(found.iter().any(|(words, _)| words == "config check"));
        for (words, command) in found {
            assert!(command.get_about().is_some(), "{words} has no description");
            let help = command.get_after_help().map_or_default(ToString::to_string);
            if command.has_subcommands() {
                continue;
            }
            let example = help.lines().find_map(|line| line.strip_prefix("Example: ")).unwrap_or_default();
            assert!(example.starts_with(&format!("postroad {words}")), "{words} has no example: {help:?}");
            let line = example.split(['>', '|']).next().unwrap_or_default();
            let parsed = Cli::try_parse_from(shlex::split(line).expect("the example has balanced quotes"));
            assert!(parsed.is_ok(), "{example}: {}", parsed.err().map_or_default(|error| error.to_string()));
        }
    }
}

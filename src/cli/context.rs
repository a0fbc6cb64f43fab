//! Code shared by all commands: global flags, requests to the node, value parsers, prompts and formatting.

pub(super) mod route;

use std::{
    any::TypeId,
    env,
    io::{self, Write},
    path::PathBuf,
    process::ExitCode,
    sync::{Arc, OnceLock},
};

use axum::http::Method;
use clap::{
    Arg, Args,
    builder::{PathBufValueParser, TypedValueParser as _},
};
use postroad_api::Request;
pub(super) use postroad_api::{format::describe_domain, segment};
pub(super) use postroad_client::answer::{read, unknown_values};
use postroad_client::{Client, LastChange, ssh::Target};
use postroad_cluster::id::Name;
use postroad_core::trace::TraceId;
use postroad_host::{
    config::{
        Config, Loaded,
        keys::{self, Kind},
    },
    input::expand_home,
    output::{
        errors::Failure,
        result::{Output, Style},
    },
};
use serde::de::DeserializeOwned;
use serde_json::Value;

use self::route::{Route, RouteOptions};
use super::{contexts::saved::SavedContext, from_console, passphrase, service::advice::Advice};
use crate::boot;

const HEADING: &str = "Global flags";

/// The global flags.
#[derive(Clone, Debug, Default, Args)]
#[command(next_help_heading = HEADING, arg = context_flag())]
#[allow(clippy::doc_markdown, reason = "people read these as help, where backticks are noise")]
pub struct Global {
    /// Print the result as JSON
    #[arg(long, global = true, display_order = 900)]
    pub json: bool,
    /// The configuration file [default: /etc/postroad/postroad.toml for root, otherwise in the user's XDG configuration
    /// directory]
    #[arg(
        long,
        global = true,
        value_name = "FILE",
        env = "POSTROAD_CONFIG",
        hide_env_values = true,
        display_order = 901
    )]
    pub config: Option<PathBuf>,
    /// The data directory [default: $STATE_DIRECTORY if set, /var/lib/postroad for root, otherwise in the user's XDG
    /// state directory]
    #[arg(long, global = true, value_name = "DIR", display_order = 902)]
    pub data: Option<PathBuf>,
    /// The node to connect to, by its name in the context or its API socket [default: api.socket in the configuration,
    /// otherwise api.sock in the data directory]
    #[arg(long, global = true, value_name = "NODE", display_order = 903)]
    pub node: Option<PathBuf>,
}

/// Builds `--context`. It is not a field of [`Global`], because a new field would break code that constructs that type.
fn context_flag() -> Arg {
    let help = "The cluster to connect to over SSH: a saved context, or a comma-separated list of SSH targets \
                [default: the node on this host, otherwise the current context]";
    let flag = Arg::new("context").long("context").global(true).value_name("CONTEXT").help(help).help_heading(HEADING);
    flag.env("POSTROAD_CONTEXT").hide_env_values(true).display_order(904)
}

/// Applies two rules to all arguments of a command and its subcommands: `~/` in a path is expanded, and an empty
/// environment variable counts as unset.
pub(super) fn with_common_rules(command: clap::Command) -> clap::Command {
    let with_rules = |mut argument: Arg| {
        if argument.get_value_parser().type_id() == TypeId::of::<PathBuf>() {
            argument = argument.value_parser(PathBufValueParser::new().try_map(|path| expand_home(&path)));
        }
        let is_empty = argument.get_env().and_then(env::var_os).is_some_and(|value| value.is_empty());
        if is_empty { argument.env(None::<&str>) } else { argument }
    };
    command.mut_args(with_rules).mut_subcommands(with_common_rules)
}

/// The state that is passed to every command.
#[derive(Clone, Debug)]
pub struct Context {
    /// The global flags.
    pub global: Global,
    /// The style of text output.
    pub style: Style,
    /// The trace of the last change request sent to the node.
    changed: LastChange,
    /// The exit status of a command that ran on another host. This process exits with the same status.
    pub(super) exit: Arc<OnceLock<ExitCode>>,
    /// Set once a command that ran on another host has printed the result.
    pub(super) printed: Arc<OnceLock<()>>,
    /// The destination for requests, as given on the command line.
    pub(super) route_options: RouteOptions,
    /// The resolved destination. It is cached so that all requests share one connection and the known state of the
    /// hosts.
    route: Arc<OnceLock<Result<Route, Failure>>>,
}

impl Context {
    pub(super) fn new(global: Global) -> Self {
        let changed = LastChange::default();
        let route_options = RouteOptions::default();
        Self {
            global,
            style: Style::of_terminal(),
            changed,
            exit: Arc::default(),
            printed: Arc::default(),
            route_options,
            route: Arc::default(),
        }
    }

    /// Returns a copy of the context that routes its requests according to `route_options`.
    pub(super) fn with_route_options(&self, route_options: RouteOptions) -> Self {
        Self { route_options, route: Arc::default(), ..self.clone() }
    }

    pub(super) fn route(&self) -> Result<&Route, Failure> {
        let find = || Route::find(&self.route_options, self.global.node.as_deref());
        self.route.get_or_init(find).as_ref().map_err(Clone::clone)
    }

    /// Returns whether requests go to another host. If so, local files do not describe the node.
    pub(super) fn is_remote(&self) -> Result<bool, Failure> {
        Ok(matches!(self.route()?, Route::Ssh(_)))
    }

    /// Returns the saved context in use, if any.
    pub(super) fn saved(&self) -> Result<Option<SavedContext>, Failure> {
        Ok(self.route()?.hosts().and_then(|hosts| hosts.saved.clone()))
    }

    /// Returns a copy of the context that sends requests to the first of these hosts that responds.
    pub(super) fn via_hosts(&self, targets: Vec<Target>) -> Self {
        Self { route: Arc::new(OnceLock::from(Ok(Route::via_hosts(targets)))), ..self.clone() }
    }

    /// Returns a copy of the context that avoids the host of an untrusted node, unless it is the only host or the user
    /// selected a host explicitly.
    pub(super) fn avoiding(&self, node: &str) -> Result<Self, Failure> {
        let hosts = self.route()?.hosts().filter(|hosts| hosts.named.is_none());
        let Some(saved) = hosts.and_then(|hosts| hosts.saved.as_ref()) else { return Ok(self.clone()) };
        let others = saved.hosts.iter().filter(|host| host.node.as_str() != node);
        let targets: Vec<Target> = others.map(|host| host.target.clone()).collect();
        if targets.is_empty() || targets.len() == saved.hosts.len() {
            return Ok(self.clone());
        }
        Ok(self.via_hosts(targets))
    }

    /// Returns a warning for each host that was skipped because it did not respond.
    pub(super) fn skipped(&self) -> Vec<String> {
        let hosts = self.route.get().and_then(|route| route.as_ref().ok()?.hosts());
        hosts.map_or_default(|hosts| hosts.client.skipped())
    }

    /// Returns the trace of the last change request sent to the node.
    pub(super) fn changed(&self) -> Option<TraceId> {
        self.changed.trace()
    }

    /// Loads the configuration from `--config`, `--data`, the environment and the file.
    ///
    /// # Errors
    /// Fails if the configuration is unreadable or invalid.
    pub fn load_config(&self) -> Result<Loaded, Failure> {
        boot::load_config(self.global.config.clone(), self.global.data.clone())
    }

    /// Loads the configuration for a command that only starts or contacts the node, which may run a newer release.
    pub(super) fn locate_node(&self) -> Result<Config, Failure> {
        boot::locate_node(self.global.config.clone(), self.global.data.clone())
    }

    /// Runs a future on this thread, for commands that send a request and exit. The node's own runtime is in `boot`.
    ///
    /// # Errors
    /// Returns the future's error, or an error if the runtime cannot be started.
    pub fn block_on<T>(&self, future: impl Future<Output = Result<T, Failure>>) -> Result<T, Failure> {
        postroad_client::runtime()?.block_on(future)
    }

    /// Sends a request to the node and parses the response.
    pub(super) fn call<A: DeserializeOwned>(&self, request: Request<A>) -> Result<(A, Output), Failure> {
        self.client()?.call(request)
    }

    /// Sends a request to the node. The caller fills in the output's human-readable text.
    pub(super) fn send<A>(&self, request: Request<A>) -> Result<Output, Failure> {
        self.client()?.send(request)
    }

    /// Sends a request for an arbitrary path to the node. The caller fills in the output's human-readable text.
    ///
    /// # Errors
    /// Fails if the node is not running or returns an error.
    pub fn ask(&self, method: Method, path: &str, body: Option<&Value>) -> Result<Output, Failure> {
        let client = self.client()?;
        let output = self.block_on(async { client.request(method, path, body).await })?;
        self.changed.note(&output);
        Ok(output)
    }

    /// Returns a client for the local node, or for the context's hosts.
    ///
    /// # Errors
    /// Fails if the configuration is unreadable or invalid.
    pub fn client(&self) -> Result<Client, Failure> {
        Ok(self.routed_client()?.expecting(from_console::expected_version()))
    }

    fn routed_client(&self) -> Result<Client, Failure> {
        if let Route::Ssh(hosts) = self.route()? {
            return Ok(hosts.client.clone().noting(self.changed.clone()));
        }
        let Global { config: file, data, node, .. } = &self.global;
        if let Some(socket) = node {
            let start = format!("postroad{} node", boot::data_flag(data.as_ref()));
            return Ok(Client::new(socket.clone(), start).noting(self.changed.clone()));
        }
        let config = self.locate_node()?;
        let advice = Advice::new(file.as_ref(), data.as_ref(), &config);
        let client = if file.is_some() || data.is_some() || route::has_own_node() {
            Client::new(config.api.socket, advice.start())
        } else {
            Client::without_node(config.api.socket, advice.first_steps())
        };
        Ok(client.noting(self.changed.clone()))
    }
}

/// A clap value parser for an address that other hosts connect to.
pub(super) fn host_port(text: &str) -> Result<String, BadValue> {
    keys::refuse_impossible(text)?;
    Ok(Kind::HostPort.check_text(text)?.to_string())
}

/// A clap value parser for an address that only this host connects to.
pub(super) fn own_peer(text: &str) -> Result<String, String> {
    Kind::OwnPeer.check_text(text).map(|address| address.to_string())
}

/// The error of a clap value parser. A [`Failure`] keeps its code and exit status. Anything else is a usage error.
pub(super) type BadValue = Box<dyn std::error::Error + Send + Sync>;

/// Chooses a new node's name: the flag, then the configuration, then the host name.
pub(super) fn name_or_host(given: Option<&Name>, config: &Config) -> Result<Name, Failure> {
    given.cloned().or_else(|| config.node.name.clone()).or_else(boot::host_name).ok_or_else(|| {
        Failure::usage("this host's name is not a valid node name (1 to 63 characters from a-z, 0-9 and -)")
            .hint("Choose a name with --name")
    })
}

/// The prefix of the error for a confirmation without a terminal. Do not change it: a remote CLI, possibly of another
/// release, extracts the question from this message.
pub(super) const NEEDS_CONFIRMATION: &str = "this needs a confirmation: ";

/// Asks for confirmation before an irreversible action.
pub(super) fn confirm(yes: bool, what: &str) -> Result<(), Failure> {
    confirm_by("yes", yes, what)
}

/// Asks the user to confirm `what` by typing `word`.
pub(super) fn confirm_by(word: &str, yes: bool, what: &str) -> Result<(), Failure> {
    if yes {
        return Ok(());
    }
    let refused =
        || Failure::refused("NOT_CONFIRMED", format!("{NEEDS_CONFIRMATION}{what}")).hint("To confirm, add --yes");
    if !passphrase::is_interactive() {
        return Err(refused());
    }
    let mut line = String::new();
    // A closed terminal does not count as confirmation.
    let prompted = if from_console::is_run_by_console() {
        from_console::prompt(what, word)
    } else {
        // After a list, the prompt goes on its own line.
        let separator = if what.contains('\n') { "\n" } else { ". " };
        write!(io::stderr(), "{what}{separator}Type {word} to continue: ")
    };
    let read_result = prompted.and_then(|()| io::stdin().read_line(&mut line));
    if read_result.is_ok() && line.trim() == word { Ok(()) } else { Err(refused()) }
}

/// Formats microseconds as milliseconds, such as `4.1 ms`.
pub(super) fn milliseconds(us: u64) -> String {
    format!("{}.{} ms", us / 1_000, us % 1_000 / 100)
}

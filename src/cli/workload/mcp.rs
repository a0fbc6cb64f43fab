//! `postroad workload mcp`: exposes the workload commands as Model Context Protocol tools (AV-38). Each call runs a CLI
//! command, so the tools can never do more than the CLI.

mod docker;
mod stdio;
mod tools;

use std::{ffi::OsString, future::ready, process::Stdio};

use clap::{Args as _, FromArgMatches as _};
use postroad_host::output::{errors::Failure, result::Output};
use postroad_services::workload::OWN_PROGRAM;
use rmcp::{
    ErrorData, RoleServer, ServerHandler,
    model::{
        CallToolRequestParams, CallToolResponse, CallToolResult, ContentBlock, Implementation, InitializeRequestParams,
        InitializeResult, ListToolsResult, PaginatedRequestParams, ProtocolVersion, ServerCapabilities, ServerConfig,
    },
    service::{RequestContext, serve_directly},
};
use tokio::sync::Mutex;

use self::{
    stdio::StdioTransport,
    tools::{Call, WrongArguments},
};
use super::{Command, Verb, logs::Logs, restore::Restore};
use crate::cli::{Context, Global};

impl Command {
    /// Returns whether stdout is reserved for the protocol, in which case no result may be printed there.
    pub(in crate::cli) const fn is_mcp(&self) -> bool {
        matches!(self.verb, Verb::Mcp)
    }
}

/// Serves requests until the client closes stdin or stdout.
pub(super) fn serve(context: &Context) -> Result<Output, Failure> {
    // Pin the session to its cluster, even if the user switches the current context.
    let cluster =
        context.saved()?.map(|saved| saved.name.to_string()).or_else(|| context.route_options.context.clone());
    let server = Server { global: context.global.clone(), cluster, turn: Mutex::new(()) };
    context.block_on(async {
        let (transport, reader) = StdioTransport::start();
        // Do not require a handshake. The newest protocol revision has none, and scripts omit it.
        let _ = serve_directly(server, transport, None).waiting().await;
        reader.failure().map_or_else(|| Ok(Output::default()), Err)
    })
}

/// Returns a parser without the global flags, so that a client cannot select another node or configuration.
fn parser() -> clap::Command {
    Command::augment_args(clap::Command::new("workload")).no_binary_name(true)
}

fn failed(failure: &Failure) -> (String, bool) {
    (failure.envelope().to_string(), true)
}

/// Returns the requested help, or an error if the arguments are not a command that a tool may run.
fn respond_without_running(words: &[String]) -> Option<(String, bool)> {
    match parser().try_get_matches_from(words).and_then(|parsed| Command::from_arg_matches(&parsed)) {
        Err(error) => Some((error.to_string(), error.use_stderr())),
        Ok(Command { verb: Verb::Mcp | Verb::Logs(Logs { follow: true, .. }) }) => {
            let failure = Failure::usage("this command cannot be run as a tool, because it never exits");
            Some(failed(&failure.hint("Run it in a terminal")))
        }
        Ok(Command { verb: Verb::Restore(Restore { to: Some(_), .. }) }) => {
            let failure = Failure::usage("--to cannot be used from a tool, because it writes outside the workload");
            Some(failed(&failure.hint("Run it in a terminal")))
        }
        Ok(_) => None,
    }
}

struct Server {
    global: Global,
    /// The value of `--context` for each command.
    cluster: Option<String>,
    /// Serializes commands that may change something, in order of arrival.
    turn: Mutex<()>,
}

impl Server {
    /// An invalid value is returned as a tool result rather than a protocol error, so that a model can correct it.
    async fn respond(&self, call: Result<Call, Failure>) -> CallToolResult {
        let (text, is_error) = match call {
            Err(failure) => failed(&failure),
            Ok(Call::Read(words)) => self.run(&words).await,
            Ok(Call::Change(words)) => self.change(&words).await,
        };
        let content = vec![ContentBlock::text(text)];
        if is_error { CallToolResult::error(content) } else { CallToolResult::success(content) }
    }

    async fn change(&self, words: &[String]) -> (String, bool) {
        if let Some(response) = respond_without_running(words) {
            return response;
        }
        let _turn = self.turn.lock().await;
        self.run(words).await
    }

    /// Runs a command, and returns its output and whether it failed. A child process can be cancelled, and cannot
    /// interfere with the protocol's streams.
    async fn run(&self, words: &[String]) -> (String, bool) {
        let mut command = tokio::process::Command::new(OWN_PROGRAM);
        let Global { config, data, node, .. } = &self.global;
        // With a context, the configuration can only come from the environment, which the child inherits.
        let config = &config.clone().filter(|_| self.cluster.as_ref().is_none_or(|cluster| cluster == "localhost"));
        for (flag, path) in [("--config=", config), ("--data=", data), ("--node=", node)] {
            command.args(path.as_ref().map(|path| OsString::from_iter([flag.as_ref(), path.as_os_str()])));
        }
        if let Some(cluster) = &self.cluster {
            command.env("POSTROAD_CONTEXT", cluster);
        }
        command.args(["--json", "workload"]).args(words).kill_on_drop(true);
        command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::inherit());
        let why = match async { command.spawn()?.wait_with_output().await }.await {
            Ok(output) if output.stdout.is_empty() => output.status.to_string(),
            Ok(output) => {
                return (String::from_utf8_lossy(&output.stdout).trim_end().to_owned(), !output.status.success());
            }
            Err(error) => error.to_string(),
        };
        failed(&Failure::failed("NO_RUNTIME", format!("the command produced no output: {why}")))
    }
}

impl ServerHandler for Server {
    fn get_info(&self) -> ServerConfig {
        ServerConfig::new(ServerCapabilities::builder().enable_tools().build())
            .with_server_info(Implementation::new("postroad", env!("CARGO_PKG_VERSION")))
    }

    fn initialize(
        &self,
        mut request: InitializeRequestParams,
        context: RequestContext<RoleServer>,
    ) -> impl Future<Output = Result<InitializeResult, ErrorData>> {
        ready(self.negotiate_initialize(&request).inspect(|result| {
            // Later responses must use the negotiated revision, which may be older than the requested one.
            request.protocol_version = result.protocol_version.clone();
            context.peer.set_peer_info(request);
        }))
    }

    fn list_tools(
        &self,
        _: Option<PaginatedRequestParams>,
        _: RequestContext<RoleServer>,
    ) -> impl Future<Output = Result<ListToolsResult, ErrorData>> {
        ready(Ok(ListToolsResult::with_all_items(tools::all(parser()))))
    }

    async fn call_tool(
        &self,
        request: CallToolRequestParams,
        context: RequestContext<RoleServer>,
    ) -> Result<CallToolResponse, ErrorData> {
        let call = tools::call(&request.name, request.arguments.unwrap_or_default())
            .ok_or_else(|| ErrorData::invalid_params("unknown tool", None))?;
        // Since protocol revision 2025-11-25, schema violations are also returned as a failed tool result. Older
        // revisions expect a protocol error.
        let is_older =
            context.protocol_version().is_none_or(|version| version.as_str() < ProtocolVersion::V_2025_11_25.as_str());
        let call = match call {
            Ok(call) => Ok(call),
            Err(WrongArguments::Schema(failure)) if is_older => {
                return Err(ErrorData::invalid_params(failure.message, None));
            }
            Err(WrongArguments::Schema(failure) | WrongArguments::Value(failure)) => Err(failure),
        };
        tokio::select! {
            biased;
            // This response is never delivered.
            () = context.ct.cancelled() => Err(ErrorData::invalid_request("the call was cancelled", None)),
            result = self.respond(call) => Ok(result.into()),
        }
    }
}

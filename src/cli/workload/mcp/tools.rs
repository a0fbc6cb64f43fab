//! Defines the MCP tools and maps each call to a command. One tool accepts any command, and one has typed parameters
//! for containers. The others are marked read-only, so that a client can allow them without asking.

use postroad_cluster::id::Name;
use postroad_host::output::errors::Failure;
use rmcp::model::{JsonObject, Tool, ToolAnnotations, object};
use serde::{Deserialize, de::DeserializeOwned};
use serde_json::{Value, json};

use super::docker;

const MANAGE: &str = "manage_availability";

/// The read-only tools and their subcommands.
const READERS: [(&str, &str); 6] = [
    ("list_workloads", "list"),
    ("show_workload", "show"),
    ("explain_workload", "explain"),
    ("check_workload", "check"),
    ("show_workload_history", "history"),
    ("read_workload_logs", "logs"),
];

/// The command that a call maps to.
pub(super) enum Call {
    /// The arguments of a read-only command.
    Read(Vec<String>),
    /// The arguments of a command that may change something, as sent by the client.
    Change(Vec<String>),
}

#[derive(Deserialize)]
struct ManageArguments {
    command: Vec<String>,
}

#[derive(Deserialize)]
struct WorkloadArguments {
    workload: String,
}

#[derive(Deserialize)]
struct LogsArguments {
    lines: Option<usize>,
    node: Option<String>,
}

/// Returns all tools. Their descriptions come from the commands' help text.
pub(super) fn all(mut parser: clap::Command) -> Vec<Tool> {
    let description = r#"A verb and its arguments, as ["move", "api", "web-2"]; ["set", "--help"] lists all fields"#;
    let command = json!({ "type": "array", "items": { "type": "string" }, "description": description });
    let schema = json!({ "type": "object", "properties": { "command": command }, "required": ["command"] });
    let manage = Tool::new(MANAGE, parser.render_help().to_string(), object(schema))
        .with_annotations(ToolAnnotations::new().read_only(false).destructive(true));
    [manage, docker::tool()].into_iter().chain(READERS.map(|(name, verb)| reader(name, verb, &parser))).collect()
}

fn reader(name: &'static str, verb: &str, parser: &clap::Command) -> Tool {
    let mut schema = json!({ "type": "object", "properties": {}, "required": [] });
    if verb != "list" {
        schema["properties"]["workload"] = json!({ "type": "string", "description": "The workload's name" });
        schema["required"] = json!(["workload"]);
    }
    if verb == "logs" {
        let lines = json!({ "type": "integer", "minimum": 0, "description": "The number of lines to return per node" });
        let node = json!({ "type": "string", "description": "The node to read the logs from" });
        schema["properties"]["lines"] = lines;
        schema["properties"]["node"] = node;
    }
    let about = parser.find_subcommand(verb).and_then(clap::Command::get_about).map(ToString::to_string);
    Tool::new(name, about.unwrap_or_default(), object(schema))
        .with_annotations(ToolAnnotations::new().read_only(true).open_world(false))
}

/// Why a call's arguments were rejected.
pub(super) enum WrongArguments {
    /// They do not match the tool's schema.
    Schema(Failure),
    /// A value is invalid.
    Value(Failure),
}

/// Maps a call to a command. Returns `None` for an unknown tool, and an error for invalid arguments.
pub(super) fn call(tool: &str, arguments: JsonObject) -> Option<Result<Call, WrongArguments>> {
    let arguments = Value::Object(arguments);
    if tool == MANAGE {
        return Some(typed(&arguments).map(|ManageArguments { command }| Call::Change(command)));
    }
    if tool == docker::NAME {
        return Some(docker::words(&arguments).map(Call::Change).map_err(WrongArguments::Value));
    }
    let (_, verb) = READERS.iter().find(|(name, _)| *name == tool)?;
    Some(read(verb, &arguments).map(Call::Read))
}

fn typed<T: DeserializeOwned>(arguments: &Value) -> Result<T, WrongArguments> {
    T::deserialize(arguments).map_err(|error| {
        let failure = Failure::usage(format!("invalid arguments: {error}"));
        WrongArguments::Schema(failure.hint("See the tool's input schema"))
    })
}

fn read(verb: &str, arguments: &Value) -> Result<Vec<String>, WrongArguments> {
    let mut words = vec![verb.to_owned()];
    if verb == "logs" {
        let LogsArguments { lines, node } = typed(arguments)?;
        words.extend(lines.map(|lines| format!("--lines={lines}")));
        words.extend(node.map(|node| format!("--on={node}")));
    }
    if verb != "list" {
        let WorkloadArguments { workload } = typed(arguments)?;
        let name: Name = workload
            .parse()
            .map_err(|error| WrongArguments::Value(Failure::usage(format!("invalid workload name: {error}"))))?;
        words.extend(["--".to_owned(), name.to_string()]);
    }
    Ok(words)
}

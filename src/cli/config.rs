//! `postroad config check|show|example`: validates and shows a node's configuration.

pub(super) mod start;

use std::path::PathBuf;

use clap::{Args, Subcommand};
use postroad_host::{
    config::{
        self, Loaded, Location, Origin, Sources,
        keys::{self, Value},
    },
    output::{errors::Failure, result::Output, table::Table},
};
use serde_json::json;

use super::Context;

/// Check and show this node's configuration
#[derive(Debug, Args)]
#[command(after_help = "Example: postroad config example > postroad.toml")]
pub struct Command {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Debug, Subcommand)]
enum Verb {
    /// Validate a configuration file and report all errors
    #[command(after_help = "Example: postroad config check postroad.toml\n\n\
                            The check opens the same files as the node, so run it as the node's user. The exit \
                            status is 0 if there are no errors, 3 if the first error is a rejection by a rule, and \
                            1 otherwise.")]
    Check {
        /// The file to check [default: this node's configuration file]
        file: Option<PathBuf>,
    },
    /// Show the effective configuration and the source of each value
    #[command(after_help = "Example: postroad config show")]
    Show,
    /// Print a commented example configuration
    #[command(after_help = "Example: postroad config example > postroad.toml")]
    Example,
}

impl Command {
    /// Runs the subcommand.
    ///
    /// # Errors
    /// Fails if the configuration is unreadable or invalid.
    pub fn run(&self, context: &Context) -> Result<Output, Failure> {
        match &self.verb {
            Verb::Check { file } => {
                let file = file.clone().or_else(|| context.global.config.clone());
                let loaded = config::load(&Sources::of_process(file, context.global.data.clone()))?;
                // The files must be readable by the user that runs the node.
                let _owner = postroad_host::system::owner::act_as(&loaded.config.node.data)?;
                let warnings = start::check(&loaded)?;
                Ok(check(&loaded).warn(warnings))
            }
            Verb::Show => Ok(show(&context.load_config()?, context)),
            Verb::Example => {
                let example = keys::NODE.example();
                Ok(Output::new(json!({ "example": example }), example))
            }
        }
    }
}

/// Returns the summary for a check that found no errors.
pub(super) fn success_summary(warnings: &[String]) -> String {
    match warnings.len() {
        0 => "no problems found".to_owned(),
        count => format!("no errors, {}", postroad_host::output::format::plural(count as u64, "warning")),
    }
}

fn check(loaded: &Loaded) -> Output {
    let count =
        |predicate: fn(&Origin) -> bool| loaded.settings.iter().filter(|setting| predicate(&setting.origin)).count();
    let from_file = count(|origin| matches!(origin, Origin::Set(Location::File { .. })));
    let overridden = count(|origin| matches!(origin, Origin::Set(Location::Environment(_) | Location::Flag(_))));
    let by_default = loaded.settings.len() - from_file - overridden;
    let file = loaded.file.as_ref().map(|path| path.display().to_string());
    let name = file.clone().unwrap_or_else(|| "no configuration file".to_owned());
    let keys = postroad_host::output::format::plural(from_file as u64, "key");
    let found = success_summary(&loaded.warnings);
    let human = format!(
        "{name}: {found}; {keys} set in the file, {overridden} by the environment or flags, {by_default} left at the \
         default"
    );
    let data = json!({ "file": file, "from_file": from_file, "from_above": overridden, "by_default": by_default });
    Output::new(data, human).warn(loaded.warnings.clone())
}

fn show(loaded: &Loaded, context: &Context) -> Output {
    let mut table = Table::new(["key", "value", "from"]);
    let mut data = Vec::new();
    for setting in &loaded.settings {
        let is_hidden = setting.value.is_some() && setting.key.kind.is_secret();
        let value = if is_hidden { Some(Value::Text("(not shown)".to_owned())) } else { setting.value.clone() };
        let shown = value.as_ref().map_or_else(|| "-".to_owned(), Value::to_string);
        table.row([setting.key.path(), shown, setting.origin.to_string()]);
        let value = match &value {
            None => serde_json::Value::Null,
            Some(Value::Text(text)) => json!(text),
            Some(Value::Number(number)) => json!(number),
            Some(Value::Flag(flag)) => json!(flag),
        };
        data.push(json!({ "key": setting.key.path(), "value": value, "from": setting.origin.to_string() }));
    }
    for (name, file) in &loaded.config.balancers {
        let key = format!("balancers.{name}");
        let value = file.display().to_string();
        let from = loaded.file.as_ref().map_or_default(|file| file.display().to_string());
        table.row([&key, &value, &from]);
        data.push(json!({ "key": key, "value": value, "from": from }));
    }
    Output::new(json!({ "settings": data }), table.render(context.style)).warn(loaded.warnings.clone())
}

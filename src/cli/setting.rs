//! `postroad setting list|show|set`: manages cluster-wide settings.

use clap::{Args, Subcommand};
use postroad_api::{endpoint, types};
use postroad_cluster::setting::{shown_name, stored_name};
use postroad_host::output::{
    errors::Failure,
    result::{Output, Style},
};

use super::{Context, read, segment};

/// List and change cluster-wide settings
#[derive(Debug, Args)]
#[command(after_help = "Example: postroad setting list\n\n\
                        Per-node settings are in the node's configuration file. To see them, run: postroad config \
                        show")]
pub struct Command {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Debug, Subcommand)]
enum Verb {
    /// List all settings with their value, allowed range and description
    #[command(after_help = "Example: postroad setting list")]
    List,
    /// Show a setting
    #[command(after_help = "Example: postroad setting show policy_lease_hours")]
    Show {
        /// The setting's name
        name: String,
    },
    /// Change a setting
    #[command(after_help = "Example: postroad setting set policy_lease_hours 48")]
    Set {
        /// The setting's name
        name: String,
        /// The new value
        value: String,
    },
}

/// Returns the stored name for use in a URL path, because nodes of earlier releases know only that name.
fn name_in_path(name: &str) -> Result<&str, Failure> {
    segment(stored_name(name))
}

fn describe(setting: &types::Setting, style: Style) -> String {
    let types::Setting { name, value, default, min, max, description, .. } = setting;
    format!("{} is {value} (default {default}, range {min} to {max})\n{description}", style.heading(shown_name(name)))
}

impl Command {
    /// Runs the subcommand.
    ///
    /// # Errors
    /// Fails if the node is unreachable or the value is out of range.
    pub fn run(&self, context: &Context) -> Result<Output, Failure> {
        match &self.verb {
            Verb::List => {
                let (types::SettingList { settings }, mut output) = context.call(endpoint::SETTING_LIST.request())?;
                let described: Vec<String> = settings.iter().map(|setting| describe(setting, context.style)).collect();
                output.human = described.join("\n\n");
                Ok(output)
            }
            Verb::Show { name } => {
                let (setting, mut output) = context.call(endpoint::SETTING_SHOW.request(name_in_path(name)?))?;
                output.human = describe(&setting, context.style);
                Ok(output)
            }
            Verb::Set { name, value } => {
                let body = types::SettingSet { value: value.clone() };
                let request = endpoint::SETTING_SET.with(name_in_path(name)?, &body);
                let mut output = context.client()?.send_if_unchanged(request)?;
                let types::SettingChange { name, value, before } = read(&output)?;
                let name = shown_name(&name);
                output.human = if before == value {
                    format!("{name} is already {value}")
                } else {
                    format!("{name} is now {value} (was {before})\nTo undo: postroad setting set {name} {before}")
                };
                Ok(output)
            }
        }
    }
}

//! `postroad completions SHELL`: prints a shell completion script.

use clap::{Args, CommandFactory};
use postroad_host::output::{errors::Failure, result::Output};
use serde_json::json;

use super::{Cli, Context};

/// Print a shell completion script
#[derive(Debug, Args)]
#[command(after_help = "Example: postroad completions bash > /usr/share/bash-completion/completions/postroad")]
pub struct Command {
    /// The shell to generate the script for
    #[arg(value_name = "SHELL")]
    shell: clap_complete::Shell,
}

impl Command {
    /// Generates the completion script. The JSON output contains the script and the shell's name.
    pub fn run(&self, _: &Context) -> Result<Output, Failure> {
        let mut script = Vec::new();
        clap_complete::generate(self.shell, &mut Cli::command(), "postroad", &mut script);
        let script = String::from_utf8_lossy(&script).into_owned();
        Ok(Output::new(json!({ "shell": self.shell.to_string(), "script": script }), script))
    }
}

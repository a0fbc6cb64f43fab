//! `postroad completions SHELL`.

use clap::{Args, CommandFactory};
use postroad_host::output::{errors::Failure, result::Output};
use serde_json::json;

use super::{Cli, Context};

/// Print completions for a shell
#[derive(Debug, Args)]
#[command(after_help = "Example: postroad completions bash > /usr/share/bash-completion/completions/postroad")]
pub struct Command {
    /// The shell that will read them
    #[arg(value_name = "SHELL")]
    shell: clap_complete::Shell,
}

impl Command {
    /// Generates the shell's completion script. The output has it as text, and in its JSON beside the shell's name.
    pub fn run(&self, _: &Context) -> Result<Output, Failure> {
        let mut script = Vec::new();
        clap_complete::generate(self.shell, &mut Cli::command(), "postroad", &mut script);
        let script = String::from_utf8_lossy(&script).into_owned();
        Ok(Output::new(json!({ "shell": self.shell.to_string(), "script": script }), script))
    }
}

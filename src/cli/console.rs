//! `postroad console`: opens the console in the terminal or in a browser.

mod browser;
mod web;

use std::io::{IsTerminal, stdin, stdout};

use clap::Args;
use postroad_admin::console::{
    actions::{ActionFiles, Revoked, Role},
    terminal,
};
use postroad_api::endpoint;
use postroad_cluster::id::Name;
use postroad_host::output::{errors::Failure, format::plural, result::Output};
use serde_json::json;

use super::Context;

/// Open an interactive view of the cluster's nodes, links, balancers and relays
#[derive(Debug, Args)]
#[command(after_help = "Example: postroad console\n\n\
                        Press ? for keyboard shortcuts. Every node can show the whole cluster. The node also serves \
                        the same pages to browsers at console.listen, by default http://127.0.0.1:9440. Without a \
                        token or the URL from --web, it shows only names and states. From another machine, use --web \
                        with a context, or set console.certificate and use a token with the read role.")]
pub struct Command {
    /// The node to show first [default: the node on this host]
    #[arg(long, value_name = "NAME")]
    on: Option<String>,
    /// Open the console in your browser, with your permissions. With a context, it uses SSH and runs until Ctrl-C
    #[arg(long, conflicts_with_all = ["on", "make_token"])]
    web: bool,
    /// Create a token with this name for the browser console, and print it once
    #[arg(long, value_name = "NAME", conflicts_with = "on")]
    make_token: Option<Name>,
    /// Revoke the token with this name on this host, and the --web URLs of the user with this name. Their open pages
    /// and logs stop within seconds
    #[arg(long, value_name = "NAME", conflicts_with_all = ["on", "web", "make_token"])]
    revoke_token: Option<Name>,
    /// The token's permissions: read allows viewing the pages, act adds the forms on the Audit page, and
    /// operate adds logs and all buttons
    #[arg(long, value_enum, value_name = "ROLE", default_value_t = Role::Act, requires = "make_token")]
    role: Role,
}

impl Command {
    /// Runs the console until the user quits.
    ///
    /// # Errors
    /// Fails if there is no terminal.
    pub fn run(&self, context: &Context) -> Result<Output, Failure> {
        if let Some(name) = &self.make_token {
            return make_token(context, name, self.role);
        }
        if let Some(name) = &self.revoke_token {
            return revoke_token(context, name);
        }
        if self.web {
            return web::open(context);
        }
        if !stdout().is_terminal() || !stdin().is_terminal() {
            return Err(Failure::usage("the console needs a terminal")
                .hint("For scripts: postroad top --json, postroad diagnose --json"));
        }
        if context.is_remote()? {
            // Connect first, because SSH cannot prompt for a passphrase after the console takes over the terminal.
            context.send(endpoint::STATUS_SHOW.request())?;
        }
        terminal::run(context.client()?, self.on.clone()).map(|()| Output::default())
    }
}

fn make_token(context: &Context, name: &Name, role: Role) -> Result<Output, Failure> {
    let config = context.load_config()?.config;
    let _owner = postroad_host::system::owner::act_as(&config.node.data)?;
    let acting = ActionFiles::within(&config.node.data);
    let token = acting.make_token(name, role)?;
    let off =
        "the Audit page is read-only on this node. To enable its actions, start the node with console.act = \"on\"";
    let human =
        format!("{token}\nThis token will not be shown again. To revoke it: postroad console --revoke-token {name}");
    let warnings = (role == Role::Act && !config.console.act).then(|| off.to_owned());
    Ok(Output::new(json!({ "name": name, "role": role.as_str(), "token": token, "file": acting.tokens }), human)
        .warn(warnings))
}

fn revoke_token(context: &Context, name: &Name) -> Result<Output, Failure> {
    let data = context.load_config()?.config.node.data;
    let _owner = postroad_host::system::owner::act_as(&data)?;
    let Revoked { tokens, keys } = ActionFiles::within(&data).revoke(name)?;
    let mut lines = Vec::new();
    if tokens > 0 {
        lines.push(format!(
            "Revoked the token {name} on this host. If you copied it to other hosts, revoke it there too."
        ));
    }
    if keys > 0 {
        lines.push(format!("Revoked {} that console --web created for {name}.", plural(keys as u64, "URL")));
    }
    Ok(Output::new(json!({ "name": name, "tokens": tokens, "keys": keys }), lines.join("\n")))
}

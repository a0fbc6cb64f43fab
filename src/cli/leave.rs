//! `postroad leave`: permanently removes this node from its cluster.

use clap::Args;
use postroad_api::endpoint;
use postroad_cluster::refusal::code;
use postroad_host::output::{errors::Failure, result::Output};
use serde_json::json;
use tokio::runtime::Handle;

use super::{
    Context,
    removal::{REJOIN_ADVICE, Removal},
};
use crate::boot;

/// Remove this node from its cluster
#[derive(Debug, Args)]
#[command(after_help = "Example: postroad leave --yes\n\n\
                        The node must be running. First remove its links (see postroad link list), and move its \
                        workloads with postroad node drain NAME. To come back, the host must join again with an \
                        empty data directory. For the last node of a cluster, use postroad uninstall.")]
pub struct Command {
    /// Do not ask for confirmation
    #[arg(long)]
    yes: bool,
    /// Only mark the data directory as unused, for a stopped node that was already removed
    #[arg(long)]
    forget: bool,
}

impl Command {
    /// Leaves the cluster.
    ///
    /// # Errors
    /// Fails if the cluster rejects the request or no control node is reachable.
    pub fn run(&self, context: &Context) -> Result<Output, Failure> {
        if self.forget {
            return forget(context);
        }
        let what = "this node will leave its cluster permanently and stop, and its certificate will be revoked";
        Removal::of_this_node().confirm(context, self.yes, what).map_err(advise_last_node)?;
        let left = context.send(endpoint::LEAVE.request());
        let mut output = left.map_err(|failure| advise_last_node(failure).if_rejected("this node did not leave"))?;
        let node = &output.data["node"];
        let cluster = &output.data["cluster"];
        output.human = format!(
            "{} left {} and is stopping. {REJOIN_ADVICE}",
            node.as_str().unwrap_or_default(),
            cluster.as_str().unwrap_or_default()
        );
        Ok(output)
    }
}

fn advise_last_node(failure: Failure) -> Failure {
    if failure.code != code::LAST_CONTROL.as_str() && failure.code != code::CONTROL_LAST_VOTER.as_str() {
        return failure;
    }
    let advice = "To uninstall the entire cluster: postroad uninstall CLUSTER";
    let hint = failure.hint.as_ref().map_or_else(|| advice.to_owned(), |hint| format!("{hint}. {advice}"));
    failure.hint(hint)
}

fn forget(context: &Context) -> Result<Output, Failure> {
    let config = context.load_config()?.config;
    let _owner = postroad_host::system::owner::act_as(&config.node.data)?;
    let warning = context.block_on(async {
        let opened = boot::open(&config, &Handle::current())?;
        boot::mark_left(&opened.databases)?;
        Ok(boot::volumes::release(&config).await)
    })?;
    let data = config.node.data.display();
    let has_projects = config.node.data.join("mounts").exists() || config.node.data.join("exported").exists();
    let rest = if has_projects {
        ", but still contains your projects' files in mounts/ or exported/"
    } else {
        " and can be deleted"
    };
    let human = format!("{data} no longer belongs to a node{rest}");
    Ok(Output::new(json!({ "data": config.node.data }), human).warn(warning))
}

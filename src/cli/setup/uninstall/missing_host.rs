//! The advice for a node whose host `uninstall` cannot use. Only a node that the leader reports as unreachable may be
//! removed, because a failed login may only mean that the context is outdated.

use postroad_cluster::id::Name;

/// `is_alive` is `None` if the cluster could not be asked about the node.
pub(super) fn hint(context: &Name, node: &str, is_alive: Option<bool>) -> String {
    let add = format!("postroad context add {context} TARGET");
    let advice = match is_alive {
        Some(true) => format!(
            "{node} is alive, so the context has no working SSH target for its current host. Fix your SSH access, or \
             add that host: {add}"
        ),
        Some(false) => format!(
            "The cluster cannot reach {node} either. Start its host, and run this there: systemctl start postroad\n\
             If the host is lost, power it off permanently, and give up any data that only it has: postroad node \
             remove {node} --force"
        ),
        None => format!(
            "Bring {node} back if you can. If it has moved to another host, add that host: {add}\n\
             If it is lost and other nodes are already uninstalled, power it off permanently, and run: postroad \
             context remove {context} {node}"
        ),
    };
    format!("Every host must be reachable, or a project could end up running twice.\n{advice}")
}

//! Where a node decrypts secrets: at the start of a replica, from its own snapshot and its own keys.

use postroad_cluster::workload::{
    record::ProgramSpec,
    secret::{SecretTarget, SecretUse},
};

use crate::{
    context::NodeContext,
    ports::replica::{ReplicaSecret, SecretPlace},
};

/// The values that a replica of this program gets. It needs neither the disk nor a control node.
///
/// # Errors
/// A sentence that names the first secret that this node cannot open.
pub(super) fn open(node: &NodeContext, program: &ProgramSpec) -> Result<Vec<ReplicaSecret>, String> {
    let snapshot = node.snapshot();
    let open = |SecretUse { name, target, version }: &SecretUse| -> Result<ReplicaSecret, String> {
        let sealed = snapshot.as_ref().zip(*version).and_then(|(held, at)| held.content.workloads.secrets.get(&at));
        let sealed = sealed.ok_or_else(|| format!("this node has not received the secret {name}"))?;
        let key = node.keyring.get(sealed.key);
        let key = key.ok_or_else(|| format!("no control node has given this node the key of the secret {name}"))?;
        let value = key.open(&node.cluster, sealed).ok_or_else(|| format!("the secret {name} is damaged"))?;
        let (place, value) = match target {
            SecretTarget::File(file) => (SecretPlace::File(file.clone()), value.expose()),
            SecretTarget::Variable(variable) => (SecretPlace::Variable(variable.clone()), value.trimmed()),
        };
        Ok(ReplicaSecret { place, value: value.to_vec() })
    };
    program.secrets.iter().map(open).collect()
}

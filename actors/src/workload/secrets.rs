//! Where a node decrypts secrets: at the start of a replica, from its own snapshot and its own keys.

use postroad_cluster::{
    id::Version,
    workload::{
        record::ProgramSpec,
        secret::{SecretTarget, SecretUse},
    },
};
use postroad_trust::secret::SecretValue;

use crate::{
    context::NodeContext,
    ports::{
        engine::Definition,
        replica::{ReplicaSecret, SecretPlace},
    },
};

/// Decrypts what a log entry has stored. `what` names it in an error.
fn decrypt(node: &NodeContext, version: Option<Version>, what: &str) -> Result<SecretValue, String> {
    let snapshot = node.snapshot();
    let sealed = snapshot.as_ref().zip(version).and_then(|(held, at)| held.content.workloads.secrets.get(&at));
    let sealed = sealed.ok_or_else(|| format!("this node has not received {what}"))?;
    let key = node.keyring.get(sealed.key);
    let key = key.ok_or_else(|| format!("no control node has given this node the key of {what}"))?;
    key.open(&node.cluster, sealed).ok_or_else(|| format!("{what} is damaged"))
}

/// The definition of a clone or of a Compose project, if the program has one.
///
/// # Errors
/// A sentence that says why this node cannot open it.
pub(super) fn definition(node: &NodeContext, program: &ProgramSpec) -> Result<Option<Definition>, String> {
    let open = |version| decrypt(node, Some(version), "the definition of the containers");
    Ok(program.definition().map(open).transpose()?.map(|value| Definition(value.expose().to_vec())))
}

/// Checks that this node could open the secrets of a program.
///
/// # Errors
/// A sentence that names the first secret that this node cannot open.
pub(super) fn check(node: &NodeContext, program: &ProgramSpec) -> Result<(), String> {
    for SecretUse { name, version, .. } in &program.secrets {
        decrypt(node, *version, &format!("the secret {name}"))?;
    }
    Ok(())
}

/// The values that a replica of this program gets. It needs neither the disk nor a control node.
///
/// # Errors
/// A sentence that names the first secret that this node cannot open.
pub(super) fn open(node: &NodeContext, program: &ProgramSpec) -> Result<Vec<ReplicaSecret>, String> {
    let open = |SecretUse { name, target, version }: &SecretUse| -> Result<ReplicaSecret, String> {
        let value = decrypt(node, *version, &format!("the secret {name}"))?;
        let (place, value) = match target.without_service() {
            SecretTarget::File(file) => (SecretPlace::File(file), value.expose()),
            SecretTarget::Variable(variable) => (SecretPlace::Variable(variable), value.trimmed()),
        };
        Ok(ReplicaSecret { place, value: value.to_vec(), service: target.service().map(str::to_owned) })
    };
    program.secrets.iter().map(open).collect()
}

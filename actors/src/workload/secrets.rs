//! Decrypts secrets when a replica starts, using only the node's own snapshot and keys.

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

/// Why a value cannot be decrypted. Each variant holds a description of the value.
#[derive(Debug, thiserror::Error)]
pub(super) enum DecryptError {
    #[error("this node has not received {0}")]
    NotReceived(String),
    #[error("this node has not received the key for {0} from a control node")]
    KeyNotReceived(String),
    #[error("{0} is damaged")]
    Damaged(String),
}

/// Decrypts the value that a log entry stored. `what` names it in error messages.
fn decrypt(node: &NodeContext, version: Option<Version>, what: &str) -> Result<SecretValue, DecryptError> {
    let snapshot = node.snapshot();
    let sealed = snapshot.as_ref().zip(version).and_then(|(held, at)| held.content.workloads.secrets.get(&at));
    let sealed = sealed.ok_or_else(|| DecryptError::NotReceived(what.to_owned()))?;
    let key = node.keyring.get(sealed.key);
    let key = key.ok_or_else(|| DecryptError::KeyNotReceived(what.to_owned()))?;
    key.open(&node.cluster, sealed).ok_or_else(|| DecryptError::Damaged(what.to_owned()))
}

/// Decrypts the definition of a clone or Compose project, if the program has one.
///
/// # Errors
/// Describes why this node cannot decrypt it.
pub(super) fn definition(node: &NodeContext, program: &ProgramSpec) -> Result<Option<Definition>, DecryptError> {
    let open = |version| decrypt(node, Some(version), "the container definition");
    Ok(program.definition().map(open).transpose()?.map(|value| Definition(value.expose().to_vec())))
}

/// Checks that this node can decrypt the secrets of a program.
///
/// # Errors
/// Names the first secret that this node cannot decrypt.
pub(super) fn check(node: &NodeContext, program: &ProgramSpec) -> Result<(), DecryptError> {
    for SecretUse { name, version, .. } in &program.secrets {
        decrypt(node, *version, &format!("the secret {name}"))?;
    }
    Ok(())
}

/// Decrypts the secrets for a replica of this program. This needs neither the disk nor a control node.
///
/// # Errors
/// Names the first secret that this node cannot decrypt.
pub(super) fn open(node: &NodeContext, program: &ProgramSpec) -> Result<Vec<ReplicaSecret>, DecryptError> {
    let open = |SecretUse { name, target, version }: &SecretUse| -> Result<ReplicaSecret, DecryptError> {
        let value = decrypt(node, *version, &format!("the secret {name}"))?;
        let (place, value) = match target.without_service() {
            SecretTarget::File(file) => (SecretPlace::File(file), value.expose()),
            SecretTarget::Variable(variable) => (SecretPlace::Variable(variable), value.trimmed()),
        };
        Ok(ReplicaSecret { place, value: value.to_vec(), service: target.service().map(str::to_owned) })
    };
    program.secrets.iter().map(open).collect()
}

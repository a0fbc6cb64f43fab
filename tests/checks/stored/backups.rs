//! Tests that the files from `postroad backup` of earlier releases still give access to every secret.

use std::{fs, path::Path};

use age::{scrypt, secrecy::SecretString};
use postroad_actors::recovery::backup::Backup;
use postroad_api::types::recovery::BackupDocument;
use postroad_cluster::{id::Name, limits::BACKUP_WORK_FACTOR_MAX, sealed::Sealed};
use postroad_core::codec;
use postroad_trust::{SecretKey, SecretValue};

use super::files_named;

/// `make.py` uses this as the backup's passphrase, and as the value of the secret `token`.
const PASSPHRASE: &str = "throwaway test passphrase";

pub(super) fn decrypt(file: &Path) -> Backup {
    let mut identity = scrypt::Identity::new(SecretString::from(PASSPHRASE));
    identity.set_max_work_factor(BACKUP_WORK_FACTOR_MAX);
    let plain = age::decrypt(&identity, &fs::read(file).unwrap()).unwrap();
    let document: BackupDocument = serde_json::from_slice(&plain).unwrap();
    codec::decode(SecretValue::from_base64(&document.content).unwrap().expose()).unwrap()
}

#[test]
fn backup_files_of_earlier_releases_contain_the_key_of_every_secret() {
    for file in files_named("cluster.backup") {
        let Backup { state, keys } = decrypt(&file);
        let cluster = state.cluster.as_ref().unwrap();
        let open = |sealed: &Sealed| SecretKey::received(sealed.key, keys[&sealed.key]).open(cluster, sealed);
        assert!(state.sealed().all(|sealed| open(sealed).is_some()), "{}", file.display());
        let token = state.workloads.secrets.0[&"token".parse::<Name>().unwrap()].values().next().unwrap();
        assert_eq!(open(&token.sealed).unwrap().trimmed(), PASSPHRASE.as_bytes(), "{}", file.display());
    }
}

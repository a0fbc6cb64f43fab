//! Tests that a standby proactively reports why it would be unable to start the workload.

use postroad_cluster::{
    id::{Name, Role, SecretKeyId},
    workload::{
        WorkloadAction,
        secret::{Ciphertext, Sealed, SecretAction, SecretTarget, SecretUse},
    },
};
use postroad_simulations::owners;

use super::{A, B, Shop};
use crate::{support::run, workload::change};

#[test]
fn a_standby_reports_a_secret_whose_key_no_control_node_has() {
    run(|| async {
        let mut shop = Shop::empty(5_060, Role::Relay).await;
        let password: Name = "password".parse().unwrap();
        let sealed = Sealed { key: SecretKeyId(1), ciphertext: Ciphertext(vec![0; 40]) };
        let action = SecretAction::Set { name: password.clone(), sealed, is_text: true };
        change(&shop.world, WorkloadAction::Secret(action)).await;

        let mut spec = owners::spec(&shop.world, &[A, B], false);
        spec.program.secrets = vec![SecretUse::newest(password, SecretTarget::Variable("PASSWORD".to_owned()))];
        owners::add(&shop.world, spec).await.unwrap();
        let names_key =
            |shop: &Shop| shop.report(B).start_obstacle.is_some_and(|why| why.contains("key for the secret password"));
        shop.until("the standby reports the missing key", 60, names_key).await;
        assert_eq!(shop.report(A).start_obstacle, None);
    });
}

//! Tests keepers of the second release under a node of this release.

use std::{collections::BTreeMap, time::Duration};

use postroad::workload::{
    message::{ContainmentKind, ProcessSetup, ReplicaEnd, ReplicaLabel, ReplicaSpec},
    replicas::Replicas,
};
use postroad_cluster::workload::{
    lease::{
        Epoch,
        keeper::{Deadline, Order},
    },
    record::Limits,
    settings::ProcessSignal,
};
use postroad_core::time::MonotonicTime;
use postroad_test_support::releases::Release;

#[tokio::test]
async fn an_earlier_keeper_is_adopted_and_never_ignores_a_setting() {
    let data = tempfile::tempdir().unwrap();
    let replicas = Replicas::open(data.path(), Release::Second.program()).unwrap();
    let mut spec = ReplicaSpec {
        label: ReplicaLabel { policy: "api".parse().unwrap(), epoch: Epoch(1) },
        program: "/bin/sleep".into(),
        arguments: vec!["60".to_owned()],
        environment: BTreeMap::new(),
        deadline: Deadline {
            until: MonotonicTime::NEVER,
            grace: Duration::from_secs(10),
            kill: Duration::from_secs(1),
        },
        limits: Limits::default(),
        containments: ContainmentKind::ALL.to_vec(),
        setup: ProcessSetup::default(),
    };
    let _earlier_node = replicas.start(&spec).await.unwrap();
    let replica = replicas.find().await.unwrap().remove(0);
    let refusal = replica.reload(ProcessSignal::Hup).await.unwrap_err();
    assert!(refusal.contains("an earlier release"), "{refusal}");
    replica.order(Order::Stop).unwrap();
    assert_eq!(replica.ended().await, ReplicaEnd::Stopped);

    spec.label.epoch = Epoch(2);
    spec.setup.settings.user = Some("nobody".to_owned());
    assert_eq!(replicas.start(&spec).await.unwrap_err().code(), "COPY_NO_KEEPER");
}

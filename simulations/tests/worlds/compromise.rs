//! One test for each row of the table in docs/security.md. Each checks what the holder of a stolen key can do, what the
//! cluster rejects, and which command ends the access. The keys belong to the simulation's own nodes.

use std::{collections::BTreeSet, time::Duration};

use postroad_actors::control::secrets;
use postroad_cluster::{
    command::{Action, Command, LinkChange},
    control::wire::control::{ControlRequest, ControlResponse},
    id::{LinkId, Name, Role, SecretKeyId},
    limits::CALL_TIMEOUT,
    workload::{
        WorkloadAction,
        policy::Policy,
        secret::{SecretTarget, SecretUse},
    },
};
use postroad_simulations::{
    clock::SimEntropy,
    network::PathCondition,
    world::{HostPlan, World, host},
};
use postroad_trust::{Authority, ControlKeys, SecretKey, SecretValue, SigningKey};
use tokio::time::sleep;

use crate::{
    restore::{all_follow, state},
    support::{AMS, End, FAR_PORT, Fleet, NEAR_PORT, ended, listen, run, seconds, until, within},
    workload::{self, api, change, spec},
};

const SQL: LinkId = LinkId(1);

/// The deadline for a removal to take effect.
const REVOKED_WITHIN: Duration = seconds(90);

fn name(text: &str) -> Name {
    text.parse().unwrap()
}

async fn set_secret(world: &World, text: &str) {
    let value = SecretValue::new(text.into());
    secrets::set(world.control().unwrap().control(), &name(text), &value).await.unwrap();
}

async fn ask(world: &World, index: usize, request: ControlRequest) -> ControlResponse {
    let control = world.hosts[index].node.as_ref().unwrap().control();
    until("the node is connected to a control node", seconds(20), || !control.connections().is_empty()).await;
    let connection = control.connections().into_values().next().unwrap();
    connection.call_at(control.level(), &request, CALL_TIMEOUT).await.unwrap()
}

/// Asserts that a node that is not a control node cannot remove the link or the control node.
async fn cannot_change_the_cluster(world: &World, index: usize) {
    let node = world.hosts[index].node.as_ref().unwrap().context();
    for action in [Action::LinkRemove { link: SQL }, Action::NodeRemoveForced { node: world.hosts[AMS].id.unwrap() }] {
        let command = Box::new(Command { at: node.wall(), proposer: node.me, expected: None, action });
        let response = ask(world, index, ControlRequest::Propose { command }).await;
        assert!(matches!(response, ControlResponse::Refused(_)), "{response:?}");
    }
}

async fn remove_by_force(world: &World, index: usize) {
    world.propose(Action::NodeRemoveForced { node: world.hosts[index].id.unwrap() }).await.unwrap();
    state(world);
}

/// The target and the relay that carries the flow are both cut off from the control node, so they can only learn of the
/// removal from other nodes.
#[test]
fn compromised_plain_node_can_use_its_own_links_until_removed() {
    run(|| async {
        let mut fleet = Fleet::new(721, PathCondition::default(), 1).await;
        let fra = fleet.relays[1];
        let stolen = fleet.web;
        let db = fleet.db;
        let other = fleet.world.add(HostPlan { name: "other", role: Role::Node });
        fleet.world.join(other).await.unwrap();
        let add = [(fleet.id(other), format!("{}:{NEAR_PORT}", host(other).ip()))].into();
        let change = LinkChange { add, ..LinkChange::default() };
        fleet.world.propose(Action::LinkSet { link: SQL, change }).await.unwrap();
        cannot_change_the_cluster(&fleet.world, stolen).await;
        let mut theirs = fleet.open().await;
        fleet.web = other;
        sleep(seconds(3)).await;
        let mut ours = fleet.open().await;
        for cut_off in [fra, stolen, db] {
            fleet.cut_both(cut_off, AMS, true);
        }
        theirs.busy(seconds(5)).await;

        let listed = state(&fleet.world).forced_removal(fleet.id(stolen));
        assert_eq!(
            (listed.changes, listed.links),
            (vec!["link sql has one consumer less".to_owned()], [name("sql")].into())
        );
        let gone = state(&fleet.world).forced_removal(fleet.id(db)).changes.concat();
        assert!(
            gone.starts_with("link sql from web=") && gone.contains(" to db="),
            "the removed link should be listed in full: {gone}"
        );
        remove_by_force(&fleet.world, stolen).await;
        assert_eq!(
            within("the removed node's flow ends", REVOKED_WITHIN, ended(&mut *theirs.far.read)).await,
            End::Reset
        );
        until("the relay rejects the node", REVOKED_WITHIN, || !fleet.session_is_up(stolen, fra)).await;
        assert!(!fleet.node(db).context().snapshot().unwrap().content.revoked_nodes.contains(&fleet.id(stolen)));
        ours.busy(seconds(1)).await;
    });
}

#[test]
fn compromised_plain_node_reads_only_the_secrets_listed_on_removal() {
    run(|| async {
        let stolen = workload::WEB;
        let db = workload::DB;
        let world = workload::world_with(722, &[stolen, db]).await;
        for (workload, on, replicas) in [("api", &[stolen, db][..], 2), ("only", &[stolen], 1), ("apart", &[db], 1)] {
            set_secret(&world, workload).await;
            let mut spec = spec(&world, on, "one");
            spec.policy = Policy { replicas, ..Policy::STRICT };
            spec.program.secrets = vec![SecretUse::newest(name(workload), SecretTarget::Variable("KEY".to_owned()))];
            change(&world, WorkloadAction::Put { name: name(workload), spec: Box::new(spec), changed: None }).await;
        }
        until("both replicas run", seconds(30), || world.replicas.places(&api()).len() == 2).await;
        let before = state(&world);
        let key = |secret: &Name| before.workloads.secrets.newest(secret).unwrap().1.sealed.key;
        let ids: BTreeSet<SecretKeyId> = before.workloads.secrets.0.keys().map(key).collect();
        let ControlResponse::SecretKeys(given) = ask(&world, stolen, ControlRequest::SecretKeys { ids }).await else {
            panic!("expected a key response");
        };
        let listed = before.forced_removal(world.hosts[stolen].id.unwrap());
        assert_eq!(listed.secrets, [api(), name("only")].into());
        assert_eq!(given.into_keys().collect::<BTreeSet<_>>(), listed.secrets.iter().map(key).collect());

        remove_by_force(&world, stolen).await;
        let after = state(&world);
        assert_eq!(after.workloads.workloads[&api()].spec.policy.replicas, 1);
        assert!(
            !after.workloads.workloads[&name("only")].is_wanted(),
            "the workload must not move to an unlisted node"
        );
        sleep(seconds(15)).await;
        assert!(world.replicas.places(&api()).contains(&host(db)));
        assert!(!world.replicas.places(&name("only")).contains(&host(db)));
        state(&world);
    });
}

/// `hostile_relay.rs` tests what a relay can read and alter.
#[test]
fn compromised_relay_can_forward_and_vote_until_removed() {
    run(|| async {
        let mut fleet = Fleet::new(723, PathCondition::default(), 2).await;
        let stolen = fleet.relays[1];
        let web = fleet.web;
        set_secret(&fleet.world, "password").await;
        let voted = Box::new(spec(&fleet.world, &[fleet.db, web], "one"));
        change(&fleet.world, WorkloadAction::Put { name: api(), spec: voted, changed: None }).await;
        let mut flow = fleet.open().await;
        let view = fleet.node(stolen).context().snapshot().unwrap().content.clone();
        assert!(view.policy.unwrap().routes[&SQL].consumers.contains(&fleet.id(web)), "a relay can read the policy");
        assert!(view.links.is_empty(), "a relay must have no grants");
        let ids = fleet.node(AMS).context().keyring.ids();
        let given = ask(&fleet.world, stolen, ControlRequest::SecretKeys { ids }).await;
        assert!(matches!(&given, ControlResponse::SecretKeys(keys) if keys.is_empty()), "{given:?}");
        cannot_change_the_cluster(&fleet.world, stolen).await;

        let node = fleet.id(stolen);
        assert_eq!(fleet.world.propose(Action::NodeRemove { node }).await.unwrap_err().code.as_str(), "NODE_VOTES");
        remove_by_force(&fleet.world, stolen).await;
        let is_left = || [web, fleet.db].iter().all(|index| !fleet.session_is_up(*index, stolen));
        until("all nodes have left the relay", REVOKED_WITHIN, is_left).await;
        flow.busy(seconds(2)).await;
    });
}

#[test]
fn compromised_control_node_can_change_cluster_within_node_limits_until_removed() {
    run(|| async {
        let mut fleet = Fleet::new(724, PathCondition::default(), 1).await;
        let web = fleet.web;
        let db = fleet.db;
        fleet.world.allow_targets(db, &format!("{}:{FAR_PORT}", host(db).ip())).unwrap();
        fleet.world.stop(db).await;
        fleet.start(db).await;
        fleet.settled().await;
        let stolen = fleet.world.add(HostPlan { name: "ber", role: Role::Control });
        fleet.world.join(stolen).await.unwrap();
        fleet.world.promote(stolen).await.unwrap();
        set_secret(&fleet.world, "password").await;
        let token = fleet.world.token(Role::Node, Duration::from_hours(1)).await.unwrap();

        // The stolen node adds a link to a port that the target's own configuration does not allow.
        let closed = listen(&fleet.world, db, 22);
        let mut link = state(&fleet.world).links[&SQL].spec.clone();
        link.consumers = [(fleet.id(web), format!("{}:2222", host(web).ip()))].into();
        link.target_address = "db:22".into();
        let service = fleet.node(stolen).service().unwrap();
        service.propose(Action::LinkAdd { name: name("shell"), link }, None).await.unwrap();
        sleep(seconds(3)).await;
        let mut near = fleet.connect(2_222).await;
        assert_eq!(within("the connection is rejected", seconds(10), ended(&mut *near.read)).await, End::Reset);
        assert!(tokio::time::timeout(seconds(1), closed.accept()).await.is_err(), "the target was reached");
        fleet.open().await.echo().await;
        // The stolen node has the key of every secret, but cannot approve the keys of another control node.
        assert_eq!(fleet.node(stolen).context().keyring.ids(), fleet.node(AMS).context().keyring.ids());
        let issuer = state(&fleet.world).issuers[&fleet.id(stolen)].clone();
        let trust = fleet.node(web).context().credentials.trust.current();
        assert!(trust.verify_issuer(fleet.id(fleet.relays[1]), &issuer, fleet.node(web).context().wall()).is_err());

        let node = fleet.id(stolen);
        assert_eq!(state(&fleet.world).forced_removal(node).secrets, [name("password")].into());
        fleet.node(AMS).control().group().unwrap().demote(node).await.unwrap();
        remove_by_force(&fleet.world, stolen).await;
        assert!(state(&fleet.world).tokens[&token.id()].revoked.is_some());
        let refuses =
            |index: usize| fleet.node(index).context().credentials.trust.current().revoked_nodes.contains(&node);
        until("all nodes reject the removed node", REVOKED_WITHIN, || {
            [AMS, fleet.relays[1], web, db].into_iter().all(refuses)
        })
        .await;
        assert!(fleet.node(stolen).service().unwrap().propose(Action::LinkRemove { link: SQL }, None).await.is_err());
        fleet.open().await.echo().await;
    });
}

#[test]
fn stolen_token_admits_one_host_without_links_until_revoked() {
    run(|| async {
        let mut fleet = Fleet::new(725, PathCondition::default(), 0).await;
        let [first, second] = ["one", "two"].map(|name| fleet.world.add(HostPlan { name, role: Role::Control }));
        let token = fleet.world.token(Role::Control, Duration::from_hours(1)).await.unwrap();
        let node = fleet.world.enrolment(first, token.clone()).unwrap().await.unwrap();
        fleet.world.enrolled(first, node);
        fleet.start(first).await;
        cannot_change_the_cluster(&fleet.world, first).await;
        until("the node has a snapshot", seconds(10), || fleet.node(first).context().snapshot().is_some()).await;
        assert!(fleet.node(first).context().snapshot().unwrap().content.links.is_empty());
        assert!(fleet.node(first).control().group().is_none(), "the node must not receive the log");
        assert_eq!(fleet.world.enrolment(second, token).unwrap().await.unwrap_err().code(), "TOKEN_USED");

        let token = fleet.world.token(Role::Control, Duration::from_hours(1)).await.unwrap();
        fleet.world.propose(Action::TokenRevoke { token: token.id() }).await.unwrap();
        assert_eq!(fleet.world.enrolment(second, token).unwrap().await.unwrap_err().code(), "TOKEN_REVOKED");
        let again = fleet.world.reenrolment(fleet.id(fleet.web), None).await.unwrap();
        fleet.world.propose(Action::TokenRevoke { token: again.secret.id() }).await.unwrap();
        assert_eq!(fleet.world.reenrol(second, again).await.unwrap_err().code(), "TOKEN_REVOKED");
    });
}

#[test]
fn stolen_backup_reveals_its_secrets_but_grants_no_access() {
    run(|| async {
        let mut fleet = Fleet::new(726, PathCondition::default(), 1).await;
        set_secret(&fleet.world, "password").await;
        let backup = fleet.world.backup().await.unwrap();
        let open = |world: &World| {
            let sealed = state(world).workloads.secrets.newest(&name("password")).unwrap().1.sealed.clone();
            let mut keys = backup.keys.iter().map(|(id, bytes)| SecretKey::received(*id, *bytes));
            keys.find_map(|key| key.open(&name("harbour"), &sealed))
        };
        assert_eq!(open(&fleet.world).unwrap().expose(), b"password");
        let bytes = backup.encode();
        let identity = fleet.node(AMS).context().stored_identity();
        let issuing = identity.issuing().unwrap();
        for key in [identity.key(), issuing.issuer, issuing.snapshot] {
            assert!(
                !bytes.windows(32).any(|window| window == key.seed().as_slice()),
                "the backup contains a private key"
            );
        }
        let control = fleet.node(AMS).control();
        secrets::set(control, &name("password"), &SecretValue::new(b"another".to_vec())).await.unwrap();
        assert_eq!(open(&fleet.world), None);

        // Nodes reject anything that another authority signs, and an ordinary restore rejects that authority.
        let wall = fleet.node(AMS).context().wall();
        let entropy = SimEntropy::new(1);
        let foreign = Authority::create(&name("harbour"), &entropy, wall).unwrap();
        let node = backup.state.restoring_node(wall);
        let public = SigningKey::generate(&entropy).public();
        let issuer = foreign.certify(&ControlKeys { node, issuer: public, snapshot: public }, wall, &entropy).unwrap();
        assert!(
            fleet.node(fleet.web).context().credentials.trust.current().verify_issuer(node, &issuer, wall).is_err()
        );
        fleet.crash(AMS);
        fleet.world.authority = Some(foreign);
        let thief = fleet.world.add(HostPlan { name: "ams", role: Role::Control });
        assert!(fleet.world.restore(thief, backup).await.unwrap_err().contains("AUTHORITY_FOREIGN"));
    });
}

#[test]
fn stolen_authority_can_create_control_node_that_all_nodes_follow() {
    run(|| async {
        let mut fleet = Fleet::new(727, PathCondition::default(), 1).await;
        let backup = fleet.world.backup().await.unwrap();
        let thief = fleet.world.add(HostPlan { name: "dus", role: Role::Control });
        // The real control node is still running, but the others can no longer reach it.
        for index in [thief, fleet.relays[1], fleet.web, fleet.db] {
            fleet.cut_both(index, AMS, true);
        }
        fleet.world.restore(thief, backup).await.unwrap();
        all_follow(&fleet.world, &[fleet.relays[1], fleet.web, fleet.db], thief).await;
    });
}

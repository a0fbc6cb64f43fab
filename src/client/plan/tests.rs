//! Table-driven tests of planning: a desired state and a current state produce either steps or an error.

use postroad_api::{
    Failure,
    status::workload::{ABOUT_TO_STOP, WorkloadStatus},
    types::{BalancerSet, LinkSet, Server, ServerSpec, Workload, WorkloadSpec},
};
use postroad_cluster::{
    id::{Name, Version},
    workload::view::ReplicaUsage,
};
use serde_json::{Value, json};

use super::{
    Present, Step, Wanted,
    draft::Draft,
    failover::{self, Survivor},
    goal::Goal,
    plan,
    step::with_conversion_hint,
};
use crate::options::{Given, link::LinkOptions, workload::Flags};

const VERSION: u64 = 7;
const PROGRAM: &str = "run=/srv/api on=a on=b";

fn name() -> Name {
    "api".parse().unwrap()
}

/// Parses space-separated `flag=value` pairs.
fn given(flags: &str) -> Given {
    let mut given = Given::default();
    for (flag, value) in flags.split_whitespace().map(|flag| flag.split_once('=').unwrap()) {
        given.push(flag, value.to_owned());
    }
    given
}

fn draft(flags: &str) -> Draft {
    Draft::declared(&name(), &given(flags).into()).unwrap()
}

fn workload(spec: &WorkloadSpec) -> Workload {
    serde_json::from_value(json!({ "name": "api", "spec": spec, "made": 0, "changed": VERSION })).unwrap()
}

/// A workload in available mode. Each replica is a node and an epoch, and is stopping if the node ends in `!`.
fn status(state: &str, replicas: &[(&str, u64)]) -> WorkloadStatus {
    let replica = |(node, epoch): &(&str, u64)| {
        json!({
            "node": node.trim_end_matches('!'), "epoch": epoch, "since": 0, "is_old": false, "reloaded": epoch,
            "usage": ReplicaUsage::default(), "obstacle": node.ends_with('!').then_some(ABOUT_TO_STOP),
        })
    };
    let status = json!({
        "name": "api", "state": state, "wanted": 1, "failover": "fast", "available_mode": true, "voters": [],
        "copies": replicas.iter().map(replica).collect::<Vec<Value>>(),
        "candidates": [{ "node": "a" }, { "node": "b" }, { "node": "c", "obstacle": "it is drained" }],
    });
    serde_json::from_value(status).unwrap()
}

/// The kind and expected version of each planned step, or the error.
fn planned(wanted: Wanted<'_>, present: &Present) -> String {
    let word = |step: &Step| match step {
        Step::AddWorkload(_) | Step::AddServer(_) | Step::AddLink(_) | Step::AddBalancer(_) => "add".to_owned(),
        Step::ReplaceWorkload { version, .. } | Step::ReplaceServer { version, .. } => format!("replace {version}"),
        Step::RollBack { revision, .. } => format!("roll back to {revision:?}"),
        Step::ChangeLink { .. } | Step::RetargetLink { .. } | Step::ChangeBalancer { .. } => "change".to_owned(),
        Step::RemoveServer(_) | Step::RemoveLink(_) | Step::RemoveBalancer(_) => "remove".to_owned(),
    };
    plan(wanted, present).map_or_else(|failure| failure.message, |steps| steps.iter().map(word).collect())
}

#[test]
fn a_workload_is_added_or_replaces_the_version_that_was_read() {
    let same = draft(PROGRAM);
    let other = draft("run=/srv/next on=a");
    let redefined = Draft { definition_base64: Some("e30=".to_owned()), ..same.clone() };
    let other_workload = Draft { name: "web".parse().unwrap(), ..same.clone() };
    let present = Present::from(workload(&same.spec));
    for (wanted, expected) in [
        (Wanted::Workload(&other_workload), "add"),
        (Wanted::Workload(&other), "replace 7"),
        (Wanted::Workload(&same), "replace 7"),
        (Wanted::DeclaredWorkload(&other_workload), "add"),
        (Wanted::DeclaredWorkload(&other), "replace 7"),
        (Wanted::DeclaredWorkload(&redefined), "replace 7"),
        (Wanted::DeclaredWorkload(&same), ""),
        (Wanted::Revision(&name(), Some(3)), "roll back to Some(3)"),
    ] {
        assert_eq!(planned(wanted, &present), expected);
    }
}

#[test]
fn file_keeps_secret_versions_and_ports_chosen_by_the_cluster() {
    let file = "image=web:1 on=a secret-file=key link=db";
    let mut stored = draft(file).spec;
    stored.secrets[0].version = Some(Version(5));
    stored.links.values_mut().for_each(|port| *port = Some(5432));
    let present = Present::from(workload(&stored));
    assert_eq!(planned(Wanted::DeclaredWorkload(&draft(file)), &present), "");

    let other_port = draft("image=web:1 on=a secret-file=key secret-file=new link=db:81");
    let steps = plan(Wanted::DeclaredWorkload(&other_port), &present).unwrap();
    let (spec, is_redefined) = steps[0].workload().unwrap();
    assert_eq!(spec.secrets.iter().map(|used| used.version).collect::<Vec<_>>(), [Some(Version(5)), None]);
    assert!(spec.links.values().eq([&Some(81)]) && !is_redefined);
}

#[test]
fn a_new_workload_needs_a_program() {
    for (flags, refusal) in [
        (PROGRAM, None),
        ("image=web:1 on=any", None),
        ("on=a", Some("api has no program to run")),
        ("run=/srv/api", None),
    ] {
        let failure = Draft::added(&name(), &Flags::from(given(flags))).err();
        assert_eq!(failure.map(|failure| failure.message).as_deref(), refusal, "{flags}");
    }
}

#[test]
fn server_update_keeps_unspecified_options() {
    let spec = ServerSpec { address: Some("api:443".to_owned()), ..ServerSpec::default() };
    let server = json!({ "name": "api", "spec": spec, "made": 0, "changed": VERSION });
    let present = Present::from(serde_json::from_value::<Server>(server).unwrap());
    for (flags, present, expected) in [
        ("address=api:80", &Present::default(), "add"),
        ("route=web", &present, "replace 7"),
        ("no-route=web", &present, "api is not in route web"),
    ] {
        assert_eq!(planned(Wanted::Server(&name(), &given(flags)), present), expected, "{flags}");
    }
    let steps = plan(Wanted::Server(&name(), &given("on=a")), &present).unwrap();
    let after = ServerSpec { node: Some("a".to_owned()), local: Some("127.0.0.1:443".to_owned()), ..spec };
    assert!(steps == [Step::ReplaceServer { name: name(), version: VERSION, spec: Box::new(after) }]);
}

#[test]
fn link_or_balancer_update_contains_only_changed_fields() {
    let nothing = Present::default();
    let options = LinkOptions::read(&given("spread=3 no-from=a")).unwrap();
    let change = LinkSet { spread: Some(3), no_from: vec!["a".to_owned()], ..LinkSet::default() };
    let steps = plan(Wanted::Link("db", &options), &nothing).unwrap();
    assert!(steps == [Step::ChangeLink { name: "db".to_owned(), change }]);

    let change = BalancerSet { off: vec!["a".to_owned()], ..BalancerSet::default() };
    let steps = plan(Wanted::Balancer(&name(), &given("off=a")), &nothing).unwrap();
    assert!(steps == [Step::ChangeBalancer { name: name(), change }]);

    for (wanted, expected) in [
        (Wanted::NewLink(&name(), &LinkOptions::read(&given("from=a=a:1 to=b=b:1")).unwrap()), "add"),
        (Wanted::NewLink(&name(), &options), "link api has no target"),
        (Wanted::NoLink("link-3"), "remove"),
        (Wanted::NoLink("a/b"), "\"a/b\" is not a valid name: names consist of a-z, 0-9, - and _"),
        (Wanted::NewBalancer(&name(), &given("to=a=a:1 on=b")), "add"),
        (Wanted::NewBalancer(&name(), &given("to=a=a:1 to=a=a:2 on=b")), "--to lists a twice"),
        (Wanted::Balancer(&name(), &given("")), "no changes were specified for api"),
    ] {
        assert_eq!(planned(wanted, &nothing), expected);
    }
    let twice = LinkOptions::read(&given("from=a=a:1 from=a=a:2")).unwrap_err();
    assert_eq!(
        twice.message,
        "--from lists a twice, but a node can have only one address per link, unless all of its addresses are URLs"
    );
}

#[test]
fn utf_16_hint_appears_only_for_an_invalid_secret_value() {
    let valid = draft("run=/srv/api on=a secret-file=key").spec;
    let mut twice = valid.clone();
    twice.secrets.extend(valid.secrets.clone());
    for (code, spec, is_mentioned) in
        [("SECRET_INVALID", &valid, true), ("SECRET_INVALID", &twice, false), ("SECRET_UNKNOWN", &valid, false)]
    {
        let hint = with_conversion_hint(Failure::refused(code, "refused").hint("Use text"), "api", spec).hint.unwrap();
        assert_eq!(hint.starts_with("Use text; if the value is UTF-16 text"), is_mentioned, "{hint}");
    }
}

#[test]
fn a_change_without_a_rollout_is_awaited_only_if_it_affects_replicas() {
    let before = draft(PROGRAM).spec;
    let nodes = ["a", "b"].map(str::to_owned);
    for (flags, expected) in [
        (PROGRAM, None),
        ("run=/srv/api on=a on=b failback=60", None),
        ("run=/srv/api on=b", Some(Goal::Placed(&nodes[1..]))),
        ("run=/srv/api on=a on=b mode=available", Some(Goal::Placed(&nodes))),
        ("run=/srv/api on=a on=b replicas=2", Some(Goal::Placed(&nodes))),
        ("run=/srv/next on=b", Some(Goal::Replaced)),
    ] {
        let sent = draft(flags).spec;
        assert_eq!(Goal::without_rollout(&before, &sent, &workload(&sent)), expected, "{flags}");
    }
}

#[test]
fn wait_ends_when_status_reaches_the_goal() {
    let before = status("running", &[("a", 1)]);
    let nodes = ["b", "c"].map(str::to_owned);
    for (goal, state, replicas, expected) in [
        (Goal::Running, "running", &[("a", 1)][..], true),
        (Goal::Running, "degraded", &[("a", 1)], false),
        (Goal::Moved, "running", &[("a!", 1), ("b", 2)], false),
        (Goal::Moved, "running", &[("b", 2)], true),
        (Goal::Placed(&nodes), "running", &[("a", 1)], false),
        (Goal::Placed(&nodes), "running", &[("b", 1), ("c", 2)], false),
        (Goal::Placed(&nodes), "running", &[("c", 2)], true),
        (Goal::Placed(&[]), "running", &[("a", 1)], true),
        (Goal::Replaced, "running", &[("a", 1)], false),
        (Goal::Replaced, "running", &[("a", 2)], true),
        (Goal::On("b"), "running", &[("a", 1)], false),
        (Goal::ServedOnlyBy("b"), "running", &[("a", 1), ("b", 2)], false),
        (Goal::ServedOnlyBy("b"), "running", &[("b", 2)], true),
        (Goal::Off("a"), "down", &[], false),
        (Goal::Off("a"), "stopped", &[], true),
        (Goal::Reloaded(2), "running", &[("a!", 1), ("b", 2)], true),
        (Goal::Reloaded(3), "running", &[("b", 2)], false),
        (Goal::Reloaded(0), "down", &[], false),
        (Goal::Stopped, "stopping", &[], false),
        (Goal::StoppedWhereReached, "stopping", &[("a!", 1)], false),
        (Goal::StoppedWhereReached, "stopping", &[], true),
    ] {
        assert_eq!(goal.is_reached(Some(&before), &status(state, replicas)), expected, "{goal:?} {state} {replicas:?}");
    }
}

#[test]
fn disabling_failover_keeps_workload_on_preferred_serving_node() {
    for (replicas, on, expected) in [
        (&[("b", 1), ("a", 2)][..], None, Ok(Survivor::Replica("a"))),
        (&[("a!", 1), ("b", 2)], None, Ok(Survivor::Replica("b"))),
        (&[("a", 1)], Some("b"), Ok(Survivor::Replica("b"))),
        (&[("a", 1)], Some("c"), Err("c cannot run api: it is drained")),
        (&[("a", 1)], Some("d"), Err("d cannot run api: that node is not on the workload's list")),
        (&[], None, Err("api is not running, so there is no node to keep it on")),
    ] {
        let workload = Workload { status: Some(status("running", replicas)), ..workload(&draft(PROGRAM).spec) };
        let found = failover::survivor(&workload, on).map_err(|failure| failure.message);
        assert_eq!(found, expected.map_err(str::to_owned), "{replicas:?} {on:?}");
    }
}

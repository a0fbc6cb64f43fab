//! The handlers for disaster recovery: backups, the restore report, re-enrolment, and the recent log.

use std::collections::BTreeSet;

use postroad_actors::{
    control::{status::LeaderFacts, still_runs},
    recovery::{backup::Backup, reenrol},
    setup::Invitation,
};
use postroad_api::{
    endpoint,
    types::{
        TokenCreate,
        recovery::{ConnectControl, ReEnroll, RestoreReport},
    },
};
use postroad_cluster::{
    address::host_and_port,
    command::{Action, VerifierBytes, evidence::Finding},
    id::{Name, NodeId, Role},
    limits::TOKEN_LIFETIME_MAX,
    refusal::{Refusal, code},
    state::{ClusterState, restore::Restore},
};
use postroad_core::level::Level;
use postroad_host::{output::errors::Failure, system::logging};
use postroad_trust::JoinSecret;
use serde_json::json;

use super::{
    ApiResult, ApiState, node_of,
    request::{ApiRequest, OpenTo, Route, data, serve},
    tokens,
};

pub(super) const ROUTES: &[Route] = &[
    serve(endpoint::BACKUP.pattern, &ApiState::backup).open_to(OpenTo::ThisHost),
    serve(endpoint::RESTORE_REPORT.pattern, &ApiState::restore_report),
    serve(endpoint::RESTORE_ACCEPT.pattern, &ApiState::restore_accept),
    serve(endpoint::CONTROL_CONNECT.pattern, &ApiState::control_connect).open_to(OpenTo::ThisHost),
    serve(endpoint::NODES_OFF.pattern, &ApiState::declare_nodes_off),
    serve(endpoint::REENROLL_TOKEN.pattern, &ApiState::reenroll_token),
    serve(endpoint::REENROLL.pattern, &ApiState::reenroll).open_to(OpenTo::ThisHost),
    serve(endpoint::RECENT_LOG.pattern, &ApiState::recent_log).open_to(OpenTo::Operators),
];

fn latest_restore(state: &ClusterState) -> Result<&Restore, Failure> {
    state
        .restore
        .as_deref()
        .ok_or_else(|| Failure::not_found("NOT_RESTORED", "this cluster has never been restored from a backup"))
}

fn report(state: &ClusterState, restore: &Restore, facts: Option<&LeaderFacts>) -> RestoreReport {
    let is_stopped = |name: &&Name| state.workloads.workloads.get(*name).is_some_and(|record| !record.is_wanted());
    let held = restore.held.iter().filter(is_stopped).map(|name| Finding {
        is_kept: false,
        subject: format!("workload {name}"),
        what: format!(
            "is stopped, because it was removed or its voters changed. If no replica is running, start it: postroad \
             workload start {name}"
        ),
    });
    let names = |wanted: &dyn Fn(NodeId) -> bool| -> Vec<String> {
        state.nodes.iter().filter(|(node, _)| wanted(**node)).map(|(_, record)| record.name.to_string()).collect()
    };
    let is_not_compared = |node: NodeId| node < restore.node && !restore.heard.contains_key(&node);
    // A node gets a snapshot of the restored cluster only after it has presented its previous snapshot. A node that
    // reports such a snapshot has therefore connected, even if it had nothing newer to compare.
    let follows = |node| {
        facts.and_then(|facts| facts.reports.get(&node)).is_some_and(|report| report.snapshot >= restore.version)
    };
    RestoreReport {
        at: restore.at,
        backup_time: restore.backup_time,
        findings: held.chain(state.restore_findings()).collect(),
        is_incomplete: restore.is_incomplete,
        is_accepted: restore.is_accepted,
        compared: names(&|node| restore.heard.contains_key(&node)),
        not_compared: names(&is_not_compared),
        not_connected: names(&|node| is_not_compared(node) && !follows(node)),
        returning: names(&|node| restore.is_returning(node)),
        to_reenroll: names(&|node| state.awaits_host(node)),
    }
}

impl ApiState {
    async fn recent_log(&self, _: &ApiRequest) -> ApiResult {
        Ok(data(json!({ "node": self.context().name, "lines": logging::recent_lines() })))
    }

    async fn backup(&self, _: &ApiRequest) -> ApiResult {
        let (_, mut warnings) = self.state().await?;
        let (backup, missing_secrets) = Backup::take(self.control()).await?;
        warnings.extend(missing_secrets.iter().map(|name| format!("the backup is missing a value of secret {name}")));
        let node = self.context();
        tracing::info!(version = %backup.state.version, "backup created");
        let document = backup.to_document(node);
        Ok(endpoint::BACKUP.answer(&document).warn(warnings))
    }

    async fn restore_report(&self, _: &ApiRequest) -> ApiResult {
        let (state, warnings) = self.state().await?;
        let restore = latest_restore(&state)?;
        let facts = self.facts().await;
        Ok(endpoint::RESTORE_REPORT.answer(&report(&state, restore, facts.as_ref())).warn(warnings))
    }

    /// Accepts the findings of a restore, and returns the restore report. If a node has added a finding in the
    /// meantime, nothing is accepted, and the report shows that.
    async fn restore_accept(&self, call: &ApiRequest) -> ApiResult {
        let (state, _) = self.state().await?;
        self.propose(Action::RestoreAccept { findings: latest_restore(&state)?.findings.len() as u64 }).await?;
        self.restore_report(call).await
    }

    async fn control_connect(&self, call: &ApiRequest) -> ApiResult {
        let ConnectControl { address } = call.read(endpoint::CONTROL_CONNECT)?;
        let controls = self.node.connect_control(&address).await?;
        Ok(data(json!({ "controls": controls })))
    }

    /// Records the operator's declaration that hosts are off. Rejects it if any of them still responds to the leader.
    async fn declare_nodes_off(&self, call: &ApiRequest) -> ApiResult {
        let wanted = call.read(endpoint::NODES_OFF)?;
        if wanted.nodes.is_empty() {
            return Err(Failure::usage("no node was specified"));
        }
        let (state, _) = self.state().await?;
        let Some(facts) = self.settled_facts().await else {
            let message = "cannot verify that those hosts are off, because there is no leader";
            return Err(Refusal::new(code::NO_LEADER, message, "Check the control nodes: postroad control list").into());
        };
        let mut nodes = BTreeSet::new();
        for name in &wanted.nodes {
            let (node, record) = node_of(&state, name)?;
            let follows = facts.control.members.iter().any(|member| member.id == node && member.live == Some(true));
            if facts.hears(node) || follows {
                let message = format!("{} is still responding to the leader, so its host is not off", record.name);
                let hint = "Power it off, and run the same command again";
                return Err(Refusal::new(code::RECOVERY_REFUSED, message, hint).into());
            }
            nodes.insert(node);
        }
        // The declaration needs format level 4. Raise the level without the lost hosts, which would otherwise block it
        // forever.
        self.service()?.raise_level_without(&nodes, Level(4)).await?;
        self.propose(Action::NodesOff { nodes }).await?;
        Ok(data(json!({ "nodes": wanted.nodes })))
    }

    async fn reenroll_token(&self, call: &ApiRequest) -> ApiResult {
        let wanted = call.read(endpoint::REENROLL_TOKEN)?;
        let (state, _) = self.state().await?;
        let (node, record) = node_of(&state, &call.parameter)?;
        state.check_reenrolment(node)?;
        if state.issuers.contains_key(&node) {
            self.check_lost(node, &record.name).await?;
        } else if !wanted.force && !state.awaits_host(node) {
            self.check_failed(node, &record.name).await?;
        }
        let own_host = || Some(host_and_port("", record.advertised.as_deref()?).ok()?.0);
        let host = match wanted.from.as_deref() {
            Some("any") => None,
            Some(from) => Some(from.trim_matches(['[', ']']).to_owned()),
            None => own_host().filter(|_| record.roles.contains(&Role::Relay)),
        };
        let context = self.context();
        let secret = JoinSecret::generate(&*context.entropy);
        // Leave a margin, because the entry is timestamped by the leader, whose clock may be behind this node's.
        let expires = context.wall().after(TOKEN_LIFETIME_MAX).before(postroad_cluster::limits::CLOCK_OFF_MIN * 12);
        let token = secret.id();
        let verifier = VerifierBytes(secret.hash());
        self.propose(Action::TokenCreateAgain { token, verifier, expires, node, host: host.clone() }).await?;
        let created = TokenCreate {
            role: record.roles.first().copied().unwrap_or(Role::Node),
            valid_seconds: TOKEN_LIFETIME_MAX.as_secs(),
            name: Some(record.name.clone()),
            advertise: None,
            run: false,
        };
        let mut token = tokens::invitation(&state, &secret, &created, expires);
        let release = context.settings.release.version.split('+').next().unwrap_or_default();
        token.command.extend([" --re-enroll ", release]);
        let mut output = endpoint::REENROLL_TOKEN.answer(&token);
        for (key, value) in [("node", json!(record.name)), ("from", json!(host)), ("release", json!(release))] {
            output.data[key] = value;
        }
        Ok(output)
    }

    /// Rejects re-enrolling a control node that still responds to the leader.
    async fn check_lost(&self, node: NodeId, name: &Name) -> Result<(), Failure> {
        let members = self.facts().await.map_or_default(|facts| facts.control.members);
        if members.iter().any(|member| member.id == node && member.live == Some(true)) {
            return Err(still_runs(name).into());
        }
        Ok(())
    }

    /// Rejects re-enrolling a working node (RP-56), because anyone with the re-enrolment command could take its place.
    async fn check_failed(&self, node: NodeId, name: &Name) -> Result<(), Failure> {
        let is_reachable = self.settled_facts().await.is_none_or(|facts| facts.hears(node));
        if reenrol::is_needed(name, is_reachable, &self.status().await.into_inner().problems) {
            return Ok(());
        }
        let message =
            format!("{name} does not need to be re-enrolled: it reported within the last 15 s and has no problems");
        Err(Failure::refused("REENROLL_NOT_NEEDED", message).hint("To replace its key anyway, add --force"))
    }

    async fn reenroll(&self, call: &ApiRequest) -> ApiResult {
        let ReEnroll { seeds, fingerprint, token, name } = call.read(endpoint::REENROLL)?;
        let invalid = || Failure::usage("the fingerprint or the token is invalid");
        let fingerprint = fingerprint.parse().map_err(|_| invalid())?;
        let secret = JoinSecret::parse(&token);
        let invitation = Invitation { seeds, fingerprint, secret: secret.map_err(|_| invalid())?, name };
        let identity = self.node.reenrol(invitation).await.map_err(|error| match error.refusal() {
            Some(refusal) => refusal.clone().into(),
            None => Failure::new(error.kind(), error.code(), error.to_string()),
        })?;
        Ok(data(
            json!({ "cluster": identity.cluster, "node": identity.name, "id": identity.node, "roles": identity.roles }),
        ))
    }
}

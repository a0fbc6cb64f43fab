//! Restricts a connection to what a deploy key may do: deploy new images to its workloads, follow the rollout, roll it
//! back, and read the workloads' output. This is an allowlist, so deploy keys cannot use a new route until it is added
//! here.

mod rules;

use axum::{extract::connect_info::Connected, serve::IncomingStream};
use postroad_actors::control::secret_keys;
use postroad_api::{
    endpoint,
    request::Pattern,
    types::{Definition, WorkloadRollback, WorkloadSpec, deploy_key::DeployKey},
};
use postroad_cluster::{
    command::Action,
    id::Name,
    printable::{printable, some},
    refusal::code,
    state::ClusterState,
};
use postroad_host::output::errors::Failure;
use serde_json::json;
use tokio::net::UnixListener;

use super::{
    ApiResult, ApiState,
    request::{ApiRequest, Caller, OpenTo, Route, data, serve},
    workload::{find, to_api_spec},
};

pub(super) const ROUTES: &[Route] =
    &[serve(endpoint::CONNECTION_LIMIT.pattern, &ApiState::connection_limit).open_to(OpenTo::ThisHost)];

/// The read-only routes that a key may use for its own workloads.
const WORKLOAD_ROUTES: [Pattern; 6] = [
    endpoint::WORKLOAD_SHOW.pattern,
    endpoint::WORKLOAD_OUTPUT.pattern,
    endpoint::WORKLOAD_LAST_OUTPUT.pattern,
    endpoint::WORKLOAD_HISTORY.pattern,
    endpoint::WORKLOAD_HISTORY_WITH_OUTPUT.pattern,
    endpoint::WORKLOAD_COMPARE.pattern,
];

/// The routes that a deploy needs for information about hosts. A job can only be found by the random ID that its caller
/// received.
const HOST_ROUTES: [Pattern; 3] =
    [endpoint::ENGINE_LIST.pattern, endpoint::HOST_LIST.pattern, endpoint::JOB_FOLLOW.pattern];

impl Connected<IncomingStream<'_, UnixListener>> for Caller {
    fn connect_info(_: IncomingStream<'_, UnixListener>) -> Self {
        Self::default()
    }
}

fn refusal(key: &DeployKey, what: &str, hint: &str) -> Failure {
    let message = format!("the deploy key {} {what}", key.name);
    Failure::refused(code::NOT_ALLOWED.as_str(), printable(&message)).hint(hint)
}

const OPERATOR_HINT: &str = "Run the command as an operator";

fn out_of_scope_error(key: &DeployKey) -> Failure {
    let what = format!(
        "may only deploy images to {}, watch and roll back those deployments, and read logs",
        some(key.workloads.iter().map(Name::as_str))
    );
    refusal(key, &what, OPERATOR_HINT)
}

impl ApiState {
    async fn connection_limit(&self, call: &ApiRequest) -> ApiResult {
        let key = call.read(endpoint::CONNECTION_LIMIT)?;
        call.caller.0.set(key.clone()).map_err(|key| out_of_scope_error(&key))?;
        Ok(data(key))
    }

    /// Rejects a request that the connection's key does not allow. Records allowed changes in the audit log.
    pub(super) async fn check_key(&self, call: &mut ApiRequest, route: Option<Pattern>) -> Result<(), Failure> {
        let Some(key) = &call.caller.0.get().cloned() else { return Ok(()) };
        let route = route.ok_or_else(|| out_of_scope_error(key))?;
        if HOST_ROUTES.contains(&route) {
            return Ok(());
        }
        if route == endpoint::JOB_BEGIN.pattern {
            let task = call.read(endpoint::JOB_BEGIN)?.task;
            let (state, _) = self.state().await?;
            let records = key.workloads.iter().filter_map(|name| state.workloads.workloads.get_key_value(name));
            let mut own = records.filter_map(|(name, record)| Some((name, record.spec.program.containers.as_ref()?)));
            return own
                .any(|(name, containers)| rules::serves_deploy(&task, name, containers))
                .then_some(())
                .ok_or_else(|| {
                    refusal(
                        key,
                        "may only use other versions of its workloads' images, and may not add mounts",
                        OPERATOR_HINT,
                    )
                });
        }
        let name =
            key.workloads.iter().find(|name| name.as_str() == call.parameter).ok_or_else(|| out_of_scope_error(key))?;
        if WORKLOAD_ROUTES.contains(&route) {
            return Ok(());
        }
        let what = self.check_change(key, name, call, route).await?;
        let note = Action::AuditKeyUse { key: key.name.clone(), what };
        self.propose(note).await.map(drop)
    }

    /// Checks that a change is allowed, and describes it for the audit log.
    async fn check_change(
        &self,
        key: &DeployKey,
        name: &Name,
        call: &mut ApiRequest,
        route: Pattern,
    ) -> Result<String, Failure> {
        let (state, _) = self.state().await?;
        let (_, record) = find(&state, name.as_str())?;
        let current = to_api_spec(&state, &record.spec);
        let (wanted, what) = if route == endpoint::WORKLOAD_SET.pattern {
            let set = call.read(endpoint::WORKLOAD_SET)?;
            if set.definition_base64.is_some() {
                let what = format!("may only change images, and the project's files differ from those of {name}");
                let hint = format!(
                    "Deploy only the image: postroad workload set {name} --image IMAGE. Other changes require an \
                     operator"
                );
                return Err(refusal(key, &what, &hint));
            }
            // This ensures that the cluster only applies the change to the version that was checked here.
            if set.changed != record.changed.0 {
                let message = format!("workload {name} was changed concurrently");
                return Err(Failure::refused(code::WORKLOAD_CHANGED.as_str(), message).hint("Run the command again"));
            }
            (set.spec, format!("deploy to {name}"))
        } else if route == endpoint::WORKLOAD_ROLLBACK.pattern {
            let number = call.read(endpoint::WORKLOAD_ROLLBACK)?.revision;
            let number = number.or_else(|| state.workloads.default_rollback(record, &*state));
            let template = number.and_then(|number| state.workloads.rollback_template(record, number, &*state));
            let Some((revision, template)) = number.zip(template) else {
                let message = format!("workload {name} has no such earlier revision");
                let hint = format!("List its revisions: postroad workload history {name}");
                return Err(Failure::refused(code::WORKLOAD_NO_PROVEN_REVISION.as_str(), message).hint(hint));
            };
            // Pin the revision, because the default may change before the request is executed.
            call.body = json!(WorkloadRollback { revision: number }).to_string().into_bytes();
            (current.clone().with(template), format!("roll {name} back to revision {revision}"))
        } else if route == endpoint::WORKLOAD_PUSH.pattern {
            let image = call.read(endpoint::WORKLOAD_PUSH)?.image;
            if !current.containers.as_ref().is_some_and(|containers| rules::may_push(&image, containers)) {
                return Err(refusal(key, &format!("may only push versions of the images of {name}"), OPERATOR_HINT));
            }
            (current.clone(), format!("push {} for {name}", image.reference))
        } else {
            return Err(out_of_scope_error(key));
        };
        let changes = rules::changes(&current, &wanted);
        if !changes.is_empty() {
            let what =
                format!("may only change the image versions of {name}, but this request changes {}", some(changes));
            return Err(refusal(key, &what, OPERATOR_HINT));
        }
        let others = state.workloads.workloads.iter().filter(|(other, _)| *other != name);
        let revisions = others.flat_map(|(_, other)| other.history().revisions.clone());
        let foreign: Vec<_> = revisions.filter_map(|revision| revision.template.program.containers).collect();
        if let Some(reference) = rules::borrowed_image(&current, &wanted, &foreign) {
            return Err(refusal(key, &format!("may not use another workload's image as {reference}"), OPERATOR_HINT));
        }
        if let Some(access) = self.host_access(&state, &current).await {
            let what = format!("cannot deploy to {name}, because a new image would have access to the host: {access}");
            return Err(refusal(key, &what, "Deploy as an operator, or remove that access"));
        }
        Ok(what + &rules::new_images(&current, &wanted))
    }

    /// Describes a workload's access to its host, if it has any. An unreadable definition counts as access.
    async fn host_access(&self, state: &ClusterState, spec: &WorkloadSpec) -> Option<String> {
        let Some(containers) = &spec.containers else { return Some("it runs directly on the host".to_owned()) };
        if let Some(access) = rules::recorded_access(containers) {
            return Some(access);
        }
        let sealed = state.workloads.definitions.get(&containers.definition?);
        secret_keys::fetch_missing(self.control()).await;
        let opened = sealed.and_then(|sealed| self.context().open(sealed)).zip(self.host_access.get());
        match opened.map(|(definition, judge)| judge(&Definition(definition.expose().to_vec()))) {
            Some(Ok(sentences)) => sentences.into_iter().next(),
            Some(Err(reason)) => Some(reason),
            None => Some("this node cannot read its definition".to_owned()),
        }
    }
}

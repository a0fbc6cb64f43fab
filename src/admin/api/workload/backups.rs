//! The handlers for `/api/backups`. The key and the environment variables are write-only: no route returns them.

use std::{collections::BTreeMap, time::Duration};

use postroad_actors::{
    control::{secret_keys, secrets},
    ports::backup::Repository,
    status::Status,
};
use postroad_api::{
    endpoint,
    status::workload::backup::{BackupFault, ClusterBackups},
    types::backups::{BackupPage, BackupSet},
};
use postroad_cluster::{
    capability::ClusterInfo as _,
    command::{Action, Outcome},
    refusal::{Refusal, code},
    state::ClusterState,
    workload::{
        WorkloadAction,
        backup::{BackupAction, BackupCause, BackupError, BackupTarget},
    },
};
use postroad_core::level::Level;
use postroad_host::output::errors::Failure;
use postroad_trust::SecretValue;
use serde_json::json;
use tokio::time::timeout;

use super::find;
use crate::api::{ApiResult, ApiState, request::ApiRequest};

/// 02:00 UTC.
const DEFAULT_MINUTE_OF_DAY: u32 = 2 * 60;

/// The timeout for restic to open the location. It leaves time for the rest of the request, which is limited to 45 s.
const OPEN_TIMEOUT: Duration = Duration::from_secs(30);

impl ApiState {
    /// Returns the status of all backups. This works on any node.
    pub(super) async fn backups_page(&self, call: &ApiRequest) -> ApiResult {
        if self.consensus().is_err() {
            return self.page_of_control(call).await;
        }
        self.describe_backups(None).await
    }

    pub(super) async fn backups_set(&self, call: &ApiRequest) -> ApiResult {
        let wanted = call.read(endpoint::BACKUPS_SET)?;
        wanted.check()?;
        let (state, _) = self.state().await?;
        state.check_level(Level(4))?;
        let BackupSet { location, key, variables, minute_of_day, verify_days } = wanted;
        if verify_days.is_some() {
            state.check_level(Level(5))?;
        }
        let current = state.workloads.backups.settings.as_ref().map(|settings| &settings.target);
        let current_minute = current.map(|target| target.minute_of_day);
        let minute_of_day = minute_of_day.or(current_minute).unwrap_or(DEFAULT_MINUTE_OF_DAY);
        let verify_days = verify_days.or(current.and_then(|target| target.verify_days));
        // Reuse the stored variables only for the same location, so that one storage's credentials are never sent to
        // another.
        let at_location =
            current.filter(|target| target.location.trim_end_matches('/') == location.trim_end_matches('/'));
        let variables = self.choose_variables(variables.as_ref(), at_location).await?;
        let key = SecretValue::new(key.into_bytes());

        let is_same = match at_location {
            Some(target) if target.minute_of_day == minute_of_day && target.verify_days == verify_days => {
                secrets::holds(self.control(), &target.key, &key).await
                    && secrets::holds(self.control(), &target.variables, &variables).await
            }
            _ => false,
        };
        let repository = Repository {
            location: location.clone(),
            workload: None,
            variables: variables.clone(),
            password: key.clone(),
            cluster: None,
        };
        let was_missing = self.open_cluster_repository(repository).await?;
        if is_same && !was_missing && !is_repository_missing(&state) {
            return self.change_backups(BackupAction::Request { workload: None }).await;
        }
        let variables = secrets::seal(self.control(), &variables).await?;
        let key = secrets::seal(self.control(), &key).await?;
        let target = BackupTarget { location, variables, key, minute_of_day, verify_days };
        self.change_backups(BackupAction::Set(Box::new(target))).await
    }

    pub(super) async fn backups_run(&self, call: &ApiRequest) -> ApiResult {
        let wanted = call.read(endpoint::BACKUPS_RUN)?;
        let (state, _) = self.state().await?;
        state.check_level(Level(4))?;
        let workload = match &wanted.workload {
            Some(text) => Some(find(&state, text)?.0.clone()),
            None => None,
        };
        if wanted.repair {
            state.check_level(Level(5))?;
            return self.change_backups(BackupAction::Repair { workload }).await;
        }
        self.change_backups(BackupAction::Request { workload }).await
    }

    pub(super) async fn backups_disable(&self, _: &ApiRequest) -> ApiResult {
        let (state, _) = self.state().await?;
        // Backups need format level 4. Below it, they are already disabled and the log would reject the action.
        if state.check_level(Level(4)).is_err() {
            return self.describe_backups(None).await;
        }
        self.change_backups(BackupAction::Disable).await
    }

    /// Returns the variables as a JSON object: the given variables, or otherwise those already stored for the location.
    async fn choose_variables(
        &self,
        given: Option<&BTreeMap<String, String>>,
        present: Option<&BackupTarget>,
    ) -> Result<SecretValue, Failure> {
        if let Some(variables) = given {
            return Ok(SecretValue::new(json!(variables).to_string().into_bytes()));
        }
        let Some(target) = present else { return Ok(SecretValue::new(b"{}".to_vec())) };
        secret_keys::fetch_missing(self.control()).await;
        self.context().open(&target.variables).ok_or_else(|| {
            let message = format!("{} cannot read the current backup variables", self.context().name);
            Refusal::new(code::BACKUP_LOCATION_INVALID, message, "Provide them again with --env-file").into()
        })
    }

    /// Opens the cluster's repository, creating it if necessary. Returns whether it was missing.
    async fn open_cluster_repository(&self, repository: Repository) -> Result<bool, Failure> {
        let location = repository.location.clone();
        let opened = timeout(OPEN_TIMEOUT, self.open_or_create(repository)).await.unwrap_or_else(|_| {
            let reason = format!("restic got no response within {} s", OPEN_TIMEOUT.as_secs());
            Err(BackupError::new(BackupCause::Unreachable, reason))
        });
        opened.map_err(|error| reject_location(self.context().name.as_str(), &location, &error))
    }

    async fn open_or_create(&self, repository: Repository) -> Result<bool, BackupError> {
        let store = self.node.components().workload.backup_store()?;
        match store.open(repository.clone(), false).await {
            Ok(()) => return Ok(false),
            Err(error) if error.cause == BackupCause::Absent => {}
            Err(error) => return Err(error),
        }
        store.open(repository, true).await?;
        Ok(true)
    }

    async fn change_backups(&self, action: BackupAction) -> ApiResult {
        let outcome = self.propose(Action::Capability(WorkloadAction::Backup(action).into())).await?;
        let entry = if let Outcome::Done { version } = outcome { Some(version.0) } else { None };
        self.describe_backups(entry).await
    }

    async fn describe_backups(&self, entry: Option<u64>) -> ApiResult {
        let (state, warnings) = self.state().await?;
        let Status { now, workloads, backups, .. } = self.status().await.into_inner();
        let mut page = BackupPage { now, as_of: state.version.0, entry, ..BackupPage::default() };
        if let Some(backups) = backups {
            let ClusterBackups { location, at, verify_days, cluster } = *backups;
            page.location = Some(location);
            page.at = Some(at);
            page.verify_days = state.check_level(Level(5)).is_ok().then_some(verify_days);
            page.cluster = Some(cluster);
        }
        for workload in workloads {
            if let Some(backup) = workload.backup {
                page.workloads.insert(workload.name, *backup);
            }
        }
        Ok(endpoint::BACKUPS_PAGE.answer(&page).warn(warnings))
    }
}

/// Whether any workload's repository has gone missing. A host recreates it only after `backups set` is run again.
fn is_repository_missing(state: &ClusterState) -> bool {
    let mut failures = state.workloads.workloads.values().filter_map(|record| record.backups.log.failure.as_ref());
    failures.any(|failure| failure.error.cause == BackupCause::Absent)
}

fn reject_location(node: &str, location: &str, error: &BackupError) -> Failure {
    let message = format!("nothing was changed, because {node} cannot use {location} for backups: {}", error.reason);
    let hint = match error.cause {
        BackupCause::NoRestic => "Install restic on every control node and every host that runs workloads",
        BackupCause::WrongPassword => {
            "The backups at that location use a different key. Provide that key file, or choose another location"
        }
        // restic accepts this form, but with a host where the AWS CLI expects the bucket.
        BackupCause::Unreachable if location.starts_with("s3://") => {
            "The name after s3:// is used as a host, not as a bucket. For a bucket on AWS, use \
             s3:https://s3.REGION.amazonaws.com/BUCKET/PATH"
        }
        _ => "Check the location and its variables, and run the command again",
    };
    let failure = Failure::from(Refusal::new(code::BACKUP_REPOSITORY, message, hint));
    failure.details(json!({ "cause": BackupFault::from(error.cause) }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unreachable_location_in_the_form_of_the_aws_cli_gets_the_form_for_restic() {
        let error = BackupError::new(BackupCause::Unreachable, "no such host");
        for (location, has_hint) in [("s3://bucket/path", true), ("s3:https://s3.test/bucket", false)] {
            let failure = reject_location("ams-1", location, &error);
            assert_eq!(failure.hint.unwrap().contains("not as a bucket"), has_hint, "{location}");
        }
    }
}

//! Conditional changes. A request with `?expected=N` applies only if its subject is still at version N, so that of two
//! changes that are based on the same version, exactly one succeeds, whichever nodes receive them.

use postroad_cluster::{
    command::{Action, Outcome},
    refusal::code,
    state::ClusterState,
};
use postroad_host::output::errors::Failure;

use super::{ApiState, request::ApiRequest};

/// How often a change is proposed. An attempt fails only if another change is committed within its one round trip.
const ATTEMPTS_MAX: usize = 16;

impl ApiState {
    /// Proposes a change. `version` returns the subject's version, which must match the request's `expected`, if any.
    pub(super) async fn propose_if_unchanged(
        &self,
        call: &ApiRequest,
        action: Action,
        version: impl Fn(&ClusterState) -> Option<u64>,
    ) -> Result<Outcome, Failure> {
        let expected: u64 = match call.filters().get("expected") {
            "" => return self.propose(action).await,
            text => text.parse().map_err(|_| Failure::usage("expected must be a number"))?,
        };
        let mut attempts = 0;
        loop {
            let (state, _) = self.state().await?;
            if version(&state) != Some(expected) {
                let message = format!("{} has changed since this form was opened", call.parameter);
                return Err(Failure::refused("PLAN_STALE", message)
                    .hint("Nothing was changed. Reopen the form to see the current state"));
            }
            attempts += 1;
            // The log rejects the entry if anything has changed since the check, which is then repeated.
            match self.service()?.propose(action.clone(), Some(state.version)).await {
                Err(refusal) if refusal.code == code::VERSION_CHANGED && attempts < ATTEMPTS_MAX => {}
                outcome => return Ok(outcome?),
            }
        }
    }
}

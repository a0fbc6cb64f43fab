//! Derives health check results from the container state that the engine reports (AV-30, AV-31).

use std::time::Duration;

use crate::ports::engine::{Container, ContainerState, EngineError, ExecOutput};

/// Why a check did not pass.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum CheckFailure {
    /// The replica is not healthy.
    Failed(String),
    /// The engine did not respond, or the host could not run the check. Neither is the replica's fault.
    NoResponse(String),
    /// The project's start order has not reached the checked service yet.
    Waiting(String),
}

impl From<EngineError> for CheckFailure {
    fn from(error: EngineError) -> Self {
        if error.is_transient() { Self::NoResponse(error.message) } else { Self::Failed(error.message) }
    }
}

/// Passes if every container is running and recently passed its own health check. That check's output is omitted,
/// because it may contain passwords that the node cannot redact.
pub(super) fn containers_health(containers: &[Container]) -> Result<(), CheckFailure> {
    if containers.is_empty() {
        return Err(CheckFailure::Failed("not all of its containers have started".to_owned()));
    }
    let fault = containers.iter().filter(|container| !container.is_one_off).find_map(fault);
    fault.map_or(Ok(()), |fault| Err(CheckFailure::Failed(fault)))
}

/// Like `containers_health`, for the main service of a project. The health of other services is tracked
/// separately, and does not take traffic away from the main service.
pub(super) fn project_health(mut containers: Vec<Container>, main: Option<&str>) -> Result<(), CheckFailure> {
    let Some(main) = main else {
        let runs = containers.iter().any(|container| container.pid().is_some());
        return if runs { Ok(()) } else { Err(CheckFailure::Failed("none of its services is running".to_owned())) };
    };
    containers.retain(|container| container.service == main);
    if containers.iter().any(|container| fault(container).is_none()) { Ok(()) } else { containers_health(&containers) }
}

fn fault(container: &Container) -> Option<String> {
    let which = match container.service.as_str() {
        "" => "the container".to_owned(),
        service => format!("the service {service}"),
    };
    match &container.state {
        ContainerState::Running { .. } => {}
        ContainerState::Created => return Some(format!("{which} has not started")),
        ContainerState::Exited { status, .. } => return Some(format!("{which} has exited with status {status}")),
        ContainerState::Other(state) => return Some(format!("{which} is {state}")),
    }
    let health = container.health.as_ref()?;
    match health.is_healthy {
        // After a live restore, Docker 20.10 stops running checks and keeps reporting "healthy".
        _ if health.age > health.age_max => {
            Some(format!("the engine's last health check of {which} is {} s old", health.age.as_secs()))
        }
        Some(true) => None,
        Some(false) => {
            Some(format!("{which} is unhealthy; for details, run on its host: docker inspect {}", container.name))
        }
        None => Some(format!("{which} has not passed its own health check yet")),
    }
}

/// Passes if a check's command exited with status 0.
pub(super) fn check_command_result(output: &ExecOutput, timeout: Duration) -> Result<(), CheckFailure> {
    match output.exit_code {
        Some(0) => Ok(()),
        Some(status) => Err(CheckFailure::Failed(format!("the command exited with status {status}"))),
        None => Err(CheckFailure::Failed(format!("the command did not finish within {} s", timeout.as_secs()))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ports::engine::ContainerHealth;

    fn running(health: Option<(Option<bool>, u64)>) -> Container {
        let health = health.map(|(is_healthy, age)| ContainerHealth {
            is_healthy,
            failures: 0,
            output: "password".to_owned(),
            age: Duration::from_secs(age),
            age_max: Duration::from_mins(1),
        });
        Container { name: "web".to_owned(), state: ContainerState::Running { pid: 7 }, health, ..Container::default() }
    }

    // AV-30, AV-31
    #[test]
    fn av30_containers_are_healthy_if_all_run_and_no_check_is_failed_or_stale() {
        let state = ContainerState::Exited { status: 0, is_out_of_memory: false };
        let exited = Container { service: "migrate".to_owned(), state, ..Container::default() };
        let other = |state: &str| Container { state: ContainerState::Other(state.to_owned()), ..Container::default() };
        for (containers, expected) in [
            (vec![running(None), running(Some((Some(true), 60)))], ""),
            (vec![running(None), Container { is_one_off: true, ..exited.clone() }], ""),
            (vec![running(None), exited], "the service migrate has exited with status 0"),
            (vec![other("paused")], "the container is paused"),
            (vec![other("restarting")], "the container is restarting"),
            (vec![], "not all of its containers have started"),
            (vec![running(Some((None, 1)))], "the container has not passed its own health check yet"),
            (vec![running(Some((Some(true), 95)))], "the engine's last health check of the container is 95 s old"),
            (
                vec![running(Some((Some(false), 1)))],
                "the container is unhealthy; for details, run on its host: docker inspect web",
            ),
        ] {
            let expected = if expected.is_empty() { Ok(()) } else { Err(CheckFailure::Failed(expected.to_owned())) };
            assert_eq!(containers_health(&containers), expected);
        }
    }
}

//! `postroad node` without a subcommand: runs the node. The process that the user starts becomes the supervisor, which
//! runs the same command again for each worker.

use postroad_host::{
    config::Loaded,
    output::errors::Failure,
    system::{
        disk::DataDirectory,
        handover::{message::Launch, worker},
        logging, owner,
    },
};
use postroad_store::Databases;

use crate::{
    boot,
    cli::{Context, config},
    supervisor::{self, Plan},
    version::version,
};

pub(super) fn run(context: &Context) -> Result<(), Failure> {
    match worker::launch() {
        None => become_supervisor(context),
        Some(launch) => run_worker(context, launch),
    }
}

/// Turns this process into the supervisor. Returns only on error.
fn become_supervisor(context: &Context) -> Result<(), Failure> {
    let plan = Plan::new()?;
    let config = context.locate_node()?;
    logging::start_in(&config.log, None)?;
    owner::run_as(&config.node.data)?;
    plan.supervise(Some(config.node.data)).map(drop)
}

/// Reads the configuration, waits for the previous worker to exit, and runs the node.
fn run_worker(context: &Context, launch: &Launch) -> Result<(), Failure> {
    supervisor::enter_worker(launch)?;
    let loaded = context.load_config()?;
    logging::start_in(&loaded.config.log, None)?;
    if launch.is_candidate {
        check_candidate(&loaded, launch)?;
    }
    for warning in &loaded.warnings {
        tracing::warn!("{warning}");
    }
    worker::begin(version())?;
    boot::run(&loaded)
}

/// Checks for errors that would prevent this worker from starting. The old worker is still running, so failing here
/// causes no downtime.
fn check_candidate(loaded: &Loaded, launch: &Launch) -> Result<(), Failure> {
    let data = &loaded.config.node.data;
    if let Some(running) = &launch.data
        && running != data
    {
        let message =
            format!("node.data changed from {} to {}, which requires a restart", running.display(), data.display());
        return Err(Failure::failed("CONFIG_INVALID", message));
    }
    config::start::check(loaded)?;
    // The old worker holds the directory lock, so read only the file headers.
    let directory = DataDirectory::open_unlocked(data)?;
    Databases::check_headers(&directory).map_err(boot::store_failure)
}

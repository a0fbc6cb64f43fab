//! The release tests that need the machine alone, since they assert short durations or keep all processors busy.
//! `.ci/run release` runs them with `--test-threads 1`.

mod behind;
mod busy_hosts;
mod deploys;
mod fleet;
mod ingress_clients;
mod narrow_paths;
mod outage;
mod rebalance;
mod rolling;
mod setup;
mod update;
mod update_systemd;

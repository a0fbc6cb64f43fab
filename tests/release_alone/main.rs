//! The release tests that need an idle machine, because they assert short durations or keep all CPU cores busy.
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

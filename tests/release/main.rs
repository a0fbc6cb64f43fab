//! This release beside the programs of earlier ones. `.ci/run release` builds those and runs these tests; the everyday gate
//! does not.

#[allow(dead_code, reason = "the end-to-end tests need the rest")]
#[path = "../support"]
mod support {
    pub(crate) mod acme;
    pub(crate) mod archives;
    pub(crate) mod balancer;
    pub(crate) mod browser;
    pub(crate) mod containers;
    pub(crate) mod data_hosts;
    pub(crate) mod datacenter;
    pub(crate) mod deploys;
    pub(crate) mod engines;
    pub(crate) mod hosts;
    pub(crate) mod mariadb;
    pub(crate) mod mysql_node;
    pub(crate) mod narrow;
    pub(crate) mod networks;
    pub(crate) mod patroni;
    pub(crate) mod ports;
    pub(crate) mod postgres;
    #[path = "../benches/support/process.rs"]
    pub(crate) mod process;
    pub(crate) mod programs;
    pub(crate) mod servers;
    pub(crate) mod site;
    pub(crate) mod skip;
    pub(crate) mod streams;
    pub(crate) mod systemd;
    pub(crate) mod tour;
    pub(crate) mod turn;
    pub(crate) mod workloads;
}

mod adoption;
mod balancer_galera;
mod balancer_mysql;
mod balancer_patroni;
mod balancer_pgbouncer;
mod bed;
mod before_rollout;
mod behind;
mod busy_hosts;
mod certificates;
mod clients;
mod commands;
mod container_network;
mod containers;
mod data;
mod deploys;
mod engine;
mod exec;
mod fencing;
mod files;
mod fleet;
mod health_addresses;
mod images;
mod ingress_clients;
mod ingress_frameworks;
mod ingress_load;
mod keepers;
mod mounts;
mod moved_projects;
mod narrow_paths;
mod one_host;
mod outage;
mod package;
mod projects;
mod push;
mod rebalance;
mod releases;
mod reload_balancer;
mod reload_processes;
mod reload_replicas;
mod rolling;
mod runbook;
mod setup;
mod supervisor;
mod systemd;
mod update;
mod update_commands;
mod update_systemd;
mod version;

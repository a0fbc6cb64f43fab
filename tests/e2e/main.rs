//! The real program on real sockets, disks, databases and browsers. These tests mostly wait, so they share one program and
//! run side by side; see [`support::turn`].

#[path = "../support"]
mod support {
    #[allow(dead_code, reason = "the release tests need the rest")]
    pub(crate) mod acme;
    pub(crate) mod advised;
    pub(crate) mod again;
    #[allow(dead_code, reason = "the release tests need the rest")]
    pub(crate) mod archives;
    pub(crate) mod balancer;
    pub(crate) mod browser;
    pub(crate) mod codes;
    #[allow(dead_code, reason = "the release tests and the benchmark need the rest")]
    pub(crate) mod containers;
    pub(crate) mod data_hosts;
    #[allow(dead_code, reason = "the release tests and the benchmark need the rest")]
    pub(crate) mod deploys;
    pub(crate) mod echo;
    #[allow(dead_code, reason = "the release tests need the rest")]
    pub(crate) mod engines;
    pub(crate) mod fleet;
    pub(crate) mod hosts;
    pub(crate) mod mariadb;
    pub(crate) mod media_peers;
    pub(crate) mod mysql_node;
    pub(crate) mod namespace;
    pub(crate) mod narrow;
    pub(crate) mod networks;
    pub(crate) mod patroni;
    pub(crate) mod ports;
    pub(crate) mod postgres;
    #[allow(dead_code, reason = "the benchmarks need the rest")]
    #[path = "../benches/support/process.rs"]
    pub(crate) mod process;
    pub(crate) mod programs;
    pub(crate) mod servers;
    pub(crate) mod site;
    pub(crate) mod skip;
    #[allow(dead_code, reason = "the rules for the style of code need the rest")]
    pub(crate) mod source;
    pub(crate) mod streams;
    pub(crate) mod systemd;
    pub(crate) mod tour;
    pub(crate) mod turn;
    pub(crate) mod workloads;
}

mod accidents;
mod addresses;
mod advice;
mod alert;
mod alone;
mod balancer_mariadb;
mod balancer_mysql;
mod balancer_path;
mod balancer_patroni;
mod balancer_postgres;
mod balancer_role;
mod blocked_server;
mod certificates;
mod commands;
mod console;
mod console_acting;
mod containers;
mod contract;
mod control_names;
mod control_outage;
mod data;
mod demo;
mod demo_media;
mod deploy_key;
mod deploys;
mod diagnose;
mod dns;
mod exec;
mod files;
mod first_link;
mod first_screens;
mod guards;
mod health;
mod http;
mod http_clients;
mod http_edges;
mod http_links;
mod http_replicas;
mod keeper;
mod lanes;
mod like_nginx;
mod like_tcp;
mod links;
mod mcp;
mod media;
mod media_commands;
mod narrow_paths;
mod plain_text;
mod pool;
mod ports;
mod probes;
mod refusals;
mod relay_rights;
mod releases;
mod reload_http;
mod reload_port;
mod remote;
mod roles;
mod room;
mod secrets;
mod service;
mod services;
mod slow_readers;
mod spares;
mod splice;
mod supervisor;
mod trunks;
mod udp_blocked;
mod update;
mod version;
mod workload;
mod workload_cuts;
mod workload_programs;

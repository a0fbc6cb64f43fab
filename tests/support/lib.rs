//! Shared code for Postroad's tests and benchmarks: test environments, other programs to test against, and wait
//! helpers.
//!
//! A test environment (a *bed* in some names) sets up what a test runs against. Start with [`hosts::Hosts`], which runs
//! the real binary as a cluster.
//!
//! | Environment | Contents |
//! |---|---|
//! | [`hosts::Hosts`] | Real nodes, on loopback or each in its own network namespace |
//! | [`site::IngressSite`] | One real node whose HTTP ingress routes to its own replicas |
//! | [`acme::AcmeSite`] | Real nodes that order certificates from an ACME CA |
//! | [`narrow::NarrowFleet`] | Real nodes behind a router with a small MTU |
//! | [`tour::Tour`] | Real nodes that use a little of every feature, for the contract tests |
//! | [`engines::EngineEnv`] | Real nodes, each on a host that has a container engine and can be powered off |
//! | [`data_hosts::DataHosts`] | The same hosts without engines, each with its own `/srv` |
//! | [`demo::DemoFleet`] | The cluster that `postroad demo` runs |
//! | [`systemd::Systemd`] | One host with a real systemd |
//! | [`datacenter::Datacenter`] | Empty servers with sshd, systemd and Docker, and a laptop |

pub mod acme;
pub mod advised;
pub mod again;
pub mod archives;
pub mod backups;
pub mod balancer;
pub mod bench;
pub mod browser;
pub mod clients;
pub mod codes;
pub mod console;
pub mod containers;
pub mod data_hosts;
pub mod datacenter;
pub mod debian;
pub mod demo;
pub mod deploys;
mod deprecated;
pub mod echo;
pub mod engines;
pub mod hosts;
pub mod mariadb;
pub mod media_commands;
pub mod media_peers;
pub mod mysql_node;
pub mod namespace;
pub mod narrow;
pub mod networks;
pub mod own_user;
pub mod paths;
pub mod patroni;
pub mod ports;
pub mod postgres;
pub mod process;
pub mod programs;
pub mod rebalance;
pub mod releases;
pub mod servers;
pub mod site;
pub mod skip;
pub mod source;
pub mod streams;
pub mod systemd;
pub mod tour;
pub mod wait;
pub mod workloads;

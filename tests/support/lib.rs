//! What the tests and benches of the program share: test beds, other programs to test against, and helpers that wait.
//!
//! A *bed* sets up what a test runs against. Start with [`hosts::Hosts`], which runs the real program as a cluster.
//!
//! | bed | what it has |
//! |---|---|
//! | [`hosts::Hosts`] | real nodes, on loopback or each in a network of its own |
//! | [`site::IngressSite`] | one real node, whose HTTP ingress leads to its own replicas |
//! | [`acme::AcmeSite`] | real nodes that order certificates from an ACME authority |
//! | [`narrow::NarrowFleet`] | real nodes behind a router with a small MTU |
//! | [`tour::Tour`] | real nodes with a little of every capability, for the tests of the contract |
//! | [`engines::EngineBed`] | real nodes, each on a host with a container engine and a power switch |
//! | [`data_hosts::DataHosts`] | the same hosts without engines, where each host has its own `/srv` |
//! | [`demo::DemoFleet`] | the cluster that `postroad demo` runs |
//! | [`systemd::Systemd`] | one host with a real systemd |
//! | [`datacenter::Datacenter`] | empty servers with sshd, systemd and Docker, and a laptop |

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

//! The keys of `[workload]`, which determine what this host runs for the cluster.

use super::{key::Key, kind::Kind};

pub(super) const RUN: Key = Key {
    section: "workload",
    name: "run",
    kind: Kind::Choice(&["off", "on"]),
    default: Some("off"),
    example: "on",
    summary: "Whether this host runs the cluster's workloads. A workload that does not specify a user runs as the \
              node's user.",
    reason: "with this on, anyone who administers the cluster can run any program on this host",
};

pub(super) const USERS: Key = Key {
    section: "workload",
    name: "users",
    kind: Kind::Text,
    default: None,
    example: "www-data, redis",
    summary: "The users that workloads may run as on this host, as comma-separated names or uids. USER:GROUP also \
              allows a group that the user is not in. If unset, a node that runs as root allows every user. Any other \
              node can only run workloads as its own user.",
    reason: "a node needs root to change users, and the cluster's administrators need not be root on this host",
};

pub(super) const ENGINE: Key = Key {
    section: "workload",
    name: "engine",
    kind: Kind::UnixSocket,
    default: None,
    example: "/run/docker.sock",
    summary: "The Docker or Podman socket on this host. If unset, this host does not run containers. Requires \
              workload.run, and the node must run as root.",
    reason: "the socket gives the cluster's administrators root access, regardless of workload.users",
};

pub(super) const COMPOSE: Key = Key {
    section: "workload",
    name: "compose",
    kind: Kind::Path,
    default: None,
    example: "/usr/libexec/docker/cli-plugins/docker-compose",
    summary: "The path of the Compose binary. If unset, the node looks for the Docker plugin and for docker-compose.",
    reason: "only Compose itself knows how a project's services are created and started",
};

pub(super) const DOCKER_CONFIG: Key = Key {
    section: "workload",
    name: "docker_config",
    kind: Kind::Path,
    default: None,
    example: "/etc/postroad/docker",
    summary: "The directory with the config.json that docker login writes. If unset, it is $DOCKER_CONFIG, or without \
              that variable, .docker in the home directory of the node's user.",
    reason: "the engine does not store credentials, so the node must send them with each pull from a private registry",
};

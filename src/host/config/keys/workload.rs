//! The keys of `[workload]`, which determine what this host runs for the cluster.

use super::{key::Key, kind::Kind};

pub(super) const RUN: Key = Key {
    section: "workload",
    name: "run",
    kind: Kind::Choice(&["off", "on"]),
    default: Some("off"),
    example: "on",
    summary: "Whether this host runs the cluster's workloads. A workload that names no user runs as the \
              node's user.",
    reason: "with this on, anyone who administers the cluster can run any program on this host",
};

pub(super) const USERS: Key = Key {
    section: "workload",
    name: "users",
    kind: Kind::Text,
    default: None,
    example: "www-data, redis",
    summary: "The only users that workloads may have on this host, as names or numbers separated by commas. \
              USER:GROUP also allows a group that the user is not in. If unset, a node that runs as root allows \
              every user. Any other node can give workloads only its own user.",
    reason: "a node needs root to change users, and the cluster's administrators need not be root on this host",
};

pub(super) const ENGINE: Key = Key {
    section: "workload",
    name: "engine",
    kind: Kind::UnixSocket,
    default: None,
    example: "/run/docker.sock",
    summary: "The socket of Docker or Podman on this host. If unset, this host runs no containers. It needs \
              workload.run, and a node that runs as root.",
    reason: "the socket is as good as root for the cluster's administrators, whatever workload.users says",
};

pub(super) const COMPOSE: Key = Key {
    section: "workload",
    name: "compose",
    kind: Kind::Path,
    default: None,
    example: "/usr/libexec/docker/cli-plugins/docker-compose",
    summary: "The Compose program. If unset, the node looks for the Docker plugin and for docker-compose.",
    reason: "only Compose itself knows how a project's services are created and started",
};

pub(super) const DOCKER_CONFIG: Key = Key {
    section: "workload",
    name: "docker_config",
    kind: Kind::Path,
    default: None,
    example: "/etc/postroad/docker",
    summary: "The directory with the config.json that docker login writes. If unset, it is $DOCKER_CONFIG, else \
              .docker in the home directory of the node's user.",
    reason: "an engine keeps no passwords, so the node must send them with each pull from a private registry",
};

//! The keys of a workload's file.

use postroad_cluster::{
    id::Name,
    workload::{
        check::{PERIOD_SECONDS_MAX, THRESHOLD_MAX, TIMEOUT_SECONDS_MAX},
        limits::{
            DRAIN_SECONDS_MAX, FAILBACK_SECONDS_MAX, PROVE_AFTER_SECONDS_MAX, REPLACE_AFTER_SECONDS,
            REPLACE_AFTER_SECONDS_MAX, REPLICAS_MAX, STOP_TIMEOUT_SECONDS_MAX,
        },
        restart::DELAY_SECONDS_MAX,
        secret::SecretTarget,
    },
};
use postroad_host::config::keys::{Key, Kind, List, Schema};

use crate::cli::workload::{containers, text};

/// What such a file may contain.
pub const SCHEMA: Schema = Schema {
    keys: KEYS,
    lists: &[ENVIRONMENT, FROM, SECRET_FILES, SECRET_ENV],
    aliases: &[("copies", "replicas"), ("grace_seconds", "replace_after_seconds"), ("calm", "slow")],
    heading: "# A workload. Every key is listed with its default, or with an example if it has none. Remove the # \
              before a\n\
              # key to change it. Only name, on, and one of run, image and compose are required. Apply the file as \
              often as\n\
              # you like: postroad workload apply FILE\n",
};

const ENVIRONMENT: List = List {
    section: "environment",
    kind: Kind::Text,
    name: |name| if name.contains('=') { Err("must have no =".to_owned()) } else { Ok(()) },
    example: "#GREETING = \"hello\"\n",
    says: "The program's environment variables. It inherits none from the node, and gets a standard PATH unless one is set here.",
    why: "everyone who can read the console sees these values, so passwords belong in [secret_env]",
};

const FROM: List = List {
    section: "from",
    kind: Kind::Text,
    name: |name| name.parse::<Name>().map(|_| ()).map_err(|_| Kind::Name.expected()),
    example: "#ams-1 = \"127.0.0.1:9000\"\n",
    says: "The nodes that accept connections for the workload, each with the address that it listens on, or with HTTP \
           URLs separated by spaces.",
    why: "each of these nodes forwards its connections to wherever the workload runs",
};

const SECRET_FILES: List = List {
    section: "secret_files",
    kind: Kind::Name,
    name: |name| {
        let is_valid = SecretTarget::File(name.to_owned()).is_valid();
        if is_valid { Ok(()) } else { Err("must be a file name of letters, digits, _, - and .".to_owned()) }
    },
    example: "#password = \"db-password\"\n",
    says: "The files in $CREDENTIALS_DIRECTORY, each with the name of the secret that it holds. Put a file name with a \
           dot in quotes.",
    why: "this file holds no secret values, which postroad secret set stores",
};

const SECRET_ENV: List = List {
    section: "secret_env",
    kind: Kind::Name,
    name: |name| {
        let is_valid = SecretTarget::Variable(name.to_owned()).is_valid();
        if is_valid { Ok(()) } else { Err("must be a variable name of letters, digits and _".to_owned()) }
    },
    example: "#PASSWORD = \"db-password\"\n",
    says: "The environment variables that hold secrets, each with the name of its secret.",
    why: "this file holds no secret values, which postroad secret set stores",
};

const fn key(
    name: &'static str,
    kind: Kind,
    example: &'static str,
    summary: &'static str,
    reason: &'static str,
) -> Key {
    Key { section: "workload", name, kind, default: None, example, summary, reason }
}

const fn number(min: u32, max: u32) -> Kind {
    Kind::Number { min: min as u64, max: max as u64 }
}

const KEYS: &[Key] = &[
    key("name", Kind::Name, "api", "The workload's name. It is required.", "commands and logs use this name"),
    key(
        "run",
        Kind::Text,
        "/srv/api --port 8080",
        "The program's absolute path and its arguments, quoted as in a shell or given as a list. It is required, \
         unless image or compose is set. For a container, it replaces the image's command.",
        "the program must stay in the foreground, and is restarted whenever it exits",
    ),
    key(
        "on",
        Kind::Text,
        "web-1, web-2",
        "The nodes that may run the workload, in order of preference, or any. It is required.",
        "the program must already be installed on each of these nodes",
    ),
    key(
        "image",
        Kind::Text,
        "nginx:1.27",
        "The image of a container, which runs instead of a program of the host.",
        "the image is pinned by its digest whenever the file is applied",
    ),
    key(
        "kind",
        Kind::Choice(&containers::KINDS),
        "deployment",
        "With image: a deployment's update becomes ready beside the old container, and its mode defaults to \
         available. If unset, it is container.",
        "an update without a gap needs two containers for a while",
    ),
    key(
        "compose",
        Kind::Text,
        "compose.yaml",
        "The file of a Compose project, or a list of it and its override files, relative to this file.",
        "each replica runs all services of the project on one host",
    ),
    key(
        "service",
        Kind::Text,
        "web",
        "With compose: the service that listens on port, and in which commands run. If unset, it is the only one.",
        "each service has ports of its own",
    ),
    key(
        "link",
        Kind::Text,
        "db, api:8081",
        "The links and workloads that the containers reach by name, each with an optional port.",
        "such a name is the same on every host",
    ),
    key(
        "host",
        Kind::Text,
        "web-1",
        "The node whose engine has the images. If unset, it is whichever node in the list has them.",
        "hosts can have different images under one name",
    ),
    key(
        "tie",
        Kind::Flag,
        "false",
        "Whether the kernel ends the containers when their keeper is killed. If unset, it does.",
        "the tie keeps debuggers off a container's first process",
    ),
    key(
        "replicas",
        number(1, REPLICAS_MAX),
        "3",
        "How many replicas run at a time, each on a different node. If unset, there is one, in the mode given below.",
        "the failure of one node then costs only one replica",
    ),
    key(
        "mode",
        Kind::Choice(&text::MODES),
        "available",
        "For a single replica: strict never runs two at once, and available starts the new replica before the old \
         one stops. If unset, it is strict.",
        "a web server may run twice for a moment, and most programs that write may not",
    ),
    key(
        "port",
        number(1, u16::MAX as u32),
        "8080",
        "The port on 127.0.0.1 that the program listens on.",
        "connections from the nodes in [from] are forwarded to this port",
    ),
    key(
        "health",
        Kind::Text,
        "/healthz",
        "An HTTP path on that port. A healthy replica answers it with a status from 200 to 399.",
        "a program that hangs still accepts connections",
    ),
    key(
        "health_tcp",
        Kind::Flag,
        "true",
        "Whether the health check is a connection to that port, instead of an HTTP request.",
        "not every program speaks HTTP",
    ),
    key(
        "health_command",
        Kind::Text,
        "/usr/bin/redis-cli -e ping",
        "A health check by a command, which must exit with status 0. Write it like run, and set only one kind of \
         check.",
        "a program's own client knows best whether the program works",
    ),
    key(
        "health_interval_seconds",
        number(1, PERIOD_SECONDS_MAX),
        "10",
        "The seconds between two checks of a healthy replica. If unset, it is 30.",
        "an unhealthy replica keeps getting requests until it is checked",
    ),
    key(
        "health_timeout_seconds",
        number(1, TIMEOUT_SECONDS_MAX),
        "5",
        "The seconds after which a check has failed. If unset, it is 2.",
        "a program that hangs never answers",
    ),
    key(
        "health_threshold",
        number(1, THRESHOLD_MAX),
        "3",
        "How many checks must fail in a row until the replica is restarted. If unset, it is 2.",
        "one slow answer should not restart a replica",
    ),
    key(
        "health_start_period_seconds",
        number(1, PERIOD_SECONDS_MAX),
        "300",
        "How many seconds a new replica has to pass its first check. If unset, it is 120.",
        "a revision that hangs from its start is rolled back after this time",
    ),
    key(
        "failover",
        Kind::Choice(&["fast", "normal", "slow"]),
        "slow",
        "How soon another node takes over the only replica: after 8, 15 or 40 s. If unset, it is fast.",
        "with faster failover, a shorter network outage is enough to stop the replica",
    ),
    key(
        "failback_seconds",
        number(0, FAILBACK_SECONDS_MAX),
        "300",
        "How many seconds a node that is earlier in the list must be healthy before the workload moves back to it. \
         If unset, the workload never moves back.",
        "moving back briefly interrupts a workload that has only one replica",
    ),
    key(
        "replace_after_seconds",
        number(REPLACE_AFTER_SECONDS, REPLACE_AFTER_SECONDS_MAX),
        "15",
        "In available mode or with several replicas: how many seconds a node may be unreachable before its replica \
         is replaced. If unset, it is 15.",
        "a node that only restarts should keep its replica",
    ),
    key(
        "max_unavailable",
        number(1, REPLICAS_MAX),
        "1",
        "With several replicas: how many may be out of service at once during a change. If unset, it is 1.",
        "the remaining replicas must carry the load",
    ),
    key(
        "max_surge",
        number(0, REPLICAS_MAX),
        "1",
        "With several replicas: how many extra replicas a change may start before it stops old ones. If unset, it is \
         0.",
        "extra replicas need free nodes",
    ),
    key(
        "drain_seconds",
        number(0, DRAIN_SECONDS_MAX),
        "5",
        "In available mode or with several replicas: how many seconds a replica keeps serving its open connections \
         before it stops. If unset, it is 5.",
        "requests in progress can finish, while new connections go to other replicas",
    ),
    key(
        "stop_timeout_seconds",
        number(1, STOP_TIMEOUT_SECONDS_MAX),
        "60",
        "How many seconds a replica has between its stop signal and SIGKILL when it is stopped, restarted or moved. \
         If unset, it is 30.",
        "a database needs time to save its data, but in strict mode the next replica waits that long",
    ),
    key(
        "user",
        Kind::Text,
        "www-data",
        "The user that runs each replica, by name or number. If unset, it is the node's user.",
        "a program that is broken into then has only that user's rights",
    ),
    key(
        "group",
        Kind::Text,
        "www-data",
        "The group of each replica, by name or number. If unset, it is the user's primary group.",
        "the group decides which shared files the program can use",
    ),
    key(
        "workdir",
        Kind::Text,
        "/srv/api",
        "The working directory on each node, or ~ for the user's home. If unset, it is /.",
        "many programs find their files by relative paths",
    ),
    key(
        "env_file",
        Kind::Text,
        "/etc/api.env",
        "A file of variables on each node, which is read whenever a replica starts. With - before its path, the file \
         may be missing.",
        "its variables can differ from node to node",
    ),
    key(
        "stop_signal",
        Kind::Text,
        "QUIT",
        "The signal that asks a replica to stop. If unset, it is TERM.",
        "some programs finish their requests only on another signal",
    ),
    key(
        "reload_signal",
        Kind::Text,
        "HUP",
        "The signal that postroad workload reload sends. If unset, the workload cannot be reloaded.",
        "a signal that a program does not expect would kill it",
    ),
    key(
        "restart_delay_seconds",
        number(1, DELAY_SECONDS_MAX),
        "5",
        "How many seconds a failed replica waits for its restart. The wait doubles with each failure in a row. If \
         unset, the first restart is immediate, and the second waits 1 s.",
        "a program that cannot run should not keep its host busy",
    ),
    key(
        "restart_delay_max_seconds",
        number(1, DELAY_SECONDS_MAX),
        "120",
        "The longest wait for a restart, in seconds. If unset, it is 60.",
        "a replica returns within this time once the cause of its failures is gone",
    ),
    key(
        "prove_after_seconds",
        number(0, PROVE_AFTER_SECONDS_MAX),
        "120",
        "How many seconds the first replica of a new revision must stay healthy before the others follow. If unset, \
         it is 60.",
        "a revision that fails within this time reaches only one replica",
    ),
    key(
        "protocol",
        Kind::Choice(&["auto", "h2c"]),
        "h2c",
        "How HTTP requests reach a replica. With auto, or if unset, gRPC uses HTTP/2 and all else HTTP/1.1. With h2c, \
         all but WebSockets use HTTP/2 without TLS.",
        "some programs speak only HTTP/2",
    ),
    key(
        "reserved",
        Kind::Flag,
        "true",
        "Whether an overloaded relay refuses new connections to the workload last. If unset, it does not.",
        "other programs depend on databases and storage",
    ),
    key(
        "memory",
        Kind::Text,
        "512M",
        "The memory limit of each replica, such as 512M. If unset, there is no limit.",
        "a limit keeps one workload from starving the others",
    ),
    key(
        "cpu_percent",
        number(1, 100_000),
        "150",
        "The CPU time limit of each replica, in percent of one core. If unset, there is no limit.",
        "a limit keeps one workload from starving the others",
    ),
    key(
        "tasks",
        number(1, u32::MAX),
        "200",
        "The limit on processes and threads of each replica. If unset, there is no limit.",
        "a limit keeps one workload from starving the others",
    ),
];

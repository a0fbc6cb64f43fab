//! The catalog of console operations. It is an allowlist: a browser cannot run any other command or pass any other
//! argument.

use postroad_cluster::setting;

use crate::model::query::Query;

/// What an operation acts on. The subject's name is the command's first argument, and the `of` parameter in the form's
/// URL.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Subject {
    Workload,
    /// A node, which may be a relay.
    Node,
    Link,
    Server,
    /// The latest update, which has no name.
    Update,
    /// The cluster setting with this name.
    Setting(&'static str),
    Nothing,
}

impl Subject {
    pub(crate) const fn has_name(self) -> bool {
        !matches!(self, Self::Update | Self::Setting(_) | Self::Nothing)
    }
}

/// Which nodes a form's inputs offer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NodeChoice {
    All,
    TakingWorkloads,
    /// The nodes that may run the form's workload.
    Candidates,
    /// Like `Candidates`, excluding the nodes that currently run it.
    IdleCandidates,
    /// Like `Candidates`, plus the node of the workload's original.
    CandidatesAndOriginal,
}

/// A read-only command that a form offers alongside its main command.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Preview {
    /// The button label.
    pub(crate) label: &'static str,
    pub(crate) command: &'static str,
    /// The flags that are always passed.
    pub(crate) flags: &'static [&'static str],
    /// The form fields that are passed to it.
    pub(crate) fields: &'static [&'static str],
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Operation {
    /// The form's path, relative to `/do/`.
    pub(crate) id: &'static str,
    /// The form's heading, which is followed by the subject's name.
    pub(crate) title: &'static str,
    /// The label of the submit button.
    pub(crate) verb: &'static str,
    pub(crate) command: &'static str,
    /// The flags that are always passed.
    pub(crate) flags: &'static [&'static str],
    pub(crate) subject: Subject,
    /// The form's fields, identified by their command-line argument IDs. Each needs an entry in `labels`.
    pub(crate) fields: &'static [&'static str],
    /// The fields that the form requires even though they are optional for the command.
    pub(crate) needs: &'static [&'static str],
    /// One line that describes the operation. If it is empty, the form uses the command's description.
    pub(crate) about: &'static str,
    pub(crate) nodes: NodeChoice,
    /// The form's warning. It is empty if nothing is lost, or if the command describes the loss and asks for
    /// confirmation.
    pub(crate) loss: &'static str,
    pub(crate) preview: Option<Preview>,
    /// Whether the fields are workload options, which the form prefills with their current values.
    pub(crate) edits_workload: bool,
    /// Whether the operation only completes once the relay in its `name` field is ready.
    pub(crate) awaits_relay: bool,
}

impl Operation {
    const fn new(id: &'static str, title: &'static str, command: &'static str, subject: Subject) -> Self {
        Self {
            id,
            title,
            verb: title,
            command,
            flags: &[],
            subject,
            fields: &[],
            needs: &[],
            about: "",
            nodes: if matches!(subject, Subject::Workload) { NodeChoice::Candidates } else { NodeChoice::All },
            loss: "",
            preview: None,
            edits_workload: false,
            awaits_relay: false,
        }
    }

    /// The path and query of the form for `subject`. Additional query parameters prefill fields.
    pub(crate) fn form_of(&self, subject: &str) -> (String, Query) {
        (format!("/do/{}", self.id), Query::default().with("of", subject))
    }
}

/// The operation whose form is at this path.
pub(crate) fn operation_at(path: &str) -> Option<&'static Operation> {
    let id = path.strip_prefix("/do/")?;
    OPERATIONS.iter().find(|operation| operation.id == id)
}

pub(crate) const START: Operation = Operation::new("workload/start", "Start", "workload start", Subject::Workload);

pub(crate) const STOP: Operation = Operation {
    loss: "Its addresses stop responding until you start it again. Its data is kept.",
    ..Operation::new("workload/stop", "Stop", "workload stop", Subject::Workload)
};

pub(crate) const RESTART: Operation = Operation {
    loss: "A workload with one replica may be down until its program has started again.",
    ..Operation::new("workload/restart", "Restart", "workload restart", Subject::Workload)
};

pub(crate) const RETRY: Operation = Operation::new("workload/retry", "Retry", "workload retry", Subject::Workload);

pub(crate) const ROLL_BACK: Operation = Operation {
    fields: &["revision"],
    loss: "The current revision is replaced. Its data and any migrations that it ran are not rolled back.",
    preview: Some(Preview { label: "List the revisions", command: "workload history", flags: &[], fields: &[] }),
    ..Operation::new("workload/rollback", "Roll back", "workload rollback", Subject::Workload)
};

/// After an automatic rollback, the rollback command only clears the alert.
pub(crate) const ACCEPT_ROLLBACK: Operation = Operation {
    about: "Acknowledge the failed rollout and clear its alert. The workload keeps running",
    verb: "Accept",
    ..Operation::new("workload/accept-rollback", "Accept the rollback of", "workload rollback", Subject::Workload)
};

pub(crate) const MOVE: Operation = Operation {
    fields: &["to"],
    needs: &["to"],
    nodes: NodeChoice::IdleCandidates,
    loss: "In strict mode, the workload is down from when it stops on one node until it starts on the other.",
    ..Operation::new("workload/move", "Move", "workload move", Subject::Workload)
};

pub(crate) const CANCEL_MOVE: Operation = Operation {
    flags: &["--cancel"],
    verb: "Abort",
    ..Operation::new("workload/cancel-move", "Cancel the move of", "workload move", Subject::Workload)
};

pub(crate) const PROMOTE: Operation = Operation {
    fields: &["to"],
    verb: "Promote",
    ..Operation::new("workload/promote", "Promote the standby of", "workload promote", Subject::Workload)
};

pub(crate) const RESTORE: Operation = Operation {
    about: "Replace the workload's data with an earlier copy or a backup",
    fields: &["at"],
    needs: &["at"],
    preview: Some(Preview { label: "List the restore points", command: "workload restore", flags: &[], fields: &[] }),
    ..Operation::new("workload/restore", "Restore", "workload restore", Subject::Workload)
};

pub(crate) const UNDO_RESTORE: Operation = Operation {
    flags: &["--undo"],
    verb: "Undo",
    ..Operation::new("workload/undo-restore", "Undo the restore of", "workload restore", Subject::Workload)
};

pub(crate) const CANCEL_RESTORE: Operation = Operation {
    flags: &["--cancel"],
    verb: "Abort",
    ..Operation::new("workload/cancel-restore", "Cancel the restore of", "workload restore", Subject::Workload)
};

pub(crate) const DISCARD_DATA: Operation = Operation {
    about: "Delete the data that a former owner kept after a promotion",
    fields: &["discard"],
    needs: &["discard"],
    verb: "Discard",
    ..Operation::new("workload/discard", "Discard old data of", "workload data", Subject::Workload)
};

pub(crate) const RELEASE_COPIES: Operation = Operation {
    flags: &["--release"],
    verb: "Delete",
    ..Operation::new("workload/release", "Delete the held copies of", "workload data", Subject::Workload)
};

const AVAILABILITY_FIELDS: &[&str] = &[
    "replicas",
    "mode",
    "on",
    "unordered",
    "failover",
    "failback",
    "replace-after",
    "max-unavailable",
    "surge",
    "drain",
    "prove-after",
];

pub(crate) const AVAILABILITY: Operation = Operation {
    about: "Choose where the workload runs and how it fails over",
    fields: AVAILABILITY_FIELDS,
    nodes: NodeChoice::TakingWorkloads,
    verb: "Save",
    preview: Some(Preview {
        label: "Check",
        command: "workload set",
        flags: &["--dry-run"],
        fields: AVAILABILITY_FIELDS,
    }),
    edits_workload: true,
    ..Operation::new("workload/availability", "Availability of", "workload set", Subject::Workload)
};

const ADOPT_FIELDS: &[&str] = &["workload", "project", "container", "host", "service", "port", "url"];

pub(crate) const ADOPT: Operation = Operation {
    fields: ADOPT_FIELDS,
    verb: "Adopt",
    preview: Some(Preview { label: "Check", command: "workload check", flags: &[], fields: ADOPT_FIELDS }),
    ..Operation::new("workload/adopt", "Adopt a container or a project", "workload adopt", Subject::Nothing)
};

pub(crate) const DISABLE: Operation = Operation {
    fields: &["on"],
    needs: &["on"],
    nodes: NodeChoice::CandidatesAndOriginal,
    verb: "Disable",
    loss: "The workload will no longer survive the loss of its node. If it was adopted on that node, the original is \
           given back and the workload is removed.",
    ..Operation::new("workload/disable", "Disable failover for", "workload disable", Subject::Workload)
};

pub(crate) const DRAIN_NODE: Operation = Operation {
    verb: "Drain",
    loss: "Each workload in strict mode is down briefly while it moves.",
    ..Operation::new("node/drain", "Drain the workloads of", "node drain", Subject::Node)
};

pub(crate) const RESUME_NODE: Operation =
    Operation { verb: "Resume", ..Operation::new("node/resume", "Allow workloads on", "node resume", Subject::Node) };

pub(crate) const STEP_DOWN: Operation =
    Operation::new("control/step-down", "Change the leader", "control step-down", Subject::Nothing);

pub(crate) const ADD_RELAY: Operation = Operation {
    about: "Create a command that joins a host as a relay and installs its service. Run it there as root",
    fields: &["name", "advertise"],
    verb: "Invite",
    awaits_relay: true,
    ..Operation::new("relay/add", "Add a relay", "relay add", Subject::Nothing)
};

pub(crate) const DRAIN_RELAY: Operation =
    Operation { verb: "Drain", ..Operation::new("relay/drain", "Drain the relay", "relay drain", Subject::Node) };

pub(crate) const RESUME_RELAY: Operation =
    Operation { verb: "Resume", ..Operation::new("relay/resume", "Resume the relay", "relay resume", Subject::Node) };

pub(crate) const REMOVE_RELAY: Operation =
    Operation { verb: "Remove", ..Operation::new("relay/remove", "Remove the relay", "relay remove", Subject::Node) };

pub(crate) const RE_ENROL_RELAY: Operation = Operation {
    fields: &["from", "force"],
    loss: "The relay's current key becomes invalid once you run the printed command on its host.",
    ..Operation::new("relay/re-enroll", "Re-enroll", "relay re-enroll", Subject::Node)
};

pub(crate) const RENEW_RELAY: Operation = Operation {
    verb: "Renew",
    ..Operation::new("relay/renew-certificate", "Renew the certificate of", "relay renew-certificate", Subject::Node)
};

pub(crate) const DISCONNECT_RELAY: Operation = Operation {
    verb: "Disconnect",
    ..Operation::new("relay/force-disconnect", "Disconnect the flows of", "relay force-disconnect", Subject::Node)
};

pub(crate) const REBALANCE: Operation = Operation {
    verb: "Rebalance",
    preview: Some(Preview { label: "Check", command: "relay rebalance", flags: &["--dry-run"], fields: &[] }),
    ..Operation::new("relay/rebalance", "Rebalance the relays", "relay rebalance", Subject::Nothing)
};

pub(crate) const PAUSE_UPDATE: Operation =
    Operation { verb: "Pause", ..Operation::new("update/pause", "Pause the update", "update pause", Subject::Update) };

pub(crate) const RETRY_UPDATE: Operation = Operation {
    fields: &["skip", "force"],
    verb: "Retry",
    ..Operation::new("update/retry", "Retry the update", "update retry", Subject::Update)
};

pub(crate) const ABANDON_UPDATE: Operation = Operation {
    verb: "Abandon",
    ..Operation::new("update/abandon", "Abandon the update", "update abandon", Subject::Update)
};

pub(crate) const MARK_CHECKER: Operation = Operation {
    flags: &["--checker"],
    verb: "Mark",
    loss: "A server that no checker can reach is considered blocked and is removed from its routes.",
    ..Operation::new("server/checker", "Mark as a checker:", "health server set", Subject::Server)
};

pub(crate) const UNMARK_CHECKER: Operation = Operation {
    flags: &["--no-checker"],
    verb: "Unmark",
    ..Operation::new("server/no-checker", "Unmark the checker", "health server set", Subject::Server)
};

pub(crate) const ADD_LINK: Operation = Operation {
    fields: &["name", "from", "to", "spread"],
    verb: "Add",
    ..Operation::new("link/add", "Add a link", "link add", Subject::Nothing)
};

pub(crate) const REMOVE_LINK: Operation = Operation {
    verb: "Remove",
    loss: "Its open connections are closed, and its nodes stop listening.",
    ..Operation::new("link/remove", "Remove the link", "link remove", Subject::Link)
};

pub(crate) const POLICY_LEASE: Operation = Operation {
    fields: &["value"],
    about: "Set how long relays keep working without the control plane",
    verb: "Save",
    ..Operation::new(
        "setting/policy-lease",
        "Change the policy lease",
        "setting set",
        Subject::Setting(setting::POLICY_LEASE_HOURS.name),
    )
};

pub(crate) const GRANT_LIFETIME: Operation = Operation {
    fields: &["value"],
    about: "Set how long a node may use a relay before it needs a new grant",
    verb: "Save",
    ..Operation::new(
        "setting/grant-lifetime",
        "Change the grant lifetime",
        "setting set",
        Subject::Setting(setting::GRANT_HOURS.name),
    )
};

pub(crate) static OPERATIONS: &[Operation] = &[
    START,
    STOP,
    RESTART,
    RETRY,
    ROLL_BACK,
    ACCEPT_ROLLBACK,
    MOVE,
    CANCEL_MOVE,
    PROMOTE,
    RESTORE,
    UNDO_RESTORE,
    CANCEL_RESTORE,
    DISCARD_DATA,
    RELEASE_COPIES,
    AVAILABILITY,
    ADOPT,
    DISABLE,
    DRAIN_NODE,
    RESUME_NODE,
    STEP_DOWN,
    ADD_RELAY,
    DRAIN_RELAY,
    RESUME_RELAY,
    REMOVE_RELAY,
    RE_ENROL_RELAY,
    RENEW_RELAY,
    DISCONNECT_RELAY,
    REBALANCE,
    POLICY_LEASE,
    GRANT_LIFETIME,
    PAUSE_UPDATE,
    RETRY_UPDATE,
    ABANDON_UPDATE,
    MARK_CHECKER,
    UNMARK_CHECKER,
    ADD_LINK,
    REMOVE_LINK,
];

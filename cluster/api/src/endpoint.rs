//! All API routes, with their request and response types. Both the node's routing table and the commands use these
//! constants.
//!
//! The response type is `Value` if the response only echoes what was done, or if its real type is internal to the node.
//! The latter applies to the actor and trace pages, the pages that only the console shows, and the supervisor's report.
//! The response to [`LINK_TEST`] depends on the kind of test.

use postroad_cluster::{archive::Archive, state::forced::ForcedRemoval, update::plan::Plan};
use serde_json::Value;

use crate::{
    compat,
    page::{
        explain::{CircuitExplanation, Explanation},
        health::Mesh,
        node_stats::NodeStats,
        overview::Overview,
        workload_plan::WorkloadPlan,
    },
    request::{Endpoint, Fixed, Named, Pattern},
    status::{
        alert::{Alerts, TestResult},
        control::{ControlView, LeaderFacts},
        media::AgentStatus,
        node::Status,
        problem::Problem,
        relays::Relays,
        update::UpdateStatus,
    },
    types::{
        ArchiveHolders, Audit, Balancer, BalancerAdd, BalancerDetails, BalancerList, BalancerSet, BalancerSetResult,
        CertificateEnable, CertificatePage, CertificateRenew, CommandStart, EnginePage, Held, Job, JobCall, JobRequest,
        LevelRaised, Link, LinkAdd, LinkList, LinkRetarget, LinkRetargetResult, LinkSet, LinkSetResult, LinkTest,
        ListenError, LoadRequest, MeasuredLoad, MediaChange, MediaPublish, MediaVersion, NewListeners, Node, NodeList,
        Promote, Rebalance, RebalanceResult, RelayDetails, RelayDrainResult, RelayRenewed, ReloadRequest, RoleChange,
        RouteList, SecretChange, SecretList, SecretSet, ServedRoute, Server, ServerAdd, ServerList, ServerSet, Setting,
        SettingChange, SettingList, SettingSet, SteppedDown, TimeReset, Token, TokenCreate, TokenList, UpdateConfirmed,
        UpdateRetry, UpdateStart, UploadPart, Workload, WorkloadAdd, WorkloadDataOrder, WorkloadDefinition,
        WorkloadHistory, WorkloadOrder, WorkloadOutput, WorkloadPage, WorkloadRollback, WorkloadSet,
        backups::{BackupPage, BackupRequest, BackupSet, WorkloadRestoreOrder},
        deploy_key::DeployKey,
        hosts::{HostPage, ImagePush, IngressSetup},
        recovery::{BackupDocument, ConnectControl, NodesOff, ReEnroll, ReEnrollToken, RestoreReport},
    },
};

/// Declares a constant for each endpoint, and a list of all endpoints.
macro_rules! endpoints {
    ($($name:ident: $kind:ident, $method:ident $path:literal, $body:ty => $answer:ty;)*) => {
        $(
            #[doc = concat!("`", stringify!($method), " /api/", $path, "`")]
            pub const $name: Endpoint<$kind, $body, $answer> = Endpoint::new(stringify!($method), $path);
        )*

        /// Every endpoint.
        pub const ALL: &[Pattern] = &[$($name.pattern),*];

        #[cfg(test)]
        const KINDS: &[(&str, &str)] = &[$((stringify!($kind), $path)),*];
    };
}

endpoints! {
    // Operator actions
    AUDIT: Fixed, GET "audit", () => Audit;
    RESTART: Named, POST "restart/{*path}", () => Value;
    REBALANCE: Fixed, POST "relays/rebalance", Rebalance => RebalanceResult;
    MOVE_CIRCUIT: Named, POST "moves/{circuit}", () => Value;
    RETRY_MOVES: Fixed, POST "rebalance/retry", () => Value;

    // Actors
    ACTOR_SHOW: Named, GET "actors/{*path}", () => Value;
    TREE_PAGE: Fixed, GET "console/tree", () => Value;
    ACTORS_PAGE: Fixed, GET "console/actors", () => Value;
    ACTOR_PAGE: Named, GET "console/actor/{*path}", () => Value;
    RECORDING_PAGE: Named, GET "console/recording/{*path}", () => Value;

    // Alerts
    ALERTS_PAGE: Fixed, GET "console/alerts", () => Alerts;
    ALERTS_OF_LEADER: Fixed, GET "leader/alerts", () => Alerts;
    ALERT_TEST: Fixed, POST "alert/test", () => Vec<TestResult>;

    // Backups stored with restic
    BACKUPS_PAGE: Fixed, GET "console/backups", () => BackupPage;
    BACKUPS_SET: Fixed, POST "backups", BackupSet => BackupPage;
    BACKUPS_RUN: Fixed, POST "backups/run", BackupRequest => BackupPage;
    BACKUPS_DISABLE: Fixed, POST "backups/disable", () => BackupPage;

    // Database balancers
    BALANCER_LIST: Fixed, GET "balancers", () => BalancerList;
    BALANCER_ADD: Fixed, POST "balancers", BalancerAdd => Balancer;
    BALANCER_SHOW: Named, GET "balancers/{name}", () => BalancerDetails;
    BALANCER_SET: Named, POST "balancers/{name}", BalancerSet => BalancerSetResult;
    BALANCER_REMOVE: Named, DELETE "balancers/{name}", () => Balancer;

    // Ingress certificates
    CERTIFICATE_PAGE: Fixed, GET "console/certificates", () => CertificatePage;
    CERTIFICATE_ENABLE: Fixed, POST "certificates/enable", CertificateEnable => CertificatePage;
    CERTIFICATE_DISABLE: Fixed, POST "certificates/disable", () => CertificatePage;
    CERTIFICATE_RENEW: Fixed, POST "certificates/renew", CertificateRenew => CertificatePage;

    // Console pages
    OVERVIEW_PAGE: Fixed, GET "console/overview", () => Overview;
    STATS_PAGE: Fixed, GET "console/stats", () => NodeStats;
    LINKS_PAGE: Fixed, GET "console/links", () => Value;
    NODE_LINKS_PAGE: Fixed, GET "console/node-links", () => Value;
    ADDRESSES_PAGE: Fixed, GET "console/addresses", () => Value;
    BALANCERS_PAGE: Fixed, GET "console/balancers", () => Value;
    NODE_BALANCERS_PAGE: Fixed, GET "console/node-balancers", () => Value;
    TOPOLOGY_PAGE: Fixed, GET "console/topology", () => Value;
    CONTROL_PAGE: Fixed, GET "console/control", () => Value;
    AUDIT_PAGE: Fixed, GET "console/audit", () => Audit;
    EXPLAIN_PAGE: Fixed, GET "console/explain", () => Explanation;
    CIRCUITS_PAGE: Fixed, GET "console/circuits", () => Vec<CircuitExplanation>;
    TRACE_PAGE: Named, GET "console/trace/{id}", () => Value;
    STEPS_PAGE: Fixed, GET "console/steps", () => Value;

    // Control nodes
    CONTROL_LIST: Fixed, GET "control", () => ControlView;
    CONTROL_REMOVE: Named, DELETE "control/{name}", () => Value;
    CONTROL_PROMOTE: Fixed, POST "control/promote", Promote => Value;
    CONTROL_STEP_DOWN: Fixed, POST "control/step-down", () => SteppedDown;
    VOTER_ADD: Named, POST "control/voters/{name}", () => Value;
    VOTER_REMOVE: Named, DELETE "control/voters/{name}", () => Value;

    // Deploy keys. The restriction applies to all later requests on the same connection.
    CONNECTION_LIMIT: Fixed, POST "connection/limit", DeployKey => Value;

    // Health checks
    HEALTH_PAGE: Fixed, GET "console/health", () => Mesh;
    JUDGED_HEALTH: Fixed, GET "leader/health", () => Mesh;
    ROUTE_LIST: Fixed, GET "health/routes", () => RouteList;
    ROUTE_SHOW: Named, GET "health/routes/{name}", () => ServedRoute;
    SERVER_LIST: Fixed, GET "health/servers", () => ServerList;
    SERVER_ADD: Fixed, POST "health/servers", ServerAdd => Server;
    SERVER_SHOW: Named, GET "health/servers/{name}", () => Server;
    SERVER_SET: Named, POST "health/servers/{name}", ServerSet => Server;
    SERVER_REMOVE: Named, DELETE "health/servers/{name}", () => Server;

    // Jobs for container hosts
    ENGINE_LIST: Fixed, GET "engines", () => EnginePage;
    JOB_BEGIN: Fixed, POST "jobs", JobRequest => Job;
    JOB_FOLLOW: Named, POST "jobs/{id}", () => Job;
    JOB_HERE: Fixed, POST "job", JobCall => Job;

    // A command with streaming input and output. The response upgrades the connection.
    COMMAND_START: Fixed, POST "commands", CommandStart => Value;

    // Leaving the cluster
    LEAVE: Fixed, POST "leave", () => Value;

    // Links
    LINK_LIST: Fixed, GET "links", () => LinkList;
    LINK_ADD: Fixed, POST "links", LinkAdd => Value;
    LINK_SHOW: Named, GET "links/{name}", () => Link;
    LINK_SET: Named, POST "links/{name}", LinkSet => LinkSetResult;
    LINK_REMOVE: Named, DELETE "links/{name}", () => Link;
    LINK_RETARGET: Named, POST "links/{name}/target", LinkRetarget => LinkRetargetResult;
    LINK_TEST: Named, POST "links/{name}/test", LinkTest => Value;

    // Listeners that a change would open
    LISTENERS_CHECK: Fixed, POST "listeners/check", NewListeners => Option<ListenError>;

    // Media
    MEDIA_PAGE: Fixed, GET "console/media", () => AgentStatus;
    AGENT_STATUS: Fixed, GET "leader/media", () => AgentStatus;
    MEDIA_CURRENT: Fixed, GET "media/current", () => MediaVersion;
    MEDIA_VERSION: Named, GET "media/versions/{number}", () => MediaVersion;
    MEDIA_PUBLISH: Fixed, POST "media/versions", MediaPublish => MediaChange;

    // Nodes
    NODE_LIST: Fixed, GET "nodes", () => NodeList;
    NODE_SHOW: Named, GET "nodes/{name}", () => Node;
    NODE_REMOVE: Named, DELETE "nodes/{name}", () => Value;
    NODE_ROLE: Named, POST "nodes/{name}/role", RoleChange => Value;
    ROLE_HERE: Fixed, POST "role", RoleChange => Value;
    FORCED_REMOVAL_SHOW: Named, GET "nodes/{name}/forced-removal", () => ForcedRemoval;
    FORCED_REMOVAL: Named, POST "nodes/{name}/forced-removal", () => ForcedRemoval;
    REMOVAL_CHECK: Named, GET "removals/{name}", () => Value;
    LEVEL_RAISE: Fixed, POST "level/raise", () => LevelRaised;
    TIME_RESET: Fixed, POST "time/reset", () => TimeReset;

    // The node's processes
    PROCESS_SHOW: Fixed, GET "process", () => Value;
    PROCESS_RELOAD: Fixed, POST "reload", ReloadRequest => Value;

    // Backups, restores and re-enrolment
    BACKUP: Fixed, POST "backup", () => BackupDocument;
    RESTORE_REPORT: Fixed, GET "restore", () => RestoreReport;
    RESTORE_ACCEPT: Fixed, POST "restore/accept", () => RestoreReport;
    CONTROL_CONNECT: Fixed, POST "control/connect", ConnectControl => Value;
    NODES_OFF: Fixed, POST "nodes-off", NodesOff => Value;
    REENROLL_TOKEN: Named, POST "nodes/{name}/re-enroll", ReEnrollToken => Token;
    REENROLL: Fixed, POST "re-enroll", ReEnroll => Value;
    RECENT_LOG: Fixed, GET "console/log", () => Value;

    // Relays
    RELAY_LIST: Fixed, GET "relays", () => Relays;
    RELAY_SHOW: Named, GET "relays/{name}", () => RelayDetails;
    RELAY_DRAIN: Named, POST "relays/{name}/drain", () => RelayDrainResult;
    RELAY_RESUME: Named, POST "relays/{name}/resume", () => RelayDrainResult;
    RELAY_DISCONNECT: Named, POST "relays/{name}/disconnect", () => RelayDrainResult;
    RELAY_REMOVE: Named, DELETE "relays/{name}", () => Value;
    RELAY_RENEW: Named, POST "relays/{name}/renew-certificate", () => RelayRenewed;
    RELAY_LOAD: Named, POST "relays/{name}/load", LoadRequest => MeasuredLoad;
    LOAD_FOR_CONTROL: Named, POST "load/{relay}", () => Value;
    RENEW_HERE: Fixed, POST "certificate/renew", () => RelayRenewed;

    // Release uploads
    RELEASE_BEGIN: Fixed, POST "releases", Archive => Held;
    RELEASE_PART: Named, POST "releases/{id}/parts", UploadPart => Held;
    RELEASE_VERIFY: Named, POST "releases/{id}/verify", Archive => Archive;
    RELEASE_SPREAD: Named, POST "releases/{id}/spread", () => ArchiveHolders;

    // Secrets
    SECRET_LIST: Fixed, GET "secrets", () => SecretList;
    SECRET_SET: Named, POST "secrets/{name}", SecretSet => SecretChange;
    SECRET_REMOVE: Named, DELETE "secrets/{name}", () => Value;

    // Settings
    SETTING_LIST: Fixed, GET "settings", () => SettingList;
    SETTING_SHOW: Named, GET "settings/{name}", () => Setting;
    SETTING_SET: Named, POST "settings/{name}", SettingSet => SettingChange;

    // Status
    STATUS_SHOW: Fixed, GET "status", () => Status;
    LEADER: Fixed, GET "leader", () => LeaderFacts;
    CONTACT_PAGE: Fixed, GET "console/contact", () => crate::status::contact::Contact;
    PROBLEMS_PAGE: Fixed, GET "console/problems", () => Vec<Problem>;

    // Tokens
    TOKEN_LIST: Fixed, GET "tokens", () => TokenList;
    TOKEN_CREATE: Fixed, POST "tokens", TokenCreate => Token;
    TOKEN_REVOKE: Named, DELETE "tokens/{id}", () => Value;

    // Updates
    UPDATE_PAGE: Fixed, GET "console/updates", () => UpdateStatus;
    UPDATE_PLAN: Fixed, POST "update/plan", UpdateStart => Plan;
    UPDATE_START: Fixed, POST "update/start", UpdateStart => UpdateStatus;
    UPDATE_PAUSE: Fixed, POST "update/pause", () => UpdateStatus;
    UPDATE_RETRY: Fixed, POST "update/retry", UpdateRetry => UpdateStatus;
    UPDATE_ABANDON: Fixed, POST "update/abandon", () => UpdateStatus;
    UPDATE_RESTORE: Fixed, POST "update/restore", UpdateRetry => UpdateStatus;
    UPDATE_CONFIRM: Fixed, POST "update/confirm", () => UpdateConfirmed;

    // Workloads
    WORKLOAD_PAGE: Fixed, GET "console/workloads", () => WorkloadPage;
    WORKLOAD_LIST: Fixed, GET "workloads", () => Vec<Workload>;
    WORKLOAD_ADD: Fixed, POST "workloads", WorkloadAdd => Workload;
    WORKLOAD_SHOW: Named, GET "console/workloads/{name}", () => Workload;
    WORKLOAD_OUTPUT: Named, GET "console/workloads/{name}/output", () => WorkloadOutput;
    WORKLOAD_LAST_OUTPUT: Named, GET "console/workloads/{name}/last-output", () => Vec<String>;
    WORKLOAD_PLAN: Named, GET "console/workloads/{name}/plan", () => WorkloadPlan;
    WORKLOAD_PLAN_OF_LEADER: Named, GET "leader/workloads/{name}/plan", () => WorkloadPlan;
    WORKLOAD_USAGE: Named, GET "console/workloads/{name}/usage", () => Value;
    WORKLOAD_NODE_USAGE: Named, GET "console/workloads/{name}/node-usage", () => Value;
    WORKLOAD_HISTORY: Named, GET "console/rollouts/{name}", () => WorkloadHistory;
    WORKLOAD_HISTORY_WITH_OUTPUT: Named, GET "console/rollouts/{name}/output", () => WorkloadHistory;
    WORKLOAD_ROLLBACK: Named, POST "workloads/{name}/rollback", WorkloadRollback => Workload;
    WORKLOAD_SET: Named, POST "workloads/{name}", WorkloadSet => Workload;
    WORKLOAD_REHEARSE: Named, POST "workloads/{name}/rehearse", WorkloadSet => Workload;
    WORKLOAD_REMOVE: Named, DELETE "workloads/{name}", () => Workload;
    WORKLOAD_ORDER: Named, POST "workloads/{name}/order", WorkloadOrder => Workload;
    WORKLOAD_DATA_ORDER: Named, POST "workloads/{name}/data", WorkloadDataOrder => Workload;
    WORKLOAD_RESTORE: Named, POST "workloads/{name}/restore", WorkloadRestoreOrder => Workload;
    WORKLOAD_GIVE_BACK: Named, POST "workloads/{name}/give-back", () => Workload;
    WORKLOAD_COMPARE: Named, POST "workloads/{name}/compare", WorkloadDefinition => Value;
    WORKLOAD_PUSH: Named, POST "workloads/{name}/images", ImagePush => Value;
    HOST_LIST: Fixed, GET "hosts", () => HostPage;
    INGRESS_PAGE: Fixed, GET "console/ingress", () => IngressSetup;
    NODE_DRAIN: Named, POST "nodes/{name}/drain", () => WorkloadPage;
    NODE_RESUME: Named, POST "nodes/{name}/resume", () => Value;
}

/// Returns whether this release has an endpoint for a request, under either its current or an old URL.
pub fn exists(method: &str, address: &str) -> bool {
    let renamed = compat::new_address(method, address);
    let (path, _) = compat::split(renamed.as_deref().unwrap_or(address));
    ALL.iter().any(|pattern| pattern.method == method && compat::parameter(pattern.path, path).is_some())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_endpoint_takes_a_name_if_its_path_has_a_parameter() {
        for (kind, path) in KINDS {
            assert_eq!(*kind == "Named", path.contains('{'), "{path}");
        }
    }

    #[test]
    fn exists_distinguishes_known_from_unknown_endpoints() {
        assert!(exists("GET", "/api/links/db?wide=1"));
        assert!(exists("POST", "/api/links/db/trial"));
        assert!(!exists("GET", "/api/links/db/target"));
        assert!(!exists("GET", "/links"));
    }
}

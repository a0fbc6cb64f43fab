//! The stable error codes of a `Refusal`, each with its kind. Programs match on these codes, so the meaning of a
//! released code never changes. A refusal can only contain a code from this list.

use super::Kind;

mod word;

macro_rules! codes {
    ($($(#[$doc:meta])* $name:ident: $kind:ident,)+) => {
        /// The error code of a refusal, for example `code::NO_LEADER`.
        #[allow(non_camel_case_types, clippy::upper_case_acronyms, reason = "a code is written as it is sent")]
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Code {
            $($(#[$doc])* $name,)+
        }

        pub use Code::{$($name,)+};

        impl Code {
            /// All codes.
            pub const ALL: &[Self] = &[$(Self::$name,)+];

            /// Returns the code as it is sent and displayed.
            #[must_use]
            pub const fn as_str(self) -> &'static str {
                match self {
                    $(Self::$name => stringify!($name),)+
                }
            }

            /// Returns the kind of error, which tells the caller how to interpret the code.
            #[must_use]
            pub const fn kind(self) -> Kind {
                match self {
                    $(Self::$name => Kind::$kind,)+
                }
            }
        }
    };
}

codes! {
    /// The cluster has not been created yet.
    NOT_FOUNDED: NotHere,
    /// The cluster already exists.
    ALREADY_FOUNDED: Refused,
    /// The log entry was not applied, because it is not newer than the cluster state.
    ENTRY_OLD: Refused,
    /// The cluster state changed after the command read it.
    VERSION_CHANGED: Refused,
    /// The node that sent the command or request does not have permission for it.
    NOT_ALLOWED: Refused,
    /// A text value is too long or contains invalid characters.
    TEXT_INVALID: Refused,
    /// The certificate or signature is malformed.
    CERTIFICATE_INVALID: Refused,
    /// The address is not in the form `host:port`.
    ADDRESS_INVALID: Refused,
    /// A control node or relay requires an advertised address, but none was specified.
    ADDRESS_MISSING: Refused,
    /// Another node already advertises this address.
    ADDRESS_TAKEN: Refused,
    /// The host already has a relay (RP-8).
    RELAY_EXISTS: Refused,
    /// The name is already in use.
    NAME_TAKEN: Refused,
    /// The key belongs to another node.
    KEY_TAKEN: Refused,
    /// The node's certificate does not match the key that the node joined with.
    KEY_OTHER: Refused,
    /// There is no such node.
    NODE_UNKNOWN: NotFound,
    /// The node cannot be removed while it is a consumer or the target of a link.
    NODE_HAS_LINKS: Refused,
    /// The node does not have the role that the command requires.
    ROLE_MISSING: Refused,
    /// No role was specified, or the roles cannot be combined.
    ROLES_INVALID: Refused,
    /// The node is the last control node, or the last control node that can sign.
    LAST_CONTROL: Refused,
    /// There is no such token.
    TOKEN_UNKNOWN: NotFound,
    /// The token has expired.
    TOKEN_EXPIRED: Refused,
    /// The token has already been used.
    TOKEN_USED: Refused,
    /// The token was revoked.
    TOKEN_REVOKED: Refused,
    /// The token was created for a node with a different name.
    TOKEN_OTHER_NAME: Refused,
    /// A token with this ID already exists.
    TOKEN_EXISTS: Refused,
    /// The token's expiry time is in the past or too far in the future.
    TOKEN_LIFETIME: Refused,
    /// There is no such link.
    LINK_UNKNOWN: NotFound,
    /// The link has no consumer, or connects a node to itself.
    LINK_INVALID: Refused,
    /// The link or workload, or its port, cannot be removed while a workload's containers are linked to it.
    LINK_IN_USE: Refused,
    /// Another link or workload already listens on this address on the node.
    LISTEN_TAKEN: Refused,
    /// A setting's value is out of range.
    SETTING_OUT_OF_BOUNDS: Refused,
    /// A limit on the number of objects or requests has been reached.
    TOO_MANY: Refused,
    /// The grant does not match the request, or the link route is not in the relay's policy (RP-62).
    POLICY_MISMATCH: Refused,
    /// The grant (a node's permission to use a link) has expired.
    GRANT_EXPIRED: Refused,
    /// The grant (a node's permission to use a link) is not valid yet.
    GRANT_EARLY: Refused,
    /// The grant was not signed by a control node of this cluster.
    GRANT_UNTRUSTED: Refused,
    /// The relay has not received a policy from the control plane yet (RP-62).
    POLICY_REQUIRED: Refused,
    /// The relay's policy lease has expired (RP-25).
    POLICY_EXPIRED: Refused,
    /// A session with a relay did not start with a hello request.
    SESSION_NOT_GREETED: Refused,
    /// The session was replaced by a newer session from the same node.
    SESSION_REPLACED: Refused,
    /// The node is not allowed to open a session with this relay.
    SESSION_NOT_ALLOWED: Refused,
    /// A newer generation of the link is already registered with the relay.
    GENERATION_OLD: Refused,
    /// The requested node has no session with this relay, or closed its session during the request.
    PEER_ABSENT: Refused,
    /// The link's target node has not registered its endpoint with this relay.
    ENDPOINT_ABSENT: Refused,
    /// The target node rejected the relay's request.
    PEER_REFUSED: Refused,
    /// The channel was closed before it was established.
    CHANNEL_CLOSED: Refused,
    /// The target node announced that it is restarting (RP-34, RP-62). Consumers keep their connections waiting for a
    /// limited time.
    ENDPOINT_RESTARTING: Refused,
    /// The relay did not apply the revocation of a link route in time (RP-35).
    RELAY_STALE: Refused,
    /// The relay is being drained, and does not accept new connections.
    RELAY_DRAINING: Refused,
    /// The relay is low on CPU, memory or file descriptors, and is temporarily rejecting new connections (RP-20).
    RELAY_OVERLOADED: Refused,
    /// The relay is not being drained.
    RELAY_NOT_DRAINING: Refused,
    /// The relay is not connected to the control nodes (RP-41).
    RELAY_NOT_CONNECTED: Refused,
    /// The relay runs on a control node, and can only be removed together with that node (RP-49).
    RELAY_LOCAL: Refused,
    /// The relay cannot be removed, because it is in service or still carries connections (RP-48).
    RELAY_NOT_DRAINED: Refused,
    /// The relay is offline, but could still admit connections because its last policy has not expired (RP-48).
    RELAY_OFFLINE_REMOVAL_UNSAFE: Refused,
    /// The relay is the only ready relay that both ends of a link can reach (RP-48).
    RELAY_LAST_PATH: Refused,
    /// The node is a protected relay, which rejects every request from the cluster that affects its host (RP-47).
    RELAY_PROTECTED: Refused,
    /// There is no such database balancer.
    BALANCER_UNKNOWN: NotFound,
    /// The database balancer has no database nodes, no node to run on, or an invalid list of database nodes.
    BALANCER_INVALID: Refused,
    /// The database balancer changed after the command read it.
    BALANCER_CHANGED: Refused,
    /// The node cannot be removed while it runs a balancer.
    NODE_HAS_BALANCERS: Refused,
    /// There is no such version of the media table.
    MEDIA_VERSION_UNKNOWN: NotFound,
    /// There is no such server.
    SERVER_UNKNOWN: NotFound,
    /// The server cannot be probed, or has conflicting options.
    SERVER_INVALID: Refused,
    /// The server changed after the command read it.
    SERVER_CHANGED: Refused,
    /// The node cannot be removed while it hosts a health-checked server.
    NODE_HAS_SERVERS: Refused,
    /// There is no such workload.
    WORKLOAD_UNKNOWN: NotFound,
    /// The workload's definition is invalid, or no node could run it.
    WORKLOAD_INVALID: Refused,
    /// The workload changed after the command read it.
    WORKLOAD_CHANGED: Refused,
    /// The workload has no revision with this number, or the revision is no longer kept.
    WORKLOAD_REVISION_UNKNOWN: NotFound,
    /// There is no proven revision to roll back to, or the specified revision is not proven.
    WORKLOAD_NO_PROVEN_REVISION: Refused,
    /// There is no such secret, or that version of it is no longer kept.
    SECRET_UNKNOWN: NotFound,
    /// The secret's value is empty or too large, or cannot be passed to a workload in the requested way.
    SECRET_INVALID: Refused,
    /// The secret cannot be removed while a workload uses it.
    SECRET_IN_USE: Refused,
    /// The secret's key could not be stored on a majority of the control nodes, so the secret was not changed.
    SECRET_KEY_NOT_STORED: NotHere,
    /// The cluster cannot order a certificate for this name, or cannot use the response from the certificate authority.
    ACME_IMPOSSIBLE: Refused,
    /// There are too few relays to vote on the workload's lease.
    AVAILABILITY_FEW_RELAYS: Refused,
    /// The workload is not stopped, or one of its replicas may still be running.
    AVAILABILITY_NOT_STOPPED: Refused,
    /// The workload has data, so it must run as a single replica on the node that owns the data. Also returned if the
    /// source of a mount is missing, or if a change would lose the journal of a single-file database.
    AVAILABILITY_HAS_MOUNTS: Refused,
    /// The workload uses a device on its node, so it must run as a single replica on that node.
    AVAILABILITY_HAS_DEVICES: Refused,
    /// The workload shares a PID namespace, so it must run as a single replica on one node.
    AVAILABILITY_SHARED_PID_NAMESPACE: Refused,
    /// The workload is stopped.
    AVAILABILITY_STOPPED: Refused,
    /// The workload is not allowed to run on this node.
    AVAILABILITY_NODE_NOT_LISTED: Refused,
    /// The node is drained, so it does not run workloads.
    AVAILABILITY_NODE_DRAINED: Refused,
    /// The command requires a workload with a single replica, but this workload has several.
    AVAILABILITY_SEVERAL_COPIES: Refused,
    /// The workload is switching between running with and without a lease, or is handing back its adopted container or
    /// project.
    AVAILABILITY_DISABLE_IN_PROGRESS: Refused,
    /// The workload has not finished adopting its container or project.
    AVAILABILITY_ADOPTION_IN_PROGRESS: Refused,
    /// A move or promotion of the workload's data is in progress. Wait for it to finish.
    DATA_CHANGE_IN_PROGRESS: Refused,
    /// A promotion would lose writes. The owner of the data is reachable, so you can keep them by moving the data
    /// instead.
    DATA_OWNER_ANSWERS: Refused,
    /// The node does not have a complete copy of the workload's data, or is unreachable.
    DATA_NO_COPY: Refused,
    /// The owner of the workload's data is lost, is uncertain after a restore, or has not confirmed its lease yet.
    DATA_OWNER_UNCERTAIN: Refused,
    /// The command would leave data behind, delete or overwrite data that is needed, or share it with another workload.
    DATA_IN_THE_WAY: Refused,
    /// Workload backups are disabled, because no backup location is configured.
    BACKUPS_OFF: Refused,
    /// The backup location, time or key, or one of the backup variables, is invalid.
    BACKUP_LOCATION_INVALID: Refused,
    /// restic could not use the backup location. The message shows the cause.
    BACKUP_REPOSITORY: Refused,
    /// A relay did not respond to a request about a workload's lease.
    LEASE_NOT_ANSWERED: NotHere,
    /// The node cannot be removed while it is in a workload's list of nodes.
    NODE_HAS_WORKLOADS: Refused,
    /// The node cannot be removed while its relay votes on a workload's lease.
    NODE_VOTES: Refused,
    /// The other end reset the tunnel without a reason that this release recognizes.
    TUNNEL_RESET: Refused,
    /// The target node rejected the tunnel, because the grant does not allow it.
    TUNNEL_NOT_GRANTED: Refused,
    /// No relay announced the tunnel to the target node in time.
    TUNNEL_NOT_ADMITTED: Refused,
    /// The consumer canceled its tunnel.
    TUNNEL_WITHDRAWN: Refused,
    /// The target did not accept the connection.
    TARGET_REFUSED: Refused,
    /// The link route was revoked, because the link was deleted or changed (RP-35).
    ROUTE_REVOKED: Refused,
    /// The node is stopping.
    NODE_STOPPING: Refused,
    /// The circuit is closing.
    CIRCUIT_CLOSING: Refused,
    /// The circuit closed before the tunnel was opened.
    CIRCUIT_LOST: Refused,
    /// No circuit to the target node was established in time.
    PATH_ABSENT: Refused,
    /// No relay responded in time.
    RELAY_SILENT: Refused,
    /// The node has no grant for the link.
    GRANT_ABSENT: Refused,
    /// A connection from a trusted PROXY protocol sender did not start with a valid PROXY header.
    HEADER_INVALID: Refused,

    // Control plane errors.
    /// The node that received the request does not know of a leader that has a quorum of control nodes. Nothing was
    /// changed.
    NO_LEADER: Unreachable,
    /// It is unknown whether the command took effect. It may still take effect later.
    OUTCOME_UNKNOWN: TimedOut,
    /// The request timed out.
    TIMED_OUT: TimedOut,
    /// Too many changes are queued for the control plane.
    CONTROL_BUSY: Failed,
    /// Raft has stopped on this control node.
    CONTROL_STOPPED: Unreachable,
    /// The leader's clock is far ahead of the clocks of the other control nodes.
    CONTROL_CLOCK_AHEAD: Refused,
    /// The control node timed out while confirming that its state is up to date.
    CONTROL_READ_TIMEOUT: Unreachable,
    /// The change exceeds the control plane's size limit.
    CONTROL_COMMAND_TOO_LARGE: Refused,
    /// The control plane options are invalid.
    CONTROL_OPTIONS_INVALID: NotHere,
    /// The control plane's log and state on this disk are inconsistent.
    CONTROL_LOG_CORRUPT: NotHere,
    /// This node already belongs to a control plane.
    CONTROL_ALREADY_FOUNDED: Refused,
    /// Another control plane membership change is in progress.
    CONTROL_CHANGE_IN_PROGRESS: Refused,
    /// The control plane rejected the membership change.
    CONTROL_CHANGE_REFUSED: Refused,
    /// The node is the only voting control node.
    CONTROL_LAST_VOTER: Refused,
    /// The cluster has reached its limit of voting control nodes.
    CONTROL_TOO_MANY_VOTERS: Refused,
    /// The cluster has reached its limit of control nodes.
    CONTROL_TOO_MANY_MEMBERS: Refused,
    /// The control node has not caught up with the log. As a voter, it would delay every change.
    CONTROL_LEARNER_BEHIND: Refused,
    /// No other control node can take over as leader.
    CONTROL_NO_SUCCESSOR: Refused,
    /// Too few control nodes are reachable to form a quorum.
    CONTROL_NO_QUORUM: Unreachable,
    /// After the change, too few control nodes would be reachable to form a quorum.
    QUORUM_WOULD_BE_LOST: Refused,
    /// The node is not a member of the control plane.
    CONTROL_NOT_A_MEMBER: Refused,
    /// The node that received the request is not a control node.
    NOT_CONTROL: NotHere,
    /// The control node is not yet authorized to sign or to issue certificates.
    NOT_CERTIFIED: NotHere,
    /// The certificate authority belongs to another cluster.
    AUTHORITY_FOREIGN: Refused,
    /// Recovery is unsafe, impossible or not needed. For example, a node that was declared lost still responds, other
    /// control nodes may still exist, or the listed hosts do not match the cluster. The message gives the reason.
    RECOVERY_REFUSED: Refused,
    /// A control node can only be re-enrolled with an empty data directory, while it is down and other control nodes
    /// are running. The cluster must be at format level 3 or higher.
    REENROLL_CONTROL: Refused,
    /// The re-enrollment command was run on a host other than the node's own host.
    REENROLL_OTHER_HOST: Refused,

    // Errors in requests that control nodes forward to other nodes.
    /// The node is not connected to any control node.
    CONTROL_UNREACHABLE: Unreachable,
    /// The node did not respond, or is not connected to any control node.
    NODE_SILENT: Unreachable,
    /// The node does not serve an API.
    NO_API: NotHere,
    /// This request is not allowed from another node.
    REMOTE_NOT_ALLOWED: Refused,
    /// Too many requests to other nodes are in progress.
    REMOTE_BUSY: NotHere,
    /// The node sent an unexpected response.
    REMOTE_ANSWER_UNEXPECTED: Refused,

    // Session and actor errors.
    /// The node has no link with the other node yet.
    PEER_UNKNOWN: NotFound,
    /// The relay has not accepted the node's session yet.
    SESSION_NOT_READY: Refused,
    /// An actor's mailbox is full.
    ACTOR_BUSY: Refused,
    /// An actor is not running.
    ACTOR_DOWN: Refused,
    /// An actor was restarted while the request was in progress.
    ACTOR_STALE: Refused,
    /// An actor had more pending results than it could have requested. This is a bug.
    ACTOR_OVERFLOW: Refused,
    /// An actor has reached its limit of tasks, timers or pending requests.
    ACTOR_TOO_MANY: Refused,
    /// An actor stopped before it responded.
    ACTOR_ENDED: Refused,
    /// An actor did not respond in time.
    ACTOR_TIMEOUT: Refused,

    // Certificate, key and signature errors. A different control node may have a valid certificate.
    /// A certificate chain has too few or too many certificates.
    CERTIFICATE_CHAIN_LENGTH: Refused,
    /// A certificate exceeds the size limit.
    CERTIFICATE_TOO_LARGE: Refused,
    /// A certificate is malformed.
    CERTIFICATE_MALFORMED: NotHere,
    /// A certificate has expired.
    CERTIFICATE_EXPIRED: NotHere,
    /// A certificate is not valid yet.
    CERTIFICATE_NOT_YET_VALID: NotHere,
    /// A certificate belongs to another cluster.
    CERTIFICATE_FOREIGN: NotHere,
    /// A certificate was revoked.
    CERTIFICATE_REVOKED: NotHere,
    /// A certificate chain has too many issuers.
    CERTIFICATE_PATH_TOO_LONG: Refused,
    /// An issuer certificate was presented where a node certificate is expected, or vice versa.
    CERTIFICATE_ISSUER_FLAG: Refused,
    /// A certificate was issued for a different purpose.
    CERTIFICATE_USAGE: Refused,
    /// A certificate is for a node that its issuer is not allowed to certify.
    CERTIFICATE_NAME_CONSTRAINT: Refused,
    /// A certificate could not be written.
    CERTIFICATE_UNWRITABLE: NotHere,
    /// The certificate authority does not match the expected fingerprint.
    FINGERPRINT_MISMATCH: Refused,
    /// A value is not valid hexadecimal.
    HEX_MALFORMED: Refused,
    /// A signature is invalid.
    SIGNATURE_INVALID: Refused,
    /// The signing key does not belong to this cluster.
    SIGNER_UNKNOWN: Refused,
    /// Signed content is malformed.
    CONTENT_MALFORMED: Refused,
    /// Signed content does not match its header.
    CONTENT_MISMATCH: Refused,
    /// The token is malformed, usually because it was not copied completely.
    TOKEN_MALFORMED: Refused,
    /// The joining node does not have the token's secret.
    TOKEN_PROOF_INVALID: Refused,
    /// The passphrase for the authority file is wrong.
    AUTHORITY_PASSPHRASE: Refused,
    /// The authority file is corrupt.
    AUTHORITY_FILE_DAMAGED: Refused,
    /// The file is not an authority file.
    AUTHORITY_FILE_FOREIGN: Refused,
    /// The authority file was written by a newer release.
    AUTHORITY_FILE_VERSION: Refused,
    /// An issuer's key does not match its certificate.
    ISSUER_KEY_MISMATCH: NotHere,
    /// A certificate cannot be issued for this subject.
    SUBJECT_INVALID: Refused,

    // Storage errors on the node that received the request.
    /// A disk read or write failed.
    STORE_DISK_FAILED: NotHere,
    /// The node's database was closed after a failure.
    STORE_CLOSED: NotHere,
    /// A file in the data directory is corrupt.
    STORE_CORRUPT: NotHere,
    /// A file in the data directory does not belong to this node.
    STORE_FOREIGN_FILE: NotHere,
    /// A file is missing from the data directory.
    STORE_FILE_MISSING: NotHere,
    /// The disk cannot keep up with the writes.
    STORE_BUSY: NotHere,
    /// An entry is too large to be stored.
    STORE_TOO_LARGE: NotHere,
    /// An entry would leave a gap in the Raft log.
    STORE_OUT_OF_ORDER: NotHere,

    // Update errors.
    /// No update is in progress.
    UPDATE_NONE: Refused,
    /// An update is running or has stopped partway. The command cannot run until that update is finished.
    UPDATE_UNDER_WAY: Refused,
    /// The archives or options are not valid for an update, the last update installed a different binary with the same
    /// version, or no node can be updated, for example because a node is protected or cannot install releases.
    UPDATE_INVALID: Refused,
    /// A control node is two or more minor versions behind the release, or cannot be updated to the release's minor
    /// version.
    UPDATE_CONTROL_BEHIND: Refused,
    /// The previous release cannot be restored, because the update was confirmed or the format level was raised.
    UPDATE_FINAL: Refused,
    /// The update cannot be abandoned, because it has already reached a control node. Complete it, or restore the
    /// previous release.
    RELAY_UPDATE_COMMITTED: Refused,

    /// The cluster's format level is too low for the command, or cannot be raised yet.
    LEVEL_TOO_LOW: Refused,
    /// A node's release does not support the format level of the cluster or its data.
    LEVEL_UNSUPPORTED: Refused,

    // Release archive errors.
    /// The archive was signed with a key that is not in the node's `update.keys`.
    RELEASE_KEY_UNKNOWN: Refused,
    /// The signature is missing or malformed, or does not match the archive.
    RELEASE_SIGNATURE_INVALID: Refused,
    /// The file is truncated, corrupt, or not a release archive.
    RELEASE_DAMAGED: Refused,
    /// The archive does not match the node's architecture, or two archives are for the same architecture.
    RELEASE_ARCHITECTURE: Refused,
    /// The release is older than the node's current release.
    RELEASE_OLDER: Refused,
    /// The node does not have enough free disk space for the release.
    RELEASE_NO_SPACE: Refused,
    /// The new binary failed its trial run, or did not become healthy. The node is running its previous binary.
    RELEASE_NOT_STARTING: Refused,
    /// The node had to defer the handover to the new release, and is still running its previous binary.
    RELEASE_DEFERRED: Refused,
    /// The node could not download the archive, or too few control nodes have it.
    RELEASE_UNAVAILABLE: NotHere,
    /// The node has no previous release to roll back to.
    RELEASE_NO_PREVIOUS: Refused,

    /// Another node sent a code that this release does not recognize.
    OTHER: Refused,
}

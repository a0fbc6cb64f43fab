//! JSON types for requests, lists and single items. Nodes write these types, and commands read them.

pub use self::{
    audit::{Audit, AuditEntry},
    balancer::{Balancer, BalancerAdd, BalancerDetails, BalancerList, BalancerNode, BalancerSet, BalancerSetResult},
    certificate::{CertificateEnable, CertificatePage, CertificateRenew},
    job::{CommandStart, EngineHost, EnginePage, ExecResult, Job, JobCall, JobRequest, Task, WindowSize},
    link::{
        Consumer, Link, LinkAdd, LinkList, LinkRetarget, LinkRetargetResult, LinkSet, LinkSetResult, LinkTest, Target,
    },
    link_test::{Latency, RelayLoss, Throughput},
    listeners::{ListenError, NewListeners},
    load::{LoadRequest, MeasuredLoad},
    media::{MediaChange, MediaContent, MediaPublish, MediaVersion},
    node::{LevelRaised, Node, NodeList, Promote, ReloadRequest, RoleChange, SteppedDown, TimeReset},
    original::{Definition, Description, Obstacle, OriginalQuery, RunningOriginal, UsedImage},
    relay::{CircuitMove, Rebalance, RebalanceResult, RelayDetails, RelayDrainResult, RelayRenewed},
    release::{ArchiveHolder, ArchiveHolders, Held, UploadPart},
    secret::{Secret, SecretChange, SecretList, SecretRollout, SecretSet},
    server::{RouteList, ServedRoute, Server, ServerAdd, ServerList, ServerSet, ServerSpec},
    setting::{Setting, SettingChange, SettingList, SettingSet},
    token::{Token, TokenCreate, TokenList, TokenRow},
    update::{UpdateConfirmed, UpdateRetry, UpdateStart},
    workload::{
        Program, RolloutRecord, Workload, WorkloadAdd, WorkloadDataOrder, WorkloadDefinition, WorkloadHistory,
        WorkloadOrder, WorkloadOutput, WorkloadPage, WorkloadRevision, WorkloadRollback, WorkloadSet, WorkloadSpec,
    },
};

#[doc(hidden)]
pub mod adoptable;
mod audit;
#[doc(hidden)]
pub mod backups;
mod balancer;
mod certificate;
#[doc(hidden)]
pub mod comparison;
#[doc(hidden)]
pub mod deploy_key;
#[doc(hidden)]
pub mod hosts;
mod job;
mod link;
mod link_test;
mod listeners;
mod load;
mod media;
mod node;
mod original;
#[doc(hidden)]
pub mod overlap;
pub mod path_settings;
pub mod ports;
pub mod recovery;
mod relay;
mod release;
mod secret;
mod server;
mod setting;
pub mod storage;
#[doc(hidden)]
pub mod timeline;
mod token;
mod update;
mod workload;

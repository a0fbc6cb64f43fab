//! Reads a cluster's configuration through the API of a control node.

use std::collections::{BTreeMap, BTreeSet};

use postroad_api::{
    Failure, Output, endpoint,
    types::{BalancerSet, NodeList, Server, ServerSpec, Setting, Workload},
};
use postroad_client::{
    Client,
    answer::read_to_change,
    options::{balancer, link::LinkOptions},
    plan::present::{is_unknown_workload, workloads_to_change},
};
use postroad_cluster::{id::Name, media::table::Table, refusal::code, setting::shown_name};
use postroad_core::collect::Collect as _;

use super::forms::{self, Kind};
use crate::cli::workload::file::declared;

/// The configuration set by operators. It excludes the cluster's own decisions, such as replica placement.
#[derive(Default)]
pub(super) struct Configuration {
    /// Keyed by display name.
    pub(super) settings: BTreeMap<String, Setting>,
    /// The ACME directory URL.
    pub(super) acme: Option<String>,
    pub(super) links: BTreeMap<Name, LinkOptions>,
    pub(super) balancers: BTreeMap<Name, BalancerSet>,
    pub(super) servers: BTreeMap<Name, Server>,
    pub(super) media: Option<Table>,
    pub(super) workloads: BTreeMap<Name, Workload>,
}

pub(super) struct Cluster {
    pub(super) name: Name,
    pub(super) nodes: NodeList,
    pub(super) secrets: BTreeSet<Name>,
    pub(super) configuration: Configuration,
    /// Why the responses may be stale, if no leader confirmed them.
    pub(super) stale_warning: Option<String>,
}

impl Cluster {
    pub(super) fn read(client: &Client) -> Result<Self, Failure> {
        // Only control nodes serve this request. Any other node would list its own links as if the list were complete.
        let stale_warning = client.send(endpoint::SETTING_LIST.request())?.warnings.into_iter().next();
        let (secrets, _) = client.call(endpoint::SECRET_LIST.request())?;
        Ok(Self {
            name: name(client.send(endpoint::STATUS_SHOW.request())?.data["cluster"].as_str().unwrap_or_default())?,
            nodes: client.call(endpoint::NODE_LIST.request())?.0,
            secrets: secrets.secrets.into_iter().map(|secret| secret.name).collect_set(),
            configuration: Configuration::read(client)?,
            stale_warning,
        })
    }
}

/// Validates a name from a response, because it will be used as a file name.
fn name(text: &str) -> Result<Name, Failure> {
    text.parse().map_err(|_| {
        Failure::failed("ANSWER_MALFORMED", format!("the node's response contains the invalid name {text:?}"))
    })
}

impl Configuration {
    pub(super) fn read(client: &Client) -> Result<Self, Failure> {
        let mut all = Self::default();
        for kind in [Kind::Setting, Kind::Acme, Kind::Link, Kind::Balancer, Kind::Server, Kind::Media] {
            all.read_part(client, kind, "")?;
        }
        for workload in workloads_to_change(client)? {
            all.workloads.insert(workload.name.clone(), workload);
        }
        Ok(all)
    }

    /// Reads all resources of one kind. For workloads, reads only the one called `workload`.
    pub(super) fn read_part(&mut self, client: &Client, kind: Kind, workload: &str) -> Result<(), Failure> {
        match kind {
            Kind::Setting => {
                let settings = client.call(endpoint::SETTING_LIST.request())?.0.settings;
                self.settings =
                    settings.into_iter().map(|setting| (shown_name(&setting.name).to_owned(), setting)).collect_map();
            }
            Kind::Acme => self.acme = client.call(endpoint::CERTIFICATE_PAGE.request())?.0.directory,
            Kind::Link => {
                for link in client.call(endpoint::LINK_LIST.request())?.0.links {
                    self.links.insert(name(&link.name)?, LinkOptions::from(&link));
                }
            }
            Kind::Balancer => {
                for balancer in client.call(endpoint::BALANCER_LIST.request())?.0.balancers {
                    self.balancers.insert(name(&balancer.name)?, balancer::present(&balancer));
                }
            }
            Kind::Server => {
                let list = client.send(endpoint::SERVER_LIST.request())?;
                for server in list.data["servers"].as_array().into_iter().flatten() {
                    let server: Server = read_to_change::<_, ServerSpec>(&Output::new(server.clone(), ""))?;
                    self.servers.insert(name(&server.name)?, server);
                }
            }
            Kind::Media => match client.call(endpoint::MEDIA_CURRENT.request()) {
                Ok((version, _)) => self.media = Some(version.table),
                Err(failure) if failure.code == code::MEDIA_VERSION_UNKNOWN.as_str() => {}
                Err(failure) => return Err(failure),
            },
            Kind::Workload => match declared::stored(client, &name(workload)?) {
                Ok(workload) => _ = self.workloads.insert(workload.name.clone(), workload),
                Err(failure) if is_unknown_workload(&failure) => {}
                Err(failure) => return Err(failure),
            },
        }
        Ok(())
    }

    /// Iterates over the links, balancers, servers and workloads.
    pub(super) fn resources(&self) -> impl Iterator<Item = (Kind, &Name)> {
        (self.links.keys().map(|name| (Kind::Link, name)))
            .chain(self.balancers.keys().map(|name| (Kind::Balancer, name)))
            .chain(self.servers.keys().map(|name| (Kind::Server, name)))
            .chain(self.workloads.keys().map(|name| (Kind::Workload, name)))
    }

    /// Returns a fingerprint that changes whenever the resource changes.
    pub(super) fn fingerprint(&self, kind: Kind, name: &str) -> String {
        let named = name.parse::<Name>().ok();
        let named = named.as_ref();
        match kind {
            Kind::Setting => format!("{:?}", self.settings.get(name).map(|setting| setting.value)),
            Kind::Acme => format!("{:?}", self.acme),
            Kind::Link => format!("{:?}", named.and_then(|name| self.links.get(name)).map(forms::link_entries)),
            Kind::Balancer => {
                format!("{:?}", named.and_then(|name| self.balancers.get(name)).map(forms::balancer_entries))
            }
            Kind::Server => format!("{:?}", named.and_then(|name| self.servers.get(name)).map(|server| server.changed)),
            Kind::Media => format!("{:?}", self.media),
            Kind::Workload => {
                format!("{:?}", named.and_then(|name| self.workloads.get(name)).map(|workload| workload.changed))
            }
        }
    }
}

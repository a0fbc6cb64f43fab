//! Reads the configuration of a cluster, through the API of one of its control nodes.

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

/// What operators have decided. What the cluster decides, such as where a replica runs, is not part of it.
#[derive(Default)]
pub(super) struct Configuration {
    /// By the names that people see.
    pub(super) settings: BTreeMap<String, Setting>,
    /// The directory of the authority.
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
    /// Why the answers may be outdated, if no leader has confirmed them.
    pub(super) doubt: Option<String>,
}

impl Cluster {
    pub(super) fn read(client: &Client) -> Result<Self, Failure> {
        // Only a control node answers this. Any other would list its own links as if they were all.
        let doubt = client.send(endpoint::SETTING_LIST.request())?.warnings.into_iter().next();
        let (secrets, _) = client.call(endpoint::SECRET_LIST.request())?;
        Ok(Self {
            name: name(client.send(endpoint::STATUS_SHOW.request())?.data["cluster"].as_str().unwrap_or_default())?,
            nodes: client.call(endpoint::NODE_LIST.request())?.0,
            secrets: secrets.secrets.into_iter().map(|secret| secret.name).collect_set(),
            configuration: Configuration::read(client)?,
            doubt,
        })
    }
}

/// A name from an answer. It becomes that of a file, so it is checked.
fn name(text: &str) -> Result<Name, Failure> {
    text.parse().map_err(|_| Failure::failed("ANSWER_MALFORMED", format!("the node's answer has the name {text:?}")))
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

    /// Reads all of a kind, or the one workload of this name.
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

    /// The links, balancers, servers and workloads.
    pub(super) fn resources(&self) -> impl Iterator<Item = (Kind, &Name)> {
        (self.links.keys().map(|name| (Kind::Link, name)))
            .chain(self.balancers.keys().map(|name| (Kind::Balancer, name)))
            .chain(self.servers.keys().map(|name| (Kind::Server, name)))
            .chain(self.workloads.keys().map(|name| (Kind::Workload, name)))
    }

    /// A fingerprint of one resource, which differs once somebody has changed the resource.
    pub(super) fn stamp(&self, kind: Kind, name: &str) -> String {
        let named = name.parse::<Name>().ok();
        let named = named.as_ref();
        match kind {
            Kind::Setting => format!("{:?}", self.settings.get(name).map(|setting| setting.value)),
            Kind::Acme => format!("{:?}", self.acme),
            Kind::Link => format!("{:?}", named.and_then(|name| self.links.get(name)).map(forms::of_link)),
            Kind::Balancer => format!("{:?}", named.and_then(|name| self.balancers.get(name)).map(forms::of_balancer)),
            Kind::Server => format!("{:?}", named.and_then(|name| self.servers.get(name)).map(|server| server.changed)),
            Kind::Media => format!("{:?}", self.media),
            Kind::Workload => {
                format!("{:?}", named.and_then(|name| self.workloads.get(name)).map(|workload| workload.changed))
            }
        }
    }
}

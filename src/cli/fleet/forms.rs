//! The kinds of resource that a fleet's files describe, and the keys of each kind.

use std::sync::LazyLock;

use postroad_api::types::{BalancerSet, ServerSpec};
use postroad_client::options::{
    self, Argument, Field, balancer,
    link::{self, LinkOptions},
    server,
};
use postroad_cluster::id::Name;
use postroad_host::config::keys;

use crate::cli::options::file::{
    Form,
    write::{self, Entry},
};

/// A kind of resource. Changes are applied in this order, unless one depends on another.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, strum::IntoStaticStr)]
#[strum(serialize_all = "lowercase")]
pub(super) enum Kind {
    Setting,
    Acme,
    Link,
    Balancer,
    Server,
    Media,
    Workload,
}

/// The file for settings and other cluster-wide values.
pub(super) const CLUSTER_FILE: &str = "cluster.toml";
pub(super) const MEDIA_FILE: &str = "media.toml";

impl Kind {
    /// The kinds that have a folder with one file per resource.
    pub(super) const WITH_FOLDER: [Self; 4] = [Self::Link, Self::Balancer, Self::Server, Self::Workload];

    pub(super) fn as_str(self) -> &'static str {
        self.into()
    }

    pub(super) fn folder(self) -> String {
        format!("{}s", self.as_str())
    }

    /// Returns the display name of a resource of this kind.
    pub(super) fn title(self, name: &str) -> String {
        match self {
            Self::Acme => "ACME".to_owned(),
            Self::Media => "the media table".to_owned(),
            _ => format!("{} {name}", self.as_str()),
        }
    }
}

pub(super) static LINK: LazyLock<Form<LinkOptions>> = LazyLock::new(|| Form::derived("link", true, link::FIELDS));

pub(super) static BALANCER: LazyLock<Form<BalancerSet>> =
    LazyLock::new(|| Form::derived("balancer", true, balancer::FIELDS));

pub(super) static SERVER: LazyLock<Form<ServerSpec>> = LazyLock::new(|| Form::derived("server", true, &server::FIELDS));

pub(super) static CLUSTER: LazyLock<Form<()>> = LazyLock::new(|| {
    use options::Kind::{List, Paths, Switch, Text};
    let key = |flag, value_name, kind, help| Field::new(flag, value_name, kind, help, |()| Vec::new(), |(), _| Ok(()));
    let fields = [
        key("acme", "URL", Text, "The ACME directory of the CA that issues the cluster's certificates").check(|url| {
            let is_url = url.starts_with("https://");
            is_url.then_some(()).ok_or_else(|| "expected the https:// URL of an ACME directory".to_owned())
        }),
        key("acme-agree-terms", "", Switch, "Whether you agree to the CA's terms of service"),
        key("acme-ca", "FILE", Paths, "A PEM file with the root certificate of a private CA's server"),
        key("adopted", "WORKLOAD", List, "Adopted containers, whose settings are not stored in any file")
            .check(|name| name.parse::<Name>().map(drop).map_err(|_| keys::Kind::Name.expected())),
        key("settings", "NAME=VALUE", List, "Cluster settings, as shown by postroad setting list"),
    ];
    Form::derived("cluster", false, &fields)
});

/// Converts arguments to the equivalent file entries.
pub(super) fn entries<R>(form: &Form<R>, arguments: &[Argument]) -> Vec<Entry> {
    write::entries(form.section, &form.fields, arguments)
}

pub(super) fn link_entries(link: &LinkOptions) -> Vec<Entry> {
    entries(&LINK, &options::export(link::FIELDS, link))
}

/// Sorts the balancer's nodes, because their order is irrelevant and the cluster lists them in join order.
pub(super) fn balancer_entries(balancer: &BalancerSet) -> Vec<Entry> {
    let mut sorted = balancer.clone();
    sorted.on.sort_unstable();
    sorted.on.dedup();
    entries(&BALANCER, &options::export(balancer::FIELDS, &sorted))
}

pub(super) fn server_entries(server: &ServerSpec) -> Vec<Entry> {
    entries(&SERVER, &server::arguments(&ServerSpec::default(), server))
}

//! Validates and applies the commands that add, change and remove links.

use core::net::SocketAddr;

use postroad_core::{level::Level, time::WallTime};

use super::{Change, ClusterState, LinkRecord};
use crate::{
    address::{check_address_unused, host_and_port, listen_addresses},
    command::{LinkChange, LinkSpec, Outcome},
    id::{Generation, LinkId, Name, NodeId, Role, Version},
    limits::{CONSUMERS_PER_LINK_MAX, LINK_CONSUMERS_MAX, LINKS_MAX, SPREAD_MAX},
    printable::some,
    refusal::{Refusal, code},
    relays::revocation::Revocation,
    workload::{
        ingress::{self, HttpAddresses, Ingress},
        links,
    },
};

/// The maximum number of links that an error lists. The error includes a command for each.
const LINKS_SHOWN: usize = 5;

/// Toward the consumer limit, HTTP addresses count once per this many bytes. That much text takes no more space in the
/// state than the longest `ip:port`.
const CONSUMER_BYTES: usize = 40;

impl LinkSpec {
    /// The consumers that accept HTTP requests.
    pub(crate) fn http_consumers(&self) -> impl Iterator<Item = (NodeId, HttpAddresses<'_>)> {
        self.consumers.iter().filter_map(|(node, text)| Some((*node, HttpAddresses::new(text)?)))
    }

    /// Whether the target's own node is a consumer with a port, which would be useless. It may have HTTP addresses.
    pub(crate) fn is_circular(&self) -> bool {
        self.consumers.get(&self.target).is_some_and(|listen| !Ingress::is_http(listen))
    }

    /// How much this link counts towards [`LINK_CONSUMERS_MAX`].
    fn counted_consumers(&self) -> usize {
        let mut count = 0;
        for listen in self.consumers.values() {
            let is_long = listen.len() > CONSUMER_BYTES && Ingress::is_http(listen);
            count += if is_long { listen.len().div_ceil(CONSUMER_BYTES) } else { 1 };
        }
        count
    }

    /// Whether both links have the same target node and address.
    fn has_same_target(&self, other: &Self) -> bool {
        self.target == other.target && self.target_address == other.target_address
    }
}

impl ClusterState {
    pub(super) fn link_add(&mut self, now: WallTime, name: Name, spec: LinkSpec) -> Result<Change, Refusal> {
        if let Some((link, known)) = self.link_by_name(&name) {
            // A retry after a lost response gets the same response.
            if known.spec == spec {
                return Ok(Change::None(Some(Outcome::LinkAdded { link, generation: known.generation })));
            }
            return Err(Refusal::new(
                code::NAME_TAKEN,
                format!("link {name} already exists"),
                format!("Choose another name, or see the existing link: postroad link show {name}"),
            ));
        }
        links::rules::check_name_free(&self.workloads, &name)?;
        if spec.consumers.is_empty() {
            return Err(Refusal::new(
                code::LINK_INVALID,
                "a link needs at least one consumer",
                "Specify a consumer: postroad link add NAME --from NODE=127.0.0.1:5432 --to NODE=HOST:PORT",
            ));
        }
        self.check_capacity(None, &spec)?;
        check_spread(spec.spread)?;
        self.check_target(&spec)?;
        for (consumer, listen) in &spec.consumers {
            self.check_consumer(None, *consumer, listen)?;
        }

        let link = LinkId(self.last_link.0 + 1);
        let generation = Generation(1);
        let what = format!("link {name} to {} created", spec.target_address);
        self.last_link = link;
        self.links.insert(link, LinkRecord { name, spec, generation, made: now, is_reserved: false });
        self.record_certificate_readers();
        Ok(Change::Made { what: Some(what), outcome: Some(Outcome::LinkAdded { link, generation }) })
    }

    /// Rejects a `spec` that exceeds a limit. `link` is the link being changed, or `None` for a new link.
    fn check_capacity(&self, link: Option<LinkId>, spec: &LinkSpec) -> Result<(), Refusal> {
        let remove_hint = "Remove unused links: postroad link list, postroad link remove";
        if link.is_none() && self.links.len() >= LINKS_MAX {
            return Err(Refusal::new(
                code::TOO_MANY,
                format!("the cluster has reached its limit of {LINKS_MAX} links"),
                remove_hint,
            ));
        }

        // A link may be over this limit already, because releases of level 1 apply the same log without it. Such a link
        // may keep its size, but not grow.
        let before = link.map_or(0, |link| self.links[&link].spec.consumers.len());
        let after = spec.consumers.len();
        if self.level > Level::FIRST && after > CONSUMERS_PER_LINK_MAX && after > before {
            return Err(Refusal::new(
                code::TOO_MANY,
                format!("a link can have at most {CONSUMERS_PER_LINK_MAX} consumers, but this link would have {after}"),
                "Create a second link for the other consumers, with a different target node",
            ));
        }

        let other_consumers: usize = self.links_except(link).map(|other| other.spec.counted_consumers()).sum();
        let all = other_consumers + spec.counted_consumers();
        if all > LINK_CONSUMERS_MAX {
            return Err(Refusal::new(
                code::TOO_MANY,
                format!(
                    "all links combined can have at most {LINK_CONSUMERS_MAX} consumers, but they would have {all}"
                ),
                remove_hint,
            ));
        }
        Ok(())
    }

    fn links_except(&self, excluded: Option<LinkId>) -> impl Iterator<Item = &LinkRecord> {
        self.links.iter().filter(move |(link, _)| Some(**link) != excluded).map(|(_, record)| record)
    }

    fn check_target(&self, spec: &LinkSpec) -> Result<(), Refusal> {
        let target = self.node_with(spec.target, Role::Node)?;
        host_and_port("the target address", &spec.target_address)?;
        if spec.is_circular() {
            return Err(Refusal::new(
                code::LINK_INVALID,
                format!("{} cannot be both a consumer and the target of a link", target.name),
                "Remove it from the consumers (use --no-from with link set). On the target's own host, connect to the \
                 target address directly",
            ));
        }
        Ok(())
    }

    /// Rejects a consumer that cannot listen on `listen`. Its current listener for `link` is not a conflict, because
    /// the new listener replaces it.
    fn check_consumer(&self, link: Option<LinkId>, consumer: NodeId, listen: &str) -> Result<(), Refusal> {
        self.node_with(consumer, Role::Node)?;
        if let Some(addresses) = HttpAddresses::new(listen) {
            if addresses.have_backends() {
                let found = "a link has a single target, so its addresses cannot select a service or port";
                return Err(Refusal::new(code::ADDRESS_INVALID, found, "Omit #service and #port"));
            }
            // Only other links conflict. A workload may have the same HTTP address, and then gets its requests.
            let taken = self.link_listeners(consumer, link);
            return ingress::http_free(&self.name_or_number(consumer), &addresses.parse()?, taken.into_iter());
        }
        for address in listen_addresses(listen)? {
            self.check_address_free(link, consumer, address)?;
        }
        Ok(())
    }

    /// Rejects an address that the node already listens on, ignoring the link `excluded`.
    pub(super) fn check_address_free(
        &self,
        excluded: Option<LinkId>,
        node: NodeId,
        address: SocketAddr,
    ) -> Result<(), Refusal> {
        let mut taken = self.link_listeners(node, excluded);
        for (name, workload) in &self.workloads.workloads {
            if let Some(listen) = workload.spec.consumers.get(&node) {
                taken.push(("workload", name, listen));
            }
        }
        check_address_unused(&self.name_or_number(node), address, taken.into_iter())
    }

    /// Lists a node's listeners for links other than `excluded`. Each entry has the parts of an error message: the word
    /// "link", the link's name and the address.
    fn link_listeners(&self, node: NodeId, excluded: Option<LinkId>) -> Vec<(&'static str, &Name, &String)> {
        let mut listeners = Vec::new();
        for record in self.links_except(excluded) {
            if let Some(listen) = record.spec.consumers.get(&node) {
                listeners.push(("link", &record.name, listen));
            }
        }
        listeners
    }

    fn name_or_number(&self, node: NodeId) -> String {
        match self.nodes.get(&node) {
            Some(record) => record.name.to_string(),
            None => node.to_string(),
        }
    }

    /// Changes a link. It gets a new generation only if its target changes, so the flows of the remaining consumers
    /// continue.
    ///
    /// Removing a consumer needs no revocation. The consumer disappears from the target's snapshot and every relay's
    /// policy, so all of them reject it.
    pub(super) fn link_set(
        &mut self,
        now: WallTime,
        version: Version,
        link: LinkId,
        change: &LinkChange,
    ) -> Result<Change, Refusal> {
        let record = self.links.get(&link).ok_or_else(|| unknown(link))?;
        let name = &record.name;
        let before = &record.spec;
        let spec = change.applied_to(before);
        let is_reserved = change.reserved.unwrap_or(record.is_reserved);
        if spec == *before && is_reserved == record.is_reserved {
            return Ok(Change::None(None));
        }
        if spec.consumers.is_empty() {
            return Err(Refusal::new(
                code::LINK_INVALID,
                format!("link {name} would have no consumers left"),
                format!(
                    "Add another consumer with --from in the same command, or remove the link: postroad link \
                     remove {name}"
                ),
            ));
        }
        self.check_capacity(Some(link), &spec)?;
        check_spread(spec.spread)?;
        self.check_target(&spec)?;
        for (consumer, listen) in &spec.consumers {
            if change.add.contains_key(consumer) {
                self.check_consumer(Some(link), *consumer, listen)?;
            }
        }

        let mut differences = self.describe_differences(before, &spec);
        if is_reserved != record.is_reserved {
            let difference = if is_reserved { "is reserved" } else { "is no longer reserved" };
            differences.push(difference.to_owned());
        }
        let what = format!("link {name} {}", differences.join("; "));

        // A new target gets a new generation, and the older ones are revoked (RP-35).
        let generation = if spec.has_same_target(before) { record.generation } else { record.generation.next() };
        let changed = LinkRecord { name: name.clone(), spec, generation, made: record.made, is_reserved };
        if generation != record.generation {
            self.revocations.revoke(link, Revocation { below_generation: generation, version, at: now });
        }
        self.links.insert(link, changed);
        self.record_certificate_readers();
        Ok(Change::made(what))
    }

    /// Describes a link change as phrases for the audit log.
    fn describe_differences(&self, before: &LinkSpec, after: &LinkSpec) -> Vec<String> {
        let mut added = Vec::new();
        for (node, listen) in &after.consumers {
            if before.consumers.get(node) != Some(listen) {
                added.push(self.name_or_number(*node));
            }
        }
        let mut removed = Vec::new();
        for node in before.consumers.keys() {
            if !after.consumers.contains_key(node) {
                removed.push(self.name_or_number(*node));
            }
        }

        let mut phrases = Vec::new();
        if !added.is_empty() {
            phrases.push(format!("is reached from {}", some(added)));
        }
        if !removed.is_empty() {
            phrases.push(format!("is no longer reached from {}", some(removed)));
        }
        if !after.has_same_target(before) {
            phrases.push(format!("points to {} beside {}", after.target_address, self.name_or_number(after.target)));
        }
        if after.spread != before.spread {
            phrases.push(format!("is spread over {}", number_of_relays(after.spread)));
        }
        phrases
    }

    /// Rejects the removal of a node that is an endpoint of any link. The hint lists the command that removes it from
    /// each link.
    pub(super) fn check_links_without(&self, node: NodeId, name: &Name) -> Result<(), Refusal> {
        let mut links = Vec::new();
        for record in self.links.values() {
            if record.spec.target == node || record.spec.consumers.contains_key(&node) {
                links.push(record);
            }
        }
        if links.is_empty() {
            return Ok(());
        }
        let (shown, rest) = links.split_at(links.len().min(LINKS_SHOWN));
        let more = if rest.is_empty() { String::new() } else { format!(" and {} more", rest.len()) };
        let names: Vec<&str> = shown.iter().map(|link| link.name.as_str()).collect();
        let commands: Vec<String> = shown.iter().map(|link| command_to_leave(link, node, name)).collect();
        Err(Refusal::new(
            code::NODE_HAS_LINKS,
            format!("{name} is a consumer or the target of these links: {}{more}", names.join(", ")),
            format!("Remove the node from these links first: {}", commands.join("; ")),
        ))
    }

    /// Changes the target's address. The link gets a new generation, and every relay revokes the old one (RP-35).
    pub(super) fn link_retarget(
        &mut self,
        now: WallTime,
        version: Version,
        link: LinkId,
        target_address: String,
    ) -> Result<Change, Refusal> {
        host_and_port("the target address", &target_address)?;
        let record = self.links.get_mut(&link).ok_or_else(|| unknown(link))?;
        if record.spec.target_address == target_address {
            return Ok(Change::None(None));
        }
        record.generation = record.generation.next();
        let what = format!("link {} points to {target_address} from {} on", record.name, record.generation);
        record.spec.target_address = target_address;
        let below_generation = record.generation;
        self.revocations.revoke(link, Revocation { below_generation, version, at: now });
        Ok(Change::made(what))
    }

    /// Changes the spread. Open flows stay on their circuits, and a surplus circuit closes once it is empty.
    pub(super) fn link_spread(&mut self, link: LinkId, spread: u8) -> Result<Change, Refusal> {
        check_spread(spread)?;
        let record = self.links.get_mut(&link).ok_or_else(|| unknown(link))?;
        if record.spec.spread == spread {
            return Ok(Change::None(None));
        }
        record.spec.spread = spread;
        let what = format!("new connections of link {} are spread over {}", record.name, number_of_relays(spread));
        Ok(Change::made(what))
    }

    pub(super) fn link_remove(&mut self, now: WallTime, version: Version, link: LinkId) -> Result<Change, Refusal> {
        let record = self.links.get(&link).ok_or_else(|| unknown(link))?;
        let name = record.name.clone();
        links::rules::check_unused(&self.workloads, &name, "cannot be removed")?;
        self.links.remove(&link);
        self.revocations.revoke(link, Revocation { below_generation: Generation(u64::MAX), version, at: now });
        Ok(Change::made(format!("link {name} removed and its route revoked")))
    }
}

/// The command that takes a node out of a link.
fn command_to_leave(record: &LinkRecord, node: NodeId, node_name: &Name) -> String {
    let link = &record.name;
    if record.spec.target == node {
        format!("postroad link set {link} --to NODE")
    } else if record.spec.consumers.len() > 1 {
        format!("postroad link set {link} --no-from {node_name}")
    } else {
        format!("postroad link remove {link}")
    }
}

fn number_of_relays(spread: u8) -> String {
    let noun = if spread == 1 { "relay" } else { "relays" };
    format!("{spread} {noun}")
}

fn check_spread(spread: u8) -> Result<(), Refusal> {
    if (1..=SPREAD_MAX).contains(&spread) {
        return Ok(());
    }
    Err(Refusal::new(
        code::SETTING_OUT_OF_BOUNDS,
        format!("the spread is {spread}, but must be from 1 to {SPREAD_MAX}, because each relay needs its own circuit"),
        "Most links need no more than 2: postroad link set NAME --spread 2",
    ))
}

fn unknown(link: LinkId) -> Refusal {
    Refusal::new(code::LINK_UNKNOWN, format!("{link} does not exist"), "List the links: postroad link list")
}

//! A snapshot of the DNS zone, and the pure function that answers a request from it.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
};

use hickory_proto::{
    op::{Edns, Header, Message, MessageType, Metadata, OpCode, ResponseCode},
    rr::{
        DNSClass, Name as DnsName, RData, Record, RecordType,
        rdata::{NS, SOA, SRV},
    },
    serialize::binary::{BinDecodable, BinDecoder, BinEncodable, BinEncoder},
};
use postroad_cluster::id::Name;

/// The TTL of all records in seconds. Clients may keep using a removed server for this long.
const TTL: u32 = 5;

/// The largest UDP response. This size avoids fragmentation on every network, and is the value that resolvers have
/// agreed on.
pub const UDP_BYTES_MAX: u16 = 1_232;

/// The SRV weights by which clients distribute their connections. A server that a prober has flagged with a warning (a
/// *marked* server) gets a lower weight. A lower SRV priority would give it no connections at all, so a single prober
/// could redirect all clients to another server.
const PREFERRED: u16 = 10;
const MARKED: u16 = 1;

/// The maximum number of name servers for the zone, which is the most that registries accept.
const NAME_SERVERS_MAX: usize = 13;

/// The size limit of a response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Room {
    /// The maximum size of a TCP message.
    Tcp,
    /// The size that the client accepts over UDP.
    Udp,
    /// Only the question, with the truncation flag that tells the client to retry over TCP.
    Question,
}

/// A server of the zone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Server {
    /// Its addresses. Empty until its name has been resolved.
    pub addresses: Vec<IpAddr>,
    pub port: u16,
    /// Whether a prober has flagged the server with a warning. If so, other servers are preferred.
    pub marked: bool,
}

/// A snapshot of the zone's contents.
#[derive(Clone, Debug)]
pub struct Zone {
    name: DnsName,
    /// The addresses of this DNS server, which are published at the zone apex.
    pub own: Vec<IpAddr>,
    /// The names in the NS records. If this is empty, the zone's own name is used.
    name_servers: Vec<DnsName>,
    /// The servers of each route, the preferred ones first.
    pub routes: BTreeMap<Name, Vec<Name>>,
    /// All servers of these routes.
    pub servers: BTreeMap<Name, Server>,
    /// The servers that are unreachable from every prober.
    pub unreached: BTreeSet<Name>,
    /// The addresses of the ingress host names.
    #[doc(hidden)]
    pub ingress: BTreeMap<String, BTreeSet<IpAddr>>,
}

impl Zone {
    /// Creates an empty zone. Returns `None` if `name` is not a valid DNS name.
    pub fn new(name: &str) -> Option<Self> {
        let mut name = DnsName::from_ascii(name).ok()?;
        name.set_fqdn(true);
        let (routes, servers, unreached) = Default::default();
        Some(Self {
            name,
            own: Vec::new(),
            name_servers: Vec::new(),
            routes,
            servers,
            unreached,
            ingress: BTreeMap::new(),
        })
    }

    /// Sets the zone's NS records from a comma-separated list of names.
    ///
    /// # Errors
    /// Returns the reason why a name cannot be used.
    pub fn served_by(mut self, names: &str) -> Result<Self, String> {
        for text in names.split(',').map(str::trim).filter(|text| !text.is_empty()) {
            let name = DnsName::from_ascii(text).ok().filter(|name| !name.is_root() && text.parse::<IpAddr>().is_err());
            let mut name = name.ok_or_else(|| format!("{text:?} is not a valid DNS name"))?;
            name.set_fqdn(true);
            if self.name.zone_of(&name) {
                return Err(format!("{text} is inside the DNS zone, which has no address record for it"));
            }
            if !self.name_servers.contains(&name) {
                self.name_servers.push(name);
            }
            if self.name_servers.len() > NAME_SERVERS_MAX {
                return Err(format!("the limit is {NAME_SERVERS_MAX} names"));
            }
        }
        Ok(self)
    }

    fn name_servers(&self) -> &[DnsName] {
        if self.name_servers.is_empty() { std::slice::from_ref(&self.name) } else { &self.name_servers }
    }

    /// Returns the response to a request, or `None` if the input is not a DNS query.
    pub fn answer(&self, request: &[u8], size_limit: Room) -> Option<Vec<u8>> {
        let Ok(request) = Message::from_vec(request) else {
            let Header { metadata, .. } = Header::read(&mut BinDecoder::new(request)).ok()?;
            let is_request = metadata.message_type == MessageType::Query;
            let error = Message::error_msg(metadata.id, metadata.op_code, ResponseCode::FormErr);
            return is_request.then(|| encode(&error, u16::MAX)).flatten();
        };
        // Never reply to a response, because two servers could loop forever.
        if request.metadata.message_type != MessageType::Query {
            return None;
        }
        let mut response = Message::response(request.metadata.id, request.metadata.op_code);
        response.metadata = Metadata::response_from_request(&request.metadata);
        if let Some(requested) = &request.edns {
            let mut edns = Edns::new();
            edns.set_max_payload(UDP_BYTES_MAX);
            // RFC 3225 requires copying this bit even if the zone is unsigned.
            edns.set_dnssec_ok(requested.flags().dnssec_ok);
            response.set_edns(edns);
        }
        response.metadata.response_code = self.respond(&request, &mut response);
        match size_limit {
            Room::Tcp => encode(&response, u16::MAX),
            Room::Udp => encode(&response, request.max_payload().min(UDP_BYTES_MAX)),
            Room::Question => encode(&response.truncate(), UDP_BYTES_MAX),
        }
    }

    /// Adds the question and its records to the response.
    fn respond(&self, request: &Message, response: &mut Message) -> ResponseCode {
        if request.metadata.op_code != OpCode::Query {
            return ResponseCode::NotImp;
        }
        let [query] = &request.queries[..] else { return ResponseCode::FormErr };
        response.add_query(query.clone());
        if request.version() > 0 {
            return ResponseCode::BADVERS;
        }
        let query_type = query.query_type();
        let is_transfer = matches!(query_type, RecordType::AXFR | RecordType::IXFR);
        if query.query_class() != DNSClass::IN || is_transfer || !self.name.zone_of(query.name()) {
            return ResponseCode::Refused;
        }
        response.metadata.authoritative = true;
        let (code, found) = match self.find(query.name()) {
            Ok(found) => (ResponseCode::NoError, found),
            Err(code) => (code, Vec::new()),
        };
        let fitting =
            found.into_iter().filter(|data| query_type == RecordType::ANY || data.record_type() == query_type);
        response.add_answers(fitting.map(|data| Record::from_rdata(query.name().clone(), TTL, data)));
        if response.answers.is_empty() && code != ResponseCode::ServFail {
            response.add_authority(Record::from_rdata(self.name.clone(), TTL, self.authority()));
        }
        code
    }

    /// All records of a name in the zone.
    fn find(&self, name: &DnsName) -> Result<Vec<RData>, ResponseCode> {
        let count = name.iter().count() - self.name.iter().count();
        let labels: Vec<String> =
            name.iter().take(count).map(|label| String::from_utf8_lossy(label).to_ascii_lowercase()).collect();
        let labels: Vec<&str> = labels.iter().map(String::as_str).collect();
        match self.find_own(&labels) {
            Err(ResponseCode::NXDomain) => self.find_ingress(&labels.join(".")),
            found => found,
        }
    }

    /// Returns the zone's name in the form that the ingress uses for host names.
    fn host_name(&self) -> String {
        self.name.to_ascii().trim_end_matches('.').to_ascii_lowercase()
    }

    /// Returns the records of an ingress host name. The name is either inside the zone, or is queried as an alias with
    /// the zone's name appended.
    fn find_ingress(&self, relative: &str) -> Result<Vec<RData>, ResponseCode> {
        let full = format!("{relative}.{}", self.host_name());
        let names = [full.as_str(), relative];
        let exact = names.iter().find_map(|name| self.ingress.get(*name));
        let wildcard = |name: &&str| self.ingress.get(&format!("*.{}", name.split_once('.')?.1));
        if let Some(addresses) = exact.or_else(|| names.iter().find_map(wildcard)) {
            return Ok(addresses.iter().copied().map(RData::from).collect());
        }
        // Resolvers take NXDOMAIN to mean that no subdomains exist either (RFC 8020).
        let is_parent =
            |known: &String| names.iter().any(|name| known.strip_suffix(*name).is_some_and(|rest| rest.ends_with('.')));
        if self.ingress.keys().any(is_parent) { Ok(Vec::new()) } else { Err(ResponseCode::NXDomain) }
    }

    /// The records of the zone itself, of a route or of a server.
    fn find_own(&self, labels: &[&str]) -> Result<Vec<RData>, ResponseCode> {
        match *labels {
            [] => {
                let servers = self.name_servers().iter().map(|name| RData::NS(NS(name.clone())));
                // Without separate name servers, the zone's name must resolve to this server.
                let own: Vec<IpAddr> = match self.ingress.get(&self.host_name()) {
                    Some(addresses) if !self.name_servers.is_empty() => addresses.iter().copied().collect(),
                    _ => self.own.clone(),
                };
                let own = own.into_iter().map(RData::from);
                Ok([self.authority()].into_iter().chain(servers).chain(own).collect())
            }
            // This name exists because it has subdomains.
            ["_tcp"] => Ok(Vec::new()),
            [service, "_tcp"] => {
                let route = service.strip_prefix('_').and_then(|route| route.parse::<Name>().ok());
                let servers = route.and_then(|route| self.routes.get(&route)).ok_or(ResponseCode::NXDomain)?;
                Ok(servers.iter().filter_map(|server| self.service(server)).collect())
            }
            [name] => self.addresses(&name.parse().map_err(|_| ResponseCode::NXDomain)?),
            _ => Err(ResponseCode::NXDomain),
        }
    }

    /// The addresses of a route's servers, or of a server.
    fn addresses(&self, name: &Name) -> Result<Vec<RData>, ResponseCode> {
        let names = match self.routes.get(name) {
            Some(servers) => &servers[..],
            None if self.servers.contains_key(name) => std::slice::from_ref(name),
            None => return Err(ResponseCode::NXDomain),
        };
        let addresses = |name: &Name| self.servers.get(name).map_or(&[][..], |server| &server.addresses[..]);
        let is_reached = |name: &Name| !self.unreached.contains(name);
        // MH-27: unreached servers are omitted instead of listed last, because resolvers shuffle records.
        let has_better = names.iter().any(|name| is_reached(name) && !addresses(name).is_empty());
        let served = names.iter().filter(|name| !has_better || is_reached(name)).flat_map(addresses);
        let mut seen = BTreeSet::new();
        let found: Vec<RData> = served.copied().filter(|address| seen.insert(*address)).map(RData::from).collect();
        // Return SERVFAIL if there is no address, because resolvers would cache an empty response.
        if found.is_empty() { Err(ResponseCode::ServFail) } else { Ok(found) }
    }

    fn service(&self, name: &Name) -> Option<RData> {
        let server = self.servers.get(name)?;
        let weight = if server.marked { MARKED } else { PREFERRED };
        let target = self.name.prepend_label(name.as_str()).ok()?;
        Some(RData::SRV(SRV::new(0, weight, server.port, target)))
    }

    /// Returns the SOA record. The zone is never transferred, so only the negative caching TTL matters.
    fn authority(&self) -> RData {
        let contact = self.name.prepend_label("hostmaster").unwrap_or_else(|_| self.name.clone());
        RData::SOA(SOA::new(self.name_servers()[0].clone(), contact, 1, 3_600, 600, 86_400, TTL))
    }
}

/// Encodes as many records as fit, and sets the truncation flag if any are omitted.
fn encode(response: &Message, bytes_max: u16) -> Option<Vec<u8>> {
    let mut bytes = Vec::new();
    let mut encoder = BinEncoder::new(&mut bytes);
    encoder.set_max_size(bytes_max);
    response.emit(&mut encoder).ok()?;
    Some(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn resolves_ingress_names_inside_the_zone_or_with_zone_suffix() {
        let ip = IpAddr::from([192, 0, 2, 1]);
        let mut zone = Zone::new("Fleet.test").unwrap().served_by("ns.test").unwrap();
        for name in ["shop.example.org", "*.apps.example.org", "wiki.fleet.test", "fleet.test"] {
            zone.ingress.insert(name.to_owned(), [ip].into());
        }
        for (name, expected) in [
            ("Shop.example.org.fleet.test.", Ok(true)),
            ("one.apps.example.org.fleet.test.", Ok(true)),
            ("wiki.fleet.test.", Ok(true)),
            ("fleet.test.", Ok(true)),
            ("example.org.fleet.test.", Ok(false)),
            ("hop.example.org.fleet.test.", Err(ResponseCode::NXDomain)),
        ] {
            let found = zone.find(&DnsName::from_ascii(name).unwrap());
            assert_eq!(found.map(|records| records.contains(&RData::from(ip))), expected, "{name}");
        }
    }
}

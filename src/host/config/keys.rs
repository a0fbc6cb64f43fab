//! Defines every configuration key as data: its description, default, bounds, and the reason for those bounds.

mod alert;
mod host;
mod http;
mod key;
mod kind;
pub(super) mod mailbox;
mod media;
mod update;
mod workload;

pub use postroad_api::closest_match;
use postroad_cluster::{
    id::Name,
    limits::{FLOW_WAIT_DEFAULT_SECONDS, FLOW_WAIT_SECONDS_MAX},
};

pub(super) use self::kind::split_public_keys;
pub use self::{
    host::refuse_impossible,
    key::Key,
    kind::{Kind, Value},
};

/// The default of `link.flow_wait_seconds` as text.
const FLOW_WAIT_DEFAULT: &str = "60";
const _: () = assert!(FLOW_WAIT_DEFAULT_SECONDS == 60, "keep FLOW_WAIT_DEFAULT in sync");

/// The smallest packet size that QUIC allows.
const QUIC_PACKET_BYTES_MIN: u64 = 1_200;

/// The largest `fabric.packet_bytes_max` that files written for earlier releases may have.
const PACKET_BYTES_ACCEPTED_MAX: u64 = 8_936;

/// Every key, in the order of the example file.
pub const KEYS: &[Key] = &[
    Key {
        section: "node",
        name: "data",
        kind: Kind::Path,
        default: None,
        example: "/var/lib/postroad",
        summary: "The directory for this node's keys, Raft log and snapshots. If unset, it is $STATE_DIRECTORY. \
                  Without that variable, it is /var/lib/postroad for root, and postroad in the XDG state directory for \
                  other users.",
        reason: "only one process can use the directory, and anyone who can read it can impersonate this node",
    },
    Key {
        section: "node",
        name: "name",
        kind: Kind::Name,
        default: None,
        example: "web-1",
        summary: "The name of this node. If unset, it is the first part of the host's name.",
        reason: "names appear in commands and certificates, so they are short and need no quoting",
    },
    Key {
        section: "listen",
        name: "relay",
        kind: Kind::SocketAddress,
        default: Some("0.0.0.0:9443"),
        example: "[::]:9443",
        summary: "The address on which a control node or relay accepts connections from other nodes. It listens on \
                  UDP, and on TCP for networks that block UDP.",
        reason: "one port serves everything, so a firewall needs one rule",
    },
    Key {
        section: "listen",
        name: "outbound",
        kind: Kind::SocketAddress,
        default: Some("0.0.0.0:0"),
        example: "[::]:0",
        summary: "The source address for outgoing connections to other nodes. Port 0 selects any free port.",
        reason: "a firewall rule, or a host with several addresses, may need a fixed source address",
    },
    Key {
        section: "relay",
        name: "advertised",
        kind: Kind::HostPort,
        default: None,
        example: "relay-1.example.com:9443",
        summary: "The address at which other nodes reach this node's relay, if it differs from listen.relay.",
        reason: "behind a port forward a host cannot know the address that others dial",
    },
    Key {
        section: "relay",
        name: "protected",
        kind: Kind::Choice(&["off", "on"]),
        default: Some("off"),
        example: "on",
        summary: "Whether to restrict this host to forwarding traffic and voting. A protected relay rejects link ends, \
                  probes, workloads, updates and remote actions from the cluster.",
        reason: "a relay may run on a machine whose owner does not administer the cluster",
    },
    Key {
        section: "domain",
        name: "host",
        kind: Kind::Name,
        default: None,
        example: "rack-2-host-7",
        summary: "The physical host that this node runs on. With power and network, it forms the node's failure \
                  domain.",
        reason: "relays count as independent only if their declared host, power and network all differ",
    },
    Key {
        section: "domain",
        name: "power",
        kind: Kind::Name,
        default: None,
        example: "feed-a",
        summary: "The power supply of this node's host.",
        reason: "two relays on one power supply fail together",
    },
    Key {
        section: "domain",
        name: "network",
        kind: Kind::Name,
        default: None,
        example: "uplink-1",
        summary: "The network of this node's host: its uplink, firewall and router.",
        reason: "two relays behind one uplink are cut off together",
    },
    Key {
        section: "domain",
        name: "zone",
        kind: Kind::Name,
        default: None,
        example: "fra",
        summary: "The country or provider of this node's host. Health checks use it to show the locations from which a \
                  server is blocked.",
        reason: "a zone groups the nodes' probe results; it is not a failure domain",
    },
    Key {
        section: "link",
        name: "flow_wait_seconds",
        kind: Kind::Number { min: 1, max: FLOW_WAIT_SECONDS_MAX },
        default: Some(FLOW_WAIT_DEFAULT),
        example: "60",
        summary: "This key has no effect, because both ends of a connection must wait the same time for a relay. Use \
                  the cluster setting instead: postroad setting set flow_wait_seconds 60.",
        reason: "a flow that waits longer than an hour holds its buffers for nothing",
    },
    Key {
        section: "link",
        name: "proxy_protocol_from",
        kind: Kind::Sources,
        default: None,
        example: "10.0.0.7, 10.1.0.0/24",
        summary: "Addresses and networks whose connections to this node's links begin with a PROXY v2 header, such as \
                  a database balancer's. The header is required from these sources, and is removed. Connections from \
                  other sources are not inspected. If unset, there are none.",
        reason: "a service that does not support the header would treat it as client data",
    },
    Key {
        section: "link",
        name: "allowed_targets",
        kind: Kind::Targets,
        default: Some("any"),
        example: "127.0.0.1:5432, 10.1.0.0/24:8000-8099",
        summary: "The targets that links may connect to from this node: any, none, or a list of addresses and \
                  networks, each with an optional port or port range. Put IPv6 addresses in brackets. Host names are \
                  resolved before the check.",
        reason: "anyone who controls the cluster can add a link to any address that a node can reach",
    },
    Key {
        section: "fabric",
        name: "packet_bytes_max",
        kind: Kind::Number { min: QUIC_PACKET_BYTES_MIN, max: PACKET_BYTES_ACCEPTED_MAX },
        default: Some("1200"),
        example: "1200",
        summary: "This key has no effect. Packets between nodes always fit an MTU of 1,280.",
        reason: "earlier releases accepted these sizes, and the key has no effect any more",
    },
    Key {
        section: "log",
        name: "format",
        kind: Kind::Choice(&["human", "json"]),
        default: Some("human"),
        example: "json",
        summary: "The format of log lines: human for people, json for machines.",
        reason: "log collectors need fields, people read sentences",
    },
    Key {
        section: "log",
        name: "level",
        kind: Kind::Choice(&["error", "warn", "info", "debug", "trace"]),
        default: Some("info"),
        example: "debug",
        summary: "The lowest level that is logged. At info, a healthy node logs little.",
        reason: "debug and trace log each message, which is too much to keep",
    },
    Key {
        section: "api",
        name: "socket",
        kind: Kind::Path,
        default: None,
        example: "/run/postroad/api.sock",
        summary: "The Unix socket that the CLI on this host connects to. If unset, it is api.sock in the data \
                  directory.",
        reason: "anyone who can open it can administer this node",
    },
    Key {
        section: "console",
        name: "serve",
        kind: Kind::Choice(&["on", "off"]),
        default: Some("on"),
        example: "off",
        summary: "Whether this node serves the web console, which shows the whole cluster, and metrics at /metrics.",
        reason: "every user of this host can read the metrics, and the names and states on the console",
    },
    Key {
        section: "console",
        name: "listen",
        kind: Kind::SocketAddress,
        default: Some("127.0.0.1:9440"),
        example: "[::1]:9440",
        summary: "The console's listen address. If the port is in use, the node logs this and runs without the \
                  console.",
        reason: "any address other than loopback requires console.certificate, and a token for every request",
    },
    Key {
        section: "console",
        name: "certificate",
        kind: Kind::Path,
        default: None,
        example: "/etc/postroad/console.pem",
        summary: "A PEM file with the console's certificate, followed by its chain. Setting it enables TLS for the \
                  console.",
        reason: "the tokens of remote readers must not be sent unencrypted",
    },
    Key {
        section: "console",
        name: "key",
        kind: Kind::Path,
        default: None,
        example: "/etc/postroad/console.key",
        summary: "A PEM file with the private key of console.certificate. Other users must not be able to read it.",
        reason: "anyone who can read it can impersonate the console and collect tokens",
    },
    Key {
        section: "console",
        name: "act",
        kind: Kind::Choice(&["off", "on"]),
        default: Some("off"),
        example: "on",
        summary: "Whether console tokens with the act role may drain, resume, remove and rebalance relays, change the \
                  leader and restart actors.",
        reason: "while it is off, a stolen token with that role cannot harm the cluster",
    },
    Key {
        section: "health",
        name: "dns_listen",
        kind: Kind::SocketAddress,
        default: None,
        example: "10.0.0.7:53",
        summary: "The address on which this node answers DNS queries with the healthy servers of each route, over UDP \
                  and TCP. If unset, the node does not serve DNS.",
        reason: "port 53 may belong to the host's own resolver, and the responses reveal the servers' addresses",
    },
    Key {
        section: "health",
        name: "dns_zone",
        kind: Kind::DnsName,
        default: None,
        example: "fleet.example.com",
        summary: "The DNS zone that this node serves. ROUTE.ZONE and SERVER.ZONE have address records, and \
                  _ROUTE._tcp.ZONE has SRV records.",
        reason: "resolvers send a node only the queries for the DNS zone that is delegated to it",
    },
    Key {
        section: "health",
        name: "dns_name_servers",
        kind: Kind::Text,
        default: None,
        example: "ns1.example.com, ns2.example.com",
        summary: "The comma-separated names for the DNS zone's NS records, which should match the parent zone. If \
                  unset, the NS records list only this node.",
        reason: "resolvers prefer the DNS zone's own NS records to its parent's, and would forget the other nodes",
    },
    Key {
        section: "health",
        name: "dns_command",
        kind: Kind::Path,
        default: None,
        example: "/usr/local/bin/update-dns",
        summary: "A program that updates the DNS records for an ingress host name. It receives POSTROAD_NAME, \
                  POSTROAD_IPV4 and POSTROAD_IPV6. Only the leader runs it, so set it on every control node.",
        reason: "some clients hang for minutes if a record points at a host that is down",
    },
    Key {
        section: "health",
        name: "dns_addresses",
        kind: Kind::Text,
        default: None,
        example: "192.0.2.7, 2001:db8::7",
        summary: "The comma-separated addresses to publish in DNS for this host's ingress. If unset, the node detects \
                  its public addresses.",
        reason: "a host behind NAT may not know its public address, and private addresses are never published \
                 automatically",
    },
    workload::RUN,
    workload::USERS,
    workload::ENGINE,
    workload::COMPOSE,
    workload::DOCKER_CONFIG,
    http::LISTEN,
    http::LISTEN_TLS,
    http::REDIRECT_PORT,
    http::CERTIFICATES,
    http::CERTIFICATE,
    http::KEY,
    http::TRUSTED_PROXIES,
    http::PROXY_PROTOCOL_FROM,
    http::REPEAT_WRITES,
    http::REUSE_CONNECTIONS,
    http::INTERIM_ANSWERS,
    http::ERROR_PAGES,
    http::ACCESS_LOG,
    http::BODY_BYTES_MAX,
    http::HEADER_BYTES_MAX,
    http::CONNECTIONS_MAX,
    http::CLIENT_REQUESTS_MAX,
    http::IDLE_TIMEOUT_SECONDS,
    http::CLIENT_TIMEOUT_SECONDS,
    http::ANSWER_TIMEOUT_SECONDS,
    media::LISTEN,
    media::CERTIFICATE,
    media::KEY,
    alert::WEBHOOK,
    alert::FORMAT,
    alert::MORE_ALERTMANAGERS,
    alert::SECRET_FILE,
    alert::COMMAND,
    alert::MAIL_TO,
    alert::MAIL_FROM,
    alert::MAIL_SERVER,
    alert::HEARTBEAT,
    alert::SEVERITY,
    alert::BEGINS_AFTER_SECONDS,
    alert::ENDS_AFTER_SECONDS,
    update::KEYS,
];

/// A section whose keys are names chosen by the operator.
#[derive(Debug)]
pub struct List {
    pub section: &'static str,
    /// The type of each value.
    pub kind: Kind,
    /// Validates a name. The error describes what is expected.
    pub name: fn(&str) -> Result<(), String>,
    /// Example lines.
    pub example: &'static str,
    /// A description of the section.
    pub says: &'static str,
    /// The reason for the rules of names and values.
    pub why: &'static str,
}

/// What a configuration file may contain.
#[derive(Debug)]
pub struct Schema {
    /// Every key, in the order of the example file.
    pub keys: &'static [Key],
    /// The list sections, which follow the keys.
    pub lists: &'static [List],
    /// Pairs of an old and a current name for a key or choice. Both are accepted, but only the current name is shown.
    pub aliases: &'static [(&'static str, &'static str)],
    /// The header comment of the example file.
    pub heading: &'static str,
}

const BALANCERS: List = List {
    section: "balancers",
    kind: Kind::Path,
    name: |name| name.parse::<Name>().map(|_| ()).map_err(|_| Kind::Name.expected()),
    example: "#orders = \"orders.toml\"\n",
    says: "The database balancers that the cluster may assign to this node. Each key is a balancer's name in the \
           cluster. Its value is a file with the balancer's ports and monitoring account, in the format that postroad \
           balancer example prints, without [nodes]. A relative path is relative to this file's directory.",
    why: "ports and passwords belong to this host; the cluster has the list of database nodes: postroad balancer add",
};

/// The configuration of a node.
pub const NODE: Schema = Schema {
    keys: KEYS,
    lists: &[BALANCERS],
    aliases: &[],
    heading: "# Configuration of one postroad node. Every key is listed with its default, or with an example if it \
              has none.\n\
              # Remove the # before a key to change it. Environment variables POSTROAD_SECTION_KEY override this \
              file, and\n\
              # flags override both. Settings of the whole cluster are not here: see postroad setting list.\n",
};

impl Schema {
    /// The sections, in order.
    pub fn sections(&self) -> Vec<&'static str> {
        let mut sections: Vec<_> = self.keys.iter().map(|key| key.section).collect();
        sections.extend(self.lists.iter().map(|list| list.section));
        sections.dedup();
        sections
    }

    /// Maps an old name of a key or choice to its current name.
    pub fn present_name<'a>(&self, name: &'a str) -> &'a str {
        self.aliases.iter().find(|(old, _)| *old == name).map_or(name, |(_, present)| present)
    }

    /// The key of `section` named `name`.
    pub fn find(&self, section: &str, name: &str) -> Option<&'static Key> {
        self.keys.iter().find(|key| key.section == section && key.name == name)
    }

    /// Generates an example file that lists every key with its default and its reason.
    pub fn example(&self) -> String {
        let mut text = String::from(self.heading);
        for section in self.sections() {
            text.extend(["\n[", section, "]\n"]);
            for key in self.keys.iter().filter(|key| key.section == section) {
                let note = if key.default.is_none() { " The value below is only an example." } else { "" };
                comment(&mut text, &format!("{}{note}", key.summary));
                if let Kind::Number { .. } | Kind::Choice(_) = key.kind {
                    comment(&mut text, &format!("It {}.", key.kind.expected()));
                }
                comment(&mut text, &format!("Why: {}.", key.reason));
                let value = key.default.unwrap_or(key.example);
                let quote = if matches!(key.kind, Kind::Number { .. } | Kind::Flag) { "" } else { "\"" };
                text.extend(["#", key.name, " = ", quote, value, quote, "\n"]);
            }
            for list in self.lists.iter().filter(|list| list.section == section) {
                comment(&mut text, list.says);
                comment(&mut text, &format!("Why: {}.", list.why));
                text.push_str(list.example);
            }
        }
        text
    }
}

/// Adds `sentence` as comment lines of at most 100 columns.
fn comment(text: &mut String, sentence: &str) {
    let mut width = usize::MAX;
    for word in sentence.split_whitespace() {
        if width.saturating_add(1 + word.len()) > 100 {
            text.push_str(if width == usize::MAX { "#" } else { "\n#" });
            width = 1;
        }
        text.push(' ');
        text.push_str(word);
        width += 1 + word.len();
    }
    text.push('\n');
}

#[cfg(test)]
mod tests;

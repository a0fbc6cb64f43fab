//! The lint rules as data: allowed imports, where each word is banned, and what must not be left in a file.

/// One of our crates, or a library whose use is confined to certain places.
pub(crate) struct Import {
    /// The crate name as Cargo spells it.
    pub(crate) library: &'static str,
    /// The path prefixes that may use it.
    pub(crate) allowed: &'static [&'static str],
    /// The reason for the restriction.
    pub(crate) why: &'static str,
}

/// The files of the binary and its tests.
const PRODUCT: &[&str] = &["src/", "tests/", "Cargo.toml"];

/// The root crate and its tests.
const TOP: &[&str] = &[
    "src/boot",
    "src/cli",
    "src/demo",
    "src/deprecated.rs",
    "src/lib.rs",
    "src/main.rs",
    "src/supervisor",
    "tests/",
    "Cargo.toml",
];

/// Which code may use which library, outside tests. Any library that is not listed may be used everywhere.
pub(crate) const IMPORTS: &[Import] = &[
    Import {
        library: "postroad-cluster",
        allowed: &["cluster/", "actors/src/", "actors/Cargo.toml", "simulations/", "src/", "tests/", "Cargo.toml"],
        why: "postroad-core and postroad-runtime know nothing of Postroad, and so serve whatever comes",
    },
    Import {
        library: "postroad-runtime",
        allowed: &["actors/", "simulations/", "src/", "tests/", "Cargo.toml"],
        why: "decisions, store and transport know no actors",
    },
    Import {
        library: "postroad-copier",
        allowed: &[
            "cluster/copier/",
            "actors/src/",
            "actors/Cargo.toml",
            "simulations/",
            "src/",
            "tests/",
            "Cargo.toml",
        ],
        why: "behaviors touch no files",
    },
    Import {
        library: "postroad-trust",
        allowed: &[
            "cluster/trust/",
            "cluster/transport/",
            "actors/src/",
            "actors/Cargo.toml",
            "simulations/",
            "src/",
            "tests/",
            "Cargo.toml",
        ],
        why: "behaviors receive what is verified, and never verify",
    },
    Import {
        library: "postroad-store",
        allowed: &[
            "cluster/store/",
            "cluster/raft/",
            "actors/src/",
            "actors/Cargo.toml",
            "simulations/",
            "src/",
            "tests/",
            "Cargo.toml",
        ],
        why: "behaviors keep nothing and the transport stores nothing",
    },
    Import {
        library: "postroad-raft",
        allowed: &["cluster/raft/", "actors/src/", "actors/Cargo.toml", "simulations/", "src/", "tests/", "Cargo.toml"],
        why: "only actors talk to the Raft group",
    },
    Import {
        library: "postroad-transport",
        allowed: &[
            "cluster/transport/",
            "actors/src/",
            "actors/Cargo.toml",
            "simulations/",
            "src/",
            "tests/",
            "Cargo.toml",
        ],
        why: "only actors talk to the transport; Raft's messages reach it through them",
    },
    Import {
        library: "postroad-actors",
        allowed: &["actors/", "simulations/", "src/", "tests/", "Cargo.toml"],
        why: "no layer knows the one above it",
    },
    Import {
        library: "postroad-simulations",
        allowed: &["simulations/"],
        why: "the product never depends on its proof",
    },
    Import { library: "postroad-test-support", allowed: &["tests/"], why: "the product never depends on its tests" },
    Import { library: "postroad-fuzz-targets", allowed: &["tests/"], why: "the product never depends on its tests" },
    Import {
        library: "postroad-api",
        allowed: &["actors/src/", "actors/Cargo.toml", "simulations/", "src/", "tests/", "Cargo.toml"],
        why: "decisions know no JSON of the API",
    },
    Import {
        library: "postroad-client",
        allowed: &["src/admin/", "src/client/", "src/cli", "src/demo", "src/boot", "tests/", "Cargo.toml"],
        why: "a change of an option must not rebuild the services",
    },
    Import { library: "postroad-http", allowed: PRODUCT, why: "HTTP is the product's" },
    Import { library: "postroad-host", allowed: PRODUCT, why: "the simulation has ports of its own" },
    Import { library: "postroad-services", allowed: TOP, why: "services and the console build side by side" },
    Import { library: "postroad-admin", allowed: TOP, why: "services and the console build side by side" },
    Import { library: "postroad", allowed: PRODUCT, why: "the simulation proves the layers below the product" },
    Import {
        library: "ring",
        allowed: &["cluster/trust/", "cluster/transport/"],
        why: "cryptography lives in the trust crate; the transport needs it for QUIC's own keys",
    },
    Import { library: "rcgen", allowed: &["cluster/trust/"], why: "certificates are made in the trust crate" },
    Import { library: "rustls-webpki", allowed: &["cluster/trust/"], why: "chains are verified in the trust crate" },
    Import { library: "webpki", allowed: &["cluster/trust/"], why: "chains are verified in the trust crate" },
    Import { library: "x509-parser", allowed: &["cluster/trust/"], why: "certificates are read in the trust crate" },
    Import { library: "redb", allowed: &["cluster/store/"], why: "the database lives in the store crate" },
    Import { library: "openraft", allowed: &["cluster/raft/"], why: "its types change between releases" },
    Import { library: "openraft-rt", allowed: &["cluster/raft/"], why: "its types change between releases" },
    Import { library: "openraft-rt-tokio", allowed: &["cluster/raft/"], why: "its types change between releases" },
    Import {
        library: "quinn",
        // Fuzzing needs its traits, through which relay and node sockets deliver hostile buffers. Web servers are
        // probed as a browser would, and media has its own clients and relays. Neither is traffic between nodes.
        allowed: &[
            "cluster/transport/",
            "tests/fuzz/",
            "src/services/health/probe/quic.rs",
            "src/services/media/",
            "src/host/system/dial/tls.rs",
        ],
        why: "QUIC lives in the transport crate",
    },
    Import { library: "quinn-proto", allowed: &["cluster/transport/"], why: "QUIC lives in the transport crate" },
    Import {
        library: "quinn-udp",
        allowed: &[
            "cluster/transport/",
            "src/host/system/net",
            "src/demo/delay_proxy.rs",
            "simulations/src/net",
            "src/host/Cargo.toml",
            "Cargo.toml",
        ],
        why: "only the network ports handle raw packets, and the demonstration's proxy that delays them",
    },
    Import { library: "rustls", allowed: &["cluster/transport/"], why: "TLS lives in the transport crate" },
    Import {
        library: "tokio-rustls",
        allowed: &[
            "src/services/balancer/probe",
            "src/host/input/pem.rs",
            "src/host/system/certificate",
            "src/host/system/dial/tls.rs",
            "src/host/system/web.rs",
            "src/host/Cargo.toml",
            "src/services/Cargo.toml",
        ],
        why: "databases have TLS within their protocol; that to browsers and that to web servers have one place each",
    },
    Import {
        library: "hickory-proto",
        allowed: &["src/services/health/dns/", "src/services/Cargo.toml", "tests/fuzz/"],
        why: "DNS messages are read and written by the zone alone",
    },
    Import {
        library: "rustls-native-certs",
        allowed: &["src/host/system/dial/tls.rs", "src/host/Cargo.toml"],
        why: "the authorities of the web say nothing about nodes; only probes and alerts leave the cluster",
    },
    Import {
        library: "lettre",
        allowed: &["src/services/alert/", "src/services/Cargo.toml"],
        why: "only alerts are mailed",
    },
    Import {
        library: "tokio-postgres",
        allowed: &["src/services/balancer/probe", "src/services/Cargo.toml"],
        why: "the balancer passes bytes on; only its probes speak to databases",
    },
    Import {
        library: "mysql_async",
        allowed: &["src/services/balancer/probe", "src/services/Cargo.toml"],
        why: "the balancer passes bytes on; only its probes speak to databases",
    },
    Import { library: "ractor", allowed: &["actors/runtime/"], why: "only the runtime knows how actors run" },
    Import {
        library: "bincode",
        allowed: &["cluster/core/src/codec", "cluster/core/Cargo.toml"],
        why: "it is to be replaced one day",
    },
    Import { library: "axum", allowed: PRODUCT, why: "HTTP is the product's" },
    Import { library: "h2", allowed: PRODUCT, why: "HTTP is the product's" },
    Import { library: "hyper", allowed: PRODUCT, why: "HTTP is the product's" },
    Import { library: "hyper-util", allowed: PRODUCT, why: "HTTP is the product's" },
    Import { library: "http-body-util", allowed: PRODUCT, why: "HTTP is the product's" },
    Import {
        library: "tokio",
        allowed: &[
            "cluster/copier/",
            "cluster/trust/",
            "cluster/store/",
            "cluster/raft/",
            "cluster/transport/",
            "actors/",
            "simulations/",
            "src/",
            "tests/",
            "Cargo.toml",
        ],
        why: "behaviors know no async",
    },
];

/// Which folders and files of a crate may import each other.
pub(crate) struct Order {
    /// Where the crate's source is.
    pub(crate) source: &'static str,
    /// The layers, lowest first. Each may import only from earlier layers. Folders in the same layer may not import
    /// each other unless `+` joins them. `*` is the layer of all folders that are not listed.
    pub(crate) layers: &'static [&'static str],
    /// The reason for this order.
    pub(crate) why: &'static str,
}

/// The order within each crate.
pub(crate) const ORDER: &[Order] = &[
    Order {
        source: "cluster/core/src/",
        layers: &["collect level limits planted time trace", "behavior codec context", "recording retry supervision"],
        why: "time, traces and messages are of use without behaviors",
    },
    Order {
        source: "cluster/src/",
        layers: &[
            "delta id limits mutation printable setting shared verified",
            "refusal",
            "address archive failure_domain histogram sealed vote",
            "capability",
            "*",
            "capabilities",
            "command",
            "report snapshot",
            "state",
            "control node",
            "compat invariant",
            "deprecated",
        ],
        why: "a capability knows no other, and what lists them all stands above, so that a new one changes none",
    },
    Order {
        source: "cluster/copier/src/",
        layers: &[
            "error files limits mutation ports",
            "operation work",
            "room stored walk",
            "index",
            "write_behind",
            "changes links scan sources writer",
            "roots",
            "record",
            "earlier journal reserve standby wire",
            "intake passes recovery",
            "estimate send",
            "fetch",
            "receive",
            "site",
            "restore rollback stage",
        ],
        why: "owner and standby know the same operations and index, and nothing of each other",
    },
    Order {
        source: "cluster/trust/src/",
        layers: &[
            "error+key+serial",
            "certificate secret signed token",
            "identity renewal",
            "authority issuer",
            "anchors grant",
            "fixture revocation snapshot",
        ],
        why: "whom to trust is decided above what is read and signed",
    },
    Order {
        source: "cluster/store/src/",
        layers: &["disk error", "backend", "database queue", "log node state testing", "time_floor"],
        why: "what is stored knows the database, and the database knows bytes alone",
    },
    Order {
        source: "cluster/raft/src/",
        layers: &[
            "cause error level mutation quorum reassembly watch",
            "options runtime",
            "types",
            "log network",
            "state_machine",
            "consensus recovery",
        ],
        why: "the member is put together above its parts, which openraft calls one by one",
    },
    Order {
        source: "cluster/transport/src/",
        layers: &[
            "address congestion datagram_queue mutation network packet tls",
            "credit delivery",
            "connection lane proxy_header refusal resend_buffer splice tcp_fallback writable",
            "flow node_socket switch",
            "runtime",
            "endpoint",
            "join",
        ],
        why: "packets and streams know nothing of the endpoints that use them",
    },
    Order {
        source: "cluster/api/src/",
        layers: &[
            "format",
            "failure output query spelling status",
            "compat envelope page request types",
            "endpoint restore_points",
            "recovery",
        ],
        why: "an endpoint names the types that it carries",
    },
    Order {
        source: "actors/runtime/src/",
        layers: &[
            "clock_offset locks mailbox",
            "journal testing",
            "inspect",
            "erased",
            "registry",
            "handle",
            "actor",
            "supervisor",
        ],
        why: "an actor is put together from parts that are understood and tested without it",
    },
    Order {
        source: "actors/src/",
        layers: &[
            "addresses identity intake keyring ports problem relay_call trace",
            "component context routed_link",
            "agreement dial snapshot splice_parcel",
            "*",
            "components setup",
            "node status",
            "start",
            "recovery",
            "deprecated",
        ],
        why: "a capability knows the node's context and no other capability, so that a new one changes none",
    },
    Order {
        source: "simulations/src/",
        layers: &[
            "clock disk lease mesh mutation network recording",
            "data",
            "alert replicas probe lanes update",
            "event_log world",
            "deploys orders",
            "growth owners",
            "faults traffic visitors",
            "checks scenario",
            "balancer report",
            "run",
            "scale shrink sweep",
            "survival",
            "deprecated",
        ],
        why: "a world knows nothing of what is done to it and checked in it",
    },
    Order { source: "src/http/", layers: &[], why: "it is one file" },
    Order {
        source: "src/client/",
        layers: &["answer options ssh", "remote", "connect", "exchange", "client", "plan"],
        why: "a plan is made of options and sent by the client",
    },
    Order {
        source: "src/ingress/",
        layers: &[
            "client_watch held_bytes",
            "host http2_frames pages path read_ahead spelling",
            "tls",
            "access+downstream+gate+grpc+headers+http2_body+interim+proxy+tunnel+upstream",
        ],
        why: "names and certificates know nothing of a request, whose two sides work together",
    },
    Order {
        source: "src/host/",
        layers: &["output", "input", "config", "system", "api", "deprecated"],
        why: "what commands print and read is the bottom",
    },
    Order {
        source: "src/services/",
        layers: &["handover", "*", "deprecated"],
        why: "a service knows no other, so that a new one changes none",
    },
    Order {
        source: "src/admin/",
        layers: &["model", "api", "console", "deprecated"],
        why: "the console shows what the API answers, so that the two cannot differ",
    },
    Order {
        source: "src/",
        layers: &["build version", "demo", "boot", "supervisor", "cli", "deprecated"],
        why: "commands are the top",
    },
];

/// A capability's actors may use only its own decision logic. A capability is a folder in the `*` layer of both crates.
pub(crate) const ACTORS: &str = "actors/src/";
pub(crate) const DECISIONS: (&str, &str) = ("postroad_cluster", "cluster/src/");

/// Items that a file registers in a list. The list uses nothing else from the file, so they do not count as imports.
pub(crate) const REGISTERED: &[&str] = &["PAGE", "ROUTES"];

/// The maximum number of files in an import cycle, excluding tests.
pub(crate) const CYCLE_FILES_MAX: usize = 5;

/// The maximum number of fields in a struct whose name ends in `Context`. Its receiver can access all of them.
pub(crate) const CONTEXT_FIELDS_MAX: usize = 17;

/// Crates whose types appear in a port's own signature. The port re-exports only these paths.
pub(crate) const EXCEPTIONS: &[(&str, &str)] =
    &[("quinn::udp", "src/host/system/net"), ("quinn::udp", "simulations/src/net")];

/// Manifests that list a library only for such an exception, or for the servers and files that tests create.
pub(crate) const MANIFEST_EXCEPTIONS: &[(&str, &str)] = &[
    ("quinn", "src/host/Cargo.toml"),
    ("quinn", "src/services/Cargo.toml"),
    ("quinn", "simulations/Cargo.toml"),
    ("quinn-udp", "simulations/Cargo.toml"),
    ("rcgen", "tests/support/Cargo.toml"),
    ("ring", "tests/support/Cargo.toml"),
];

/// Words that code may not contain, and where.
pub(crate) struct Ban {
    /// The word as it appears in code.
    pub(crate) word: &'static str,
    /// The path prefixes where it is banned.
    pub(crate) within: &'static [&'static str],
    /// The path prefixes that are exempt.
    pub(crate) except: &'static [&'static str],
    pub(crate) why: &'static str,
    /// What to do instead.
    pub(crate) instead: &'static str,
}

/// Every crate that the simulation links.
const SIMULATED: &[&str] = &["cluster/", "actors/", "simulations/"];
/// The crates of the behaviors.
const BEHAVIORS: &[&str] = &["cluster/core/src/", "cluster/src/"];
const NOWHERE: &[&str] = &[];
/// quinn's runtime trait refers to a socket type that is never created.
const QUINN: &[&str] = &["cluster/transport/src/runtime.rs"];
const BREAKS_DETERMINISM: &str = "one seed would no longer be one world";
const CLOCK: &str = "take `now` as an argument, or the clock port";

/// Banned words.
pub(crate) const BANS: &[Ban] = &[
    Ban {
        word: "tokio::fs",
        within: SIMULATED,
        except: NOWHERE,
        why: BREAKS_DETERMINISM,
        instead: "use the disk port",
    },
    Ban {
        word: "std::fs",
        within: SIMULATED,
        except: &["simulations/"],
        why: BREAKS_DETERMINISM,
        instead: "use the disk port",
    },
    Ban {
        word: "tokio::net",
        within: SIMULATED,
        except: NOWHERE,
        why: BREAKS_DETERMINISM,
        instead: "use the network port",
    },
    Ban {
        word: "net::TcpStream",
        within: SIMULATED,
        except: NOWHERE,
        why: BREAKS_DETERMINISM,
        instead: "use the network port",
    },
    Ban {
        word: "net::UdpSocket",
        within: SIMULATED,
        except: QUINN,
        why: BREAKS_DETERMINISM,
        instead: "use the network port",
    },
    Ban {
        word: "tokio::signal",
        within: SIMULATED,
        except: NOWHERE,
        why: BREAKS_DETERMINISM,
        instead: "handle signals in src",
    },
    Ban {
        word: "task::spawn_blocking",
        within: SIMULATED,
        except: NOWHERE,
        why: BREAKS_DETERMINISM,
        instead: "call it inline",
    },
    Ban {
        word: "task::block_in_place",
        within: SIMULATED,
        except: NOWHERE,
        why: BREAKS_DETERMINISM,
        instead: "call it inline",
    },
    Ban { word: "SystemTime::now", within: SIMULATED, except: NOWHERE, why: BREAKS_DETERMINISM, instead: CLOCK },
    Ban {
        word: "std::time::Instant::now",
        within: SIMULATED,
        // Measuring the ratio of virtual to real time does not affect the simulation.
        except: &["simulations/src/run.rs"],
        why: BREAKS_DETERMINISM,
        instead: CLOCK,
    },
    Ban {
        word: "rand::rng",
        within: SIMULATED,
        except: NOWHERE,
        why: BREAKS_DETERMINISM,
        instead: "use the entropy port",
    },
    Ban {
        word: "rand::random",
        within: SIMULATED,
        except: NOWHERE,
        why: BREAKS_DETERMINISM,
        instead: "use the entropy port",
    },
    Ban {
        word: "sync::watch",
        within: SIMULATED,
        except: NOWHERE,
        why: "it wakes in random order",
        instead: "use a channel of ours or tokio's Notify",
    },
    Ban {
        word: "HashMap",
        within: SIMULATED,
        except: NOWHERE,
        why: "its order differs from run to run",
        instead: "use a BTreeMap",
    },
    Ban {
        word: "HashSet",
        within: SIMULATED,
        except: NOWHERE,
        why: "its order differs from run to run",
        instead: "use a BTreeSet",
    },
    Ban {
        word: "thread::spawn",
        within: SIMULATED,
        except: &["cluster/store/", "simulations/"],
        why: "threads interleave differently from run to run",
        instead: "spawn a task; only the store's writer and a seed of the simulation have threads",
    },
    Ban {
        word: "get_children",
        within: SIMULATED,
        except: NOWHERE,
        why: "it walks a hash map",
        instead: "keep children in a BTreeMap",
    },
    Ban {
        word: "stop_children",
        within: SIMULATED,
        except: NOWHERE,
        why: "it walks a hash map",
        instead: "stop children one by one",
    },
    Ban {
        word: "drain_children",
        within: SIMULATED,
        except: NOWHERE,
        why: "it walks a hash map",
        instead: "stop children one by one",
    },
    Ban {
        word: "ractor::registry",
        within: SIMULATED,
        except: NOWHERE,
        why: "it is one for the process, and a simulation has many nodes",
        instead: "use the node's directory",
    },
    Ban {
        word: "ractor::pg",
        within: SIMULATED,
        except: NOWHERE,
        why: "its groups are the process's, and a simulation has many nodes",
        instead: "use the node's directory",
    },
    Ban {
        word: "async fn",
        within: BEHAVIORS,
        // This file carries a task's trace across await points, and makes no decisions.
        except: &["cluster/core/src/context.rs"],
        why: "behaviors are plain functions",
        instead: "make an effect of it",
    },
    Ban { word: "std::time", within: BEHAVIORS, except: NOWHERE, why: "behaviors read no clock", instead: CLOCK },
    Ban {
        word: "std::thread",
        within: BEHAVIORS,
        except: NOWHERE,
        why: "behaviors are plain functions",
        instead: "make an effect of it",
    },
    Ban {
        word: "println!",
        within: SIMULATED,
        except: &["simulations/"],
        why: "standard output belongs to commands",
        instead: "use tracing",
    },
    Ban {
        word: "Verified::new_unchecked",
        within: &["cluster/", "actors/", "simulations/", "src/"],
        except: &["cluster/trust/"],
        why: "whoever vouches without checking opens the cluster",
        instead: "verify through postroad-trust",
    },
    Ban {
        word: ".unwrap()",
        within: &["cluster/", "actors/", "src/", "simulations/src/"],
        except: NOWHERE,
        why: "bad input may never panic, and a panic should say why it cannot be",
        instead: "return an error, or `expect` with the reason why it cannot happen",
    },
    Ban {
        word: "debug_assert!",
        within: &["cluster/src/", "cluster/api/", "actors/src/", "simulations/"],
        except: NOWHERE,
        why: "no profile builds these crates with debug assertions",
        instead: "use `assert!`",
    },
    Ban {
        word: "dbg!",
        within: &["cluster/", "actors/", "src/", "simulations/", "tests/"],
        except: NOWHERE,
        why: "it is for the moment",
        instead: "remove it",
    },
];

/// Strings that may not appear anywhere in a file, in code or otherwise. The rules and their own tests are exempt.
pub(crate) const LEFT_OVER: &[(&str, &str, &str)] = &[
    ("TODO", "unfinished work hides in comments", "do it, or write an issue"),
    ("FIXME", "unfinished work hides in comments", "do it, or write an issue"),
    ("XXX", "unfinished work hides in comments", "do it, or write an issue"),
    ("todo!(", "unfinished work panics in production", "write it"),
    ("unimplemented!(", "unfinished work panics in production", "write it"),
    ("#[ignore", "a test that nobody runs proves nothing", "run it always, or remove it"),
    ("/work/", "a path of one machine fails on all others", "make it relative or a flag"),
    ("/root/", "a path of one machine fails on all others", "make it relative or a flag"),
    ("sparse+http", "a private registry fails on all other machines", "use crates.io"),
    ("[source.", "a private registry fails on all other machines", "use crates.io"),
];

/// Obsolete words in lower case, each with its standard replacement. They may not appear in any name or sentence.
pub(crate) const OLD_WORDS: &[(&str, &str)] = &[
    ("knock", "probe"),
    ("witness", "prober"),
    ("entrance", "ingress"),
    ("alarm", "alert"),
    ("control group", "control plane or cgroup"),
    ("control_group", "control_plane or cgroup"),
    ("controlgroup", "ControlPlane or Cgroup"),
];

/// Names that keep an obsolete word because programs and stored data depend on them. The strings in a `serde` attribute
/// or an alias are also exempt.
pub(crate) const WIRE_NAMES: &[&str] = &[
    // JSON fields and values.
    "[\"witnesses\"]",
    "alarms of {node}",
    "health_knock",
    "[\"knock\"]",
    "\"knock\": {",
    "\"alarms/*\"",
    // Metrics.
    "postroad_knock",
    // The actor, its behavior and its events.
    "\"witness\"",
    "node/witness",
    "planner, witness",
    "├─ witness",
    "\"knock-timer\"",
    "\"knocked\"",
    // A flag.
    ".aliases(&[\"knock\"])",
    // A systemd setting.
    "ProtectControlGroups",
];

/// Files that document the names used by earlier releases.
pub(crate) const OLD_WORD_FILES: &[&str] = &[
    "CHANGELOG.md",
    "docs/reference/compatibility.md",
    "tests/checks/aliases.rs",
    "tests/contract/",
    "tests/fixtures/",
    "actors/src/deprecated.rs",
    "cluster/src/deprecated.rs",
    "simulations/src/deprecated.rs",
    "src/admin/deprecated.rs",
    "src/deprecated.rs",
    "src/services/deprecated.rs",
];

/// Files that have to contain the banned words.
pub(crate) const RULE_FILES: &[&str] = &["tests/checks/tidy.rs", "tests/checks/tidy/"];

/// The only test file that may use `#[path]` and allow dead code. It compiles the product's parsers for fuzzing.
pub(crate) const INCLUDES_PRODUCT_FILES: &str = "tests/fuzz/targets/lib.rs";

/// The maximum length of a file in lines, excluding its tests.
pub(crate) const LINES_MAX: usize = 500;

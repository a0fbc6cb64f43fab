//! The rejections that an operator can encounter, each with the fix that its hint suggests.
//!
//! Every line starts with the host on which its command runs, or with `$` for a shell command. `node` starts a node,
//! and `stop` stops it. Commands may use these placeholders:
//!
//! - `TOKEN` is the last token, and `INVITATION` is the arguments that `join` needs for it.
//! - `@web-1` is the address of a host, and `~web-1` is its data directory.
//! - `DIR` is a directory that all hosts share.

/// A rejected command, and how to make it succeed.
pub(crate) struct Case {
    /// The commands that set up the case.
    pub(crate) given: &'static [&'static str],
    /// The rejected command.
    pub(crate) refused: &'static str,
    /// The expected error code.
    pub(crate) code: &'static str,
    /// The values that the operator substitutes for placeholders in the hint, such as NAME.
    pub(crate) values: &'static [(&'static str, &'static str)],
    /// The fix that the hint suggests.
    pub(crate) remedy: Remedy,
}

/// What a hint advises. The table only has the start of each command, and the rest is taken from the hint.
pub(crate) enum Remedy {
    /// The status on this host explains how to start its node, after which the rejected command succeeds.
    Start(&'static str),
    /// Commands after which the rejected command succeeds. A shell command does what the hint describes in words.
    First(&'static [&'static str]),
    /// A different command that does what the operator wanted.
    Instead(&'static str),
    /// A command, and a text in its output that the operator needs in order to continue.
    See(&'static str, &'static str),
    /// A flag that makes the rejected command succeed.
    With(&'static str),
    /// The hint contains this text instead of a complete command. The operator then runs the listed commands.
    ByHand(&'static str, &'static [&'static str]),
}

use Remedy::{ByHand, First, Instead, See, With};

/// A case without setup commands or placeholder values.
const CASE: Case = Case { given: &[], refused: "", code: "", values: &[], remedy: First(&[]) };

/// The authority, which is substituted wherever a hint says FILE.
const AUTHORITY: (&str, &str) = ("FILE", "DIR/authority --passphrase-file DIR/passphrase");

/// The commands that build the cluster for [`NODES`], in addition to its control node ams-1.
pub(crate) const FLEET: &[&str] = &[
    "ams-1: token create --role node",
    "web-1: join INVITATION --name web-1",
    "ams-1: token create --role node",
    "db-1: join INVITATION --name db-1",
    "db-1: node",
    "ams-1: link add db --from web-1=127.0.0.1:5432 --to db-1=127.0.0.1:5432",
    "ams-1: balancer add orders --to n1=10.0.0.1:3306 --on web-1",
    "ams-1: health server add shop --address 127.0.0.1:1 --route shop",
];

/// Rejections that concern nodes and what they do.
pub(crate) const NODES: &[Case] = &[
    // Joining.
    Case {
        given: &["ams-1: token create --role node", "osl-1: join INVITATION --name osl-1"],
        refused: "osl-2: join INVITATION --name osl-2",
        code: "TOKEN_USED",
        remedy: First(&["ams-1: token create"]),
        ..CASE
    },
    Case {
        given: &["ams-1: token create --role node --valid-for 1s", "$ sleep 1.1"],
        refused: "osl-3: join INVITATION --name osl-3",
        code: "TOKEN_EXPIRED",
        remedy: First(&["ams-1: token create"]),
        ..CASE
    },
    Case {
        given: &["ams-1: token create --role node", "ams-1: token revoke TOKEN"],
        refused: "osl-4: join INVITATION --name osl-4",
        code: "TOKEN_REVOKED",
        remedy: First(&["ams-1: token create"]),
        ..CASE
    },
    Case {
        given: &["ams-1: token create --role node --name osl-5"],
        refused: "osl-5: join INVITATION --name oslo-5",
        code: "TOKEN_OTHER_NAME",
        remedy: With("--name"),
        ..CASE
    },
    Case {
        given: &["ams-1: token create --role node --name oslo-6"],
        refused: "osl-6: join INVITATION --name osl-6",
        code: "TOKEN_OTHER_NAME",
        remedy: First(&["ams-1: token create"]),
        ..CASE
    },
    Case {
        given: &["ams-1: token create --role node"],
        refused: "osl-7: join INVITATION --name osl-1",
        code: "NAME_TAKEN",
        values: &[("--name", "--name osl-7")],
        remedy: With("--name"),
    },
    Case {
        given: &["ams-1: token create --role node"],
        refused: "osl-8: join INVITATION --name osl-1",
        code: "NAME_TAKEN",
        remedy: First(&["ams-1: node remove"]),
        ..CASE
    },
    Case {
        given: &["ams-1: token create --role relay"],
        refused: "fra-1: join INVITATION --name fra-1",
        code: "ADDRESS_MISSING",
        values: &[("HOST:9443", "@fra-1")],
        remedy: With("--advertise"),
    },
    Case {
        given: &[
            "ams-1: token create --role relay",
            "par-1: POSTROAD_DOMAIN_HOST=rack-1 join INVITATION --name par-1 --advertise @par-1",
            "ams-1: token create --role relay",
        ],
        refused: "par-2: POSTROAD_DOMAIN_HOST=rack-1 join INVITATION --name par-2 --advertise @par-2",
        code: "RELAY_EXISTS",
        remedy: First(&["ams-1: node remove"]),
        ..CASE
    },
    Case {
        given: &["ams-1: token create --role relay"],
        refused: "par-3: join INVITATION --name par-3 --advertise @par-2",
        code: "ADDRESS_TAKEN",
        remedy: First(&["ams-1: node remove"]),
        ..CASE
    },
    Case {
        given: &["ams-1: token create --role node"],
        refused: "osl-2: join INVITATION --name osl-2",
        code: "ALREADY_JOINED",
        remedy: First(&["osl-2: node", "osl-2: leave", "$ rm -r ~osl-2"]),
        ..CASE
    },
    Case {
        given: &["ams-1: node remove osl-3 --yes", "osl-3: leave --forget", "ams-1: token create --role node"],
        refused: "osl-3: join INVITATION --name osl-3",
        code: "NODE_LEFT",
        remedy: ByHand("Move the directory away", &["$ mv ~osl-3 ~osl-3.old", "osl-3: join INVITATION --name osl-3"]),
        ..CASE
    },
    Case {
        refused: "lab-1: node",
        code: "NOT_JOINED",
        values: &[(
            "NAME",
            "lab --name lab-1 --advertise @lab-1 --authority DIR/lab-1.authority --passphrase-file DIR/passphrase",
        )],
        remedy: First(&["lab-1: init"]),
        ..CASE
    },
    Case {
        refused: "lab-2: init lab --name lab-2 --advertise @lab-2 --authority DIR/authority --passphrase-file \
                  DIR/passphrase",
        code: "AUTHORITY_EXISTS",
        values: &[("--authority", "--authority DIR/lab-2.authority")],
        remedy: With("--authority"),
        ..CASE
    },
    // Tokens.
    Case {
        refused: "ams-1: token revoke token-1",
        code: "TOKEN_UNKNOWN",
        remedy: See("ams-1: token list", "web-1"),
        ..CASE
    },
    Case {
        given: &["ams-1: token create --role node", "osl-9: join INVITATION --name osl-9"],
        refused: "ams-1: token revoke TOKEN",
        code: "TOKEN_USED",
        remedy: Instead("ams-1: node remove"),
        ..CASE
    },
    // Removing nodes.
    Case { refused: "ams-1: node show oslo-5", code: "NODE_UNKNOWN", remedy: See("ams-1: node list", "osl-5"), ..CASE },
    Case { refused: "ams-1: node remove osl-5", code: "NOT_CONFIRMED", remedy: With("--yes"), ..CASE },
    Case {
        given: &[
            "ams-1: link add mail --from osl-1=127.0.0.63:2525 --to db-1=127.0.0.1:25",
            "ams-1: link add logs --from db-1=127.0.0.1:1514 --to osl-1=127.0.0.1:514",
            "ams-1: link add wiki --from osl-1=127.0.0.63:8181 --from web-1=127.0.0.64:8181 --to db-1=127.0.0.1:81",
        ],
        refused: "ams-1: node remove osl-1 --yes",
        code: "NODE_HAS_LINKS",
        values: &[("NODE", "web-1")],
        remedy: First(&["ams-1: link remove mail", "ams-1: link set logs", "ams-1: link set wiki"]),
    },
    Case {
        given: &["ams-1: balancer add stock --to n1=10.0.0.1:3306 --on osl-2"],
        refused: "ams-1: node remove osl-2 --yes",
        code: "NODE_HAS_BALANCERS",
        values: &[("NODE", "osl-3")],
        remedy: First(&["ams-1: balancer set"]),
    },
    Case {
        given: &["ams-1: balancer set stock --on web-1"],
        refused: "ams-1: node remove osl-3 --yes",
        code: "NODE_HAS_BALANCERS",
        remedy: First(&["ams-1: balancer set"]),
        ..CASE
    },
    Case {
        given: &["ams-1: balancer add bills --to n1=10.0.0.1:3306 --on osl-4"],
        refused: "ams-1: node remove osl-4 --yes",
        code: "NODE_HAS_BALANCERS",
        remedy: First(&["ams-1: balancer remove"]),
        ..CASE
    },
    Case {
        given: &["ams-1: health server add mail --address 127.0.0.1:1 --on osl-6"],
        refused: "ams-1: node remove osl-6 --yes",
        code: "NODE_HAS_SERVERS",
        remedy: First(&["ams-1: health server remove"]),
        ..CASE
    },
    Case {
        refused: "ams-1: control remove osl-7 --yes",
        code: "ROLE_MISSING",
        remedy: Instead("ams-1: node remove"),
        ..CASE
    },
    // Control node commands for a node that is not a control node.
    Case {
        refused: "ams-1: control demote web-1",
        code: "ROLE_MISSING",
        remedy: See("ams-1: control list", "ams-1"),
        ..CASE
    },
    Case {
        refused: "ams-1: control promote web-1 --authority DIR/authority",
        code: "ROLE_MISSING",
        remedy: Instead("ams-1: token create"),
        ..CASE
    },
    Case {
        refused: "db-1: setting set flow_wait_seconds 90",
        code: "NOT_CONTROL",
        remedy: ByHand("on one of the control nodes: @ams-1", &["ams-1: setting set flow_wait_seconds 90"]),
        ..CASE
    },
    // Links.
    Case { refused: "ams-1: link remove dc", code: "LINK_UNKNOWN", remedy: See("ams-1: link list", "db"), ..CASE },
    Case { refused: "ams-1: explain dc", code: "NAME_UNKNOWN", remedy: See("ams-1: link list", "db"), ..CASE },
    Case {
        refused: "ams-1: link add db --from db-1=127.0.0.1:80 --to web-1=127.0.0.1:80",
        code: "NAME_TAKEN",
        remedy: See("ams-1: link show", "127.0.0.1:5432"),
        ..CASE
    },
    Case {
        refused: "ams-1: link add cache --from web-1=127.0.0.1:5432 --to db-1=127.0.0.1:6379",
        code: "LISTEN_TAKEN",
        remedy: ByHand(
            "another address or port",
            &["ams-1: link add cache --from web-1=127.0.0.64:6379 --to db-1=127.0.0.1:6379"],
        ),
        ..CASE
    },
    Case {
        refused: "ams-1: link add mail --from web-1=mail.example:25 --to db-1=127.0.0.1:25",
        code: "ADDRESS_INVALID",
        remedy: ByHand("127.0.0.1:5432", &["ams-1: link add mail --from web-1=127.0.0.64:2525 --to db-1=127.0.0.1:25"]),
        ..CASE
    },
    Case {
        refused: "ams-1: link set db --spread 9",
        code: "SETTING_OUT_OF_BOUNDS",
        values: &[("NAME", "db")],
        remedy: Instead("ams-1: link set"),
        ..CASE
    },
    Case {
        refused: "ams-1: link test db",
        code: "LINK_NOT_CONSUMED",
        remedy: See("ams-1: link show", "web-1"),
        ..CASE
    },
    // Relays.
    Case {
        refused: "ams-1: relay show fra-7",
        code: "RELAY_UNKNOWN",
        remedy: See("ams-1: relay list", "fra-1"),
        ..CASE
    },
    Case {
        refused: "ams-1: relay drain web-1",
        code: "ROLE_MISSING",
        remedy: See("ams-1: relay list", "fra-1"),
        ..CASE
    },
    Case { refused: "ams-1: relay resume fra-1", code: "RELAY_NOT_CONNECTED", remedy: Remedy::Start("fra-1"), ..CASE },
    Case {
        refused: "ams-1: relay force-disconnect fra-1 --yes",
        code: "RELAY_NOT_DRAINING",
        remedy: First(&["ams-1: relay drain"]),
        ..CASE
    },
    // Balancers.
    Case {
        refused: "ams-1: balancer show order",
        code: "BALANCER_UNKNOWN",
        remedy: See("ams-1: balancer list", "orders"),
        ..CASE
    },
    Case {
        refused: "ams-1: balancer set orders --without n7",
        code: "DATABASE_UNKNOWN",
        remedy: See("ams-1: balancer show", "n1"),
        ..CASE
    },
    Case {
        refused: "ams-1: balancer set orders --off db-1",
        code: "BALANCER_NOT_ASSIGNED",
        remedy: See("ams-1: balancer show", "web-1"),
        ..CASE
    },
    Case {
        refused: "ams-1: balancer set orders --off web-1",
        code: "BALANCER_INVALID",
        values: &[("NODE", "db-1")],
        remedy: With("--on"),
        ..CASE
    },
    Case {
        refused: "ams-1: balancer add orders --to n2=10.0.0.2:3306 --on web-1",
        code: "NAME_TAKEN",
        values: &[("orders", "orders --to n2=10.0.0.2:3306")],
        remedy: Instead("ams-1: balancer set"),
        ..CASE
    },
    // Servers.
    Case {
        refused: "ams-1: health explain shops",
        code: "SERVER_UNKNOWN",
        remedy: See("ams-1: health", "shop"),
        ..CASE
    },
    Case {
        refused: "ams-1: health server show shops",
        code: "SERVER_UNKNOWN",
        remedy: See("ams-1: health server list", "shop"),
        ..CASE
    },
    Case {
        refused: "ams-1: health route show shops",
        code: "ROUTE_UNKNOWN",
        remedy: See("ams-1: health route list", "shop"),
        ..CASE
    },
    Case {
        refused: "ams-1: health server add forum",
        code: "SERVER_INVALID",
        values: &[("HOST:PORT", "127.0.0.1:1")],
        remedy: With("--address"),
        ..CASE
    },
    Case {
        refused: "ams-1: health server add shop --address 127.0.0.1:2",
        code: "NAME_TAKEN",
        values: &[("shop", "shop --address 127.0.0.1:2")],
        remedy: Instead("ams-1: health server set"),
        ..CASE
    },
    // Settings, and commands that concern a single host.
    Case {
        refused: "ams-1: setting set flow_wait 90",
        code: "SETTING_UNKNOWN",
        remedy: See("ams-1: setting list", "flow_wait_seconds"),
        ..CASE
    },
    Case {
        refused: "ams-1: actor node/nobody",
        code: "ACTOR_UNKNOWN",
        remedy: See("ams-1: top --limit 100", "node/control"),
        ..CASE
    },
    Case {
        given: &["ams-1: console --make-token ann"],
        refused: "ams-1: console --make-token ann",
        code: "TOKEN_TAKEN",
        remedy: ByHand("another name", &["ams-1: console --make-token bob"]),
        ..CASE
    },
    Case {
        given: &["$ chmod 644 ~ams-1/console.tokens"],
        refused: "ams-1: console --make-token eve",
        code: "TOKENS_EXPOSED",
        remedy: ByHand(
            "chmod 600 ~ams-1/console.tokens",
            &["$ chmod 600 ~ams-1/console.tokens", "ams-1: console --make-token eve"],
        ),
        ..CASE
    },
    Case {
        given: &["$ mkdir DIR/units DIR/none", "ams-1: service install --units DIR/units"],
        refused: "ams-1: service remove --yes --units DIR/none",
        code: "SERVICE_UNKNOWN",
        values: &[("DIR", "DIR/units")],
        remedy: With("--units"),
    },
];

/// Rejections that concern control nodes. Each case starts with the control nodes that the previous case left.
pub(crate) const CONTROLS: &[Case] = &[
    Case {
        given: &[
            "ams-1: token create --role control",
            "ams-2: join INVITATION --name ams-2 --advertise @ams-2",
            "ams-2: node",
        ],
        refused: "ams-1: control remove ams-1 --yes",
        code: "LAST_CONTROL",
        values: &[("NAME", "ams-2"), AUTHORITY],
        remedy: First(&["ams-2: control promote"]),
    },
    Case {
        given: &[
            "ams-2: token create --role control",
            "ams-3: join INVITATION --name ams-3 --advertise @ams-3",
            "ams-3: node",
        ],
        refused: "ams-2: control demote ams-2",
        code: "CONTROL_LAST_VOTER",
        values: &[("NAME", "ams-3"), AUTHORITY],
        remedy: First(&["ams-3: control promote"]),
    },
    Case {
        refused: "ams-3: control step-down",
        code: "CONTROL_NO_SUCCESSOR",
        values: &[("NAME", "ams-2"), AUTHORITY],
        remedy: First(&["ams-2: control promote"]),
        ..CASE
    },
    Case {
        given: &["ams-2: control demote ams-3"],
        refused: "ams-2: control promote ams-3 --authority DIR/authority",
        code: "CONTROL_OTHER_HOST",
        values: &[AUTHORITY],
        remedy: Instead("ams-3: control promote"),
    },
    // The leader of two control nodes is lost.
    Case {
        given: &["ams-2: stop"],
        refused: "ams-3: setting set flow_wait_seconds 90",
        code: "NO_LEADER",
        remedy: Remedy::Start("ams-2"),
        ..CASE
    },
    Case {
        given: &[
            "ams-2: token create --role control",
            "ams-4: join INVITATION --name ams-4 --advertise @ams-4",
            "ams-4: node",
        ],
        refused: "ams-4: node list",
        code: "NOT_CERTIFIED",
        values: &[AUTHORITY],
        remedy: First(&["ams-4: control promote"]),
    },
    // All control nodes but one are permanently lost.
    Case {
        given: &[
            "ams-2: token create --role node",
            "web-1: join INVITATION --name web-1",
            "web-1: node",
            "ams-2: stop",
            "ams-3: stop",
            "ams-4: stop",
        ],
        refused: "web-1: leave --yes",
        code: "CONTROL_UNREACHABLE",
        remedy: ByHand("stop it and run: postroad leave --forget", &["web-1: stop", "web-1: leave --forget"]),
        ..CASE
    },
    Case {
        refused: "ams-4: control recover --lost ams-2 --yes",
        code: "RECOVERY_REFUSED",
        remedy: Instead("ams-4: control recover"),
        ..CASE
    },
];

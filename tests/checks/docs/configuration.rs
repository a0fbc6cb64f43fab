//! Generates `docs/reference/configuration.md` from the schemas of the configuration files and the cluster settings.

use postroad_cluster::{
    media::{
        limits::{DRAFTS, FIELDS_MAX, LOAD_MAX_PERCENT, MAX_AGE_SECONDS},
        table::{Mode, RelaySpec, Table},
    },
    setting,
};
use postroad_host::config::{
    keys::{self, Key, Kind, Schema},
    media::table,
};

use super::page::{Page, anchor, grouped, prose, sentence};

/// Each part of the page, where those settings are stored, and the command that shows them.
const PARTS: [(&str, &str, &str); 5] = [
    ("Node", "`postroad.toml` on each host", "postroad config example"),
    ("Cluster settings", "the control plane", "postroad setting list"),
    ("Workload file", "a file for `postroad workload apply`", "postroad workload example"),
    ("Database balancer", "one file for each balancer", "postroad balancer example"),
    ("Media table", "a file for the media balancers", "postroad balancer example --media"),
];

fn range(min: impl Into<u64>, max: impl Into<u64>) -> String {
    format!("{} to {}", grouped(min.into()), grouped(max.into()))
}

fn choices(words: &[&str]) -> String {
    words.iter().map(|word| format!("`{word}`")).collect::<Vec<_>>().join(", ")
}

fn values(kind: Kind) -> String {
    let name = match kind {
        Kind::Number { min, max } => return range(min, max),
        Kind::Choice(words) => return choices(words),
        Kind::Url(schemes) => return format!("URL ({})", choices(schemes)),
        Kind::Flag => "`true`, `false`",
        Kind::Path => "path",
        Kind::Name => "name",
        Kind::SocketAddress => "`ADDRESS:PORT`",
        Kind::UnixSocket => "socket path",
        Kind::Loopback => "loopback `ADDRESS:PORT`",
        Kind::HostPort | Kind::OwnPeer => "`HOST:PORT`",
        Kind::IpAddress => "IP address",
        Kind::DnsName => "DNS name",
        Kind::Text => "text",
        Kind::Secret => "secret text",
        Kind::MailAddresses => "email addresses",
        Kind::Mailbox => "email address",
        Kind::PublicKeys => "public keys",
        Kind::Sources => "addresses and networks",
        Kind::Targets => "networks with ports",
    };
    name.to_owned()
}

fn row(key: &Key, has_variable: bool) -> [String; 4] {
    let variable = if has_variable { format!("<br>`{}`", key.environment_variable()) } else { String::new() };
    let is_obvious = matches!(key.kind, Kind::Number { .. } | Kind::Choice(_) | Kind::Flag) || key.default.is_some();
    let example = if is_obvious { String::new() } else { format!(" Example: `{}`.", key.example) };
    [
        format!("`{}`{variable}", key.name),
        values(key.kind),
        key.default.map_or_default(|default| format!("`{default}`")),
        format!("{}{example}<br>*Why:* {}.", sentence(&prose(key.summary)), prose(key.reason)),
    ]
}

fn sections(page: &mut Page, schema: &Schema, has_variables: bool) {
    let first = if has_variables { "Key and variable" } else { "Key" };
    for section in schema.sections() {
        page.heading(3, &format!("`[{section}]`"));
        let keys = schema.keys.iter().filter(|key| key.section == section);
        page.table([first, "Values", "Default", "Meaning"], keys.map(|key| row(key, has_variables)));
        for list in schema.lists.iter().filter(|list| list.section == section) {
            page.paragraph(&format!("{} *Why:* {}.", sentence(&prose(list.says)), prose(list.why)));
            let lines: Vec<&str> = list.example.lines().map(|line| line.trim_start_matches('#')).collect();
            page.code("toml", &format!("[{section}]\n{}", lines.join("\n")));
        }
    }
}

fn settings(page: &mut Page) {
    let row = |info: &setting::SettingInfo| {
        let name = format!("`{}`", setting::shown_name(info.name));
        [name, range(info.min, info.max), format!("`{}`", info.default), sentence(&prose(info.why))]
    };
    page.table(["Setting", "Values", "Default", "Meaning"], setting::ALL.iter().map(row));
}

/// A media table has no schema, so its types are listed here and its descriptions come from its example.
fn media_values(key: &str) -> String {
    match key {
        "balancers" => "list of names".to_owned(),
        "mode" => choices(&[Mode::Proxy, Mode::Redirect].map(table::mode_name)),
        "drafts" => format!("list of {}", DRAFTS.map(|draft| format!("`{draft}`")).join(", ")),
        "hash_fields" => range(1_u64, FIELDS_MAX as u64),
        "max_age_seconds" => range(*MAX_AGE_SECONDS.start(), *MAX_AGE_SECONDS.end()),
        "load_max_percent" => range(*LOAD_MAX_PERCENT.start(), *LOAD_MAX_PERCENT.end()),
        "address" | "public_address" => values(Kind::HostPort),
        "server_name" => values(Kind::DnsName),
        "fingerprint" => "64 hexadecimal digits".to_owned(),
        "drain" => values(Kind::Flag),
        _ => panic!("the media table has a new key; add the values of {key} here"),
    }
}

/// The comment above the first line of the example that starts with `start`.
fn media_comment(start: &str) -> String {
    let lines: Vec<&str> = table::EXAMPLE.lines().collect();
    let at = lines.iter().position(|line| line.trim_start_matches('#').starts_with(start));
    let above = &lines[..at.unwrap_or_else(|| panic!("the example of a media table is missing {start}"))];
    let mut comment: Vec<&str> = above.iter().rev().map_while(|line| line.strip_prefix("# ")).collect();
    comment.reverse();
    let marked = |line: &str| if line.starts_with("openssl ") { format!("`{line}`") } else { prose(line) };
    comment.into_iter().map(marked).collect::<Vec<_>>().join(" ")
}

fn media(page: &mut Page) {
    let row = |key: &str, default: Option<toml_edit::Value>| {
        let default = default.map_or_default(|value| format!("`{}`", value.to_string().trim_matches('"')));
        [format!("`{key}`"), media_values(key), default, media_comment(&format!("{key} = "))]
    };
    let head = ["Key", "Values", "Default", "Meaning"];
    page.table(head, table::settings(&Table::default()).map(|(key, default)| row(key, Some(default))));
    page.heading(3, "`[relays.NAME]`");
    page.paragraph(&media_comment("[relays."));
    page.table(head, table::relay_settings(&RelaySpec::default()).map(|(key, _)| row(key, None)));
    for section in ["[pins]", "[prefix_pins]"] {
        page.heading(3, &format!("`{section}`"));
        page.paragraph(&media_comment(section));
        let example = table::EXAMPLE
            .lines()
            .skip_while(|line| *line != section)
            .nth(1)
            .expect("the section should have an example");
        page.code("toml", &format!("{section}\n{}", example.trim_start_matches('#')));
    }
}

#[test]
fn configuration_reference_is_up_to_date() {
    let mut page = Page::new("Configuration reference", "the key definitions in the source code");
    page.paragraph(
        "All configuration files use TOML. [Configuration](../configuration.md) explains where Postroad looks for \
         them and how to validate them. A *name* consists of 1 to 63 characters from `a-z`, `0-9` and `-`, and cannot \
         start or end with `-`.",
    );
    let contents = PARTS.map(|(title, place, command)| {
        [format!("[{title}](#{})", anchor(title)), place.to_owned(), format!("`{command}`")]
    });
    page.table(["Section", "Stored in", "Shown by"], contents);
    let [node, cluster, workload, database, media_table] = PARTS.map(|(title, ..)| title);

    page.heading(2, node);
    page.paragraph("A key's environment variable overrides the file, and a flag overrides both.");
    sections(&mut page, &keys::NODE, true);

    page.heading(2, cluster);
    page.paragraph("A setting applies to the whole cluster. Change it with `postroad setting set NAME VALUE`.");
    settings(&mut page);

    page.heading(2, workload);
    page.paragraph("[Workloads](../workloads.md) explains the modes and has examples.");
    sections(&mut page, &postroad::cli::workload::SCHEMA, false);

    page.heading(2, database);
    page.paragraph(
        "This file configures a standalone balancer, or one of the balancers in a node's `[balancers]` section. See \
         [the database balancer](../database-balancer.md).",
    );
    sections(&mut page, &postroad_services::balancer::SCHEMA, false);

    page.heading(2, media_table);
    page.paragraph("These keys go before the first section. See [the media balancer](../media-balancer.md).");
    media(&mut page);
    page.hold("configuration.md");
}

//! The option table for links. It is used to build requests, describe changes and generate undo commands.

use std::num::ParseIntError;

use postroad_api::{
    Failure,
    format::plural,
    types::{Link, LinkAdd, LinkSet},
};
use postroad_cluster::{
    id::Name,
    limits::SPREAD_DEFAULT,
    workload::ingress::{HttpAddresses, Ingress},
};
use postroad_core::collect::{Collect as _, StableSort as _};

use super::{Adding, Argument, Field, Given, Kind, Removal, Show, check_name, set_given};

const _: () = assert!(SPREAD_DEFAULT == 2, "the table below hard-codes the default");

/// The options of a link, in help order. The last two arguments of [`Field::new`] are the getter and the setter.
pub const FIELDS: &[Field<LinkOptions>] = &[
    Field::<LinkOptions>::new(
        "from",
        "NODE=ADDRESS:PORT",
        Kind::List,
        "Add a listening node, or replace its address or all its URLs; can be repeated",
        |link| link.from.iter().map(|end| format!("{}={}", end.node, end.address)).collect(),
        add_listener,
    )
    .adding(Adding::Required {
        value_name: "NODE=ADDRESS:PORT",
        help: "A node that accepts connections and its listen address; can be repeated. localhost means both \
               127.0.0.1 and ::1. With a URL such as <https://example.org>, the node acts as an HTTP ingress",
        check: None,
    })
    .removal(Removal {
        flag: "no-from",
        value_name: "NODE",
        help: "Remove a listening node; can be repeated",
        check: check_name,
        key: node_of,
        remove: |link, node| {
            link.rest.no_from.push(node.to_owned());
            Ok(())
        },
    })
    .show(Show::Lines(|link| vec![("from", link.listeners())]))
    .effect(|name, old, new| match new.split_once('=') {
        Some((node, listen)) => {
            format!("{node} will listen on {listen} for link {name}; if it cannot, status reports a problem")
        }
        None => format!("{} is no longer a consumer of link {name}, and its connections are closed", node_of(old)),
    }),
    Field::<LinkOptions>::new(
        "to",
        "NODE[=HOST:PORT]",
        Kind::Text,
        "The new target node, and optionally a new target address",
        |link| vec![link.target()],
        set_target,
    )
    .adding(Adding::Required {
        value_name: "NODE=HOST:PORT",
        help: "The node that connects to the target, and the target's address as seen from that node",
        check: Some(|text| end(text).map(drop)),
    })
    .show(Show::Values("to"))
    .effect(|name, old, new| format!("link {name} now points to {new}; connections to {old} are closed")),
    Field::<LinkOptions>::new(
        "spread",
        "RELAYS",
        Kind::Text,
        "The number of relays to spread new connections over, from 1 to 8",
        |link| match link.rest.spread {
            Some(spread) if spread != SPREAD_DEFAULT => vec![spread.to_string()],
            _ => Vec::new(),
        },
        |link, text| {
            link.rest.spread = Some(parse_spread(text)?);
            Ok(())
        },
    )
    .default("2")
    .adding(Adding::Defaulted {
        help: "The number of relays to spread new connections over, from 1 to 8. With more relays, fewer connections \
               stall when one fails, but each relay needs another circuit between the nodes",
    })
    .show(Show::Lines(|link| {
        let relays = plural(link.rest.spread.unwrap_or(SPREAD_DEFAULT).into(), "relay");
        vec![("spread", format!("new connections use {relays}"))]
    }))
    .effect(|name, _, new| {
        let relays = if new == "1" { "relay" } else { "relays" };
        format!(
            "new connections of link {name} are spread over {new} {relays}, with one circuit per relay between each \
             pair of its nodes"
        )
    }),
    Field::<LinkOptions>::new(
        "reserved",
        "SWITCH",
        Kind::Choice(&["on", "off"]),
        "Whether an overloaded relay rejects this link's new connections last; use it for databases and storage",
        |link| if link.is_reserved() { vec!["on".to_owned()] } else { Vec::new() },
        |link, word| {
            link.rest.reserved = Some(word == "on");
            Ok(())
        },
    )
    .default("off")
    .adding(Adding::Never)
    .show(Show::Lines(|link| {
        let sentence = "It is reserved, so an overloaded relay rejects its connections last.";
        if link.is_reserved() { vec![("", sentence.to_owned())] } else { Vec::new() }
    }))
    .effect(|name, _, new| {
        let when = if new == "on" { "last" } else { "without giving them priority" };
        format!("an overloaded relay rejects connections of link {name} {when}")
    }),
];

/// A node and an address, as `web-1=127.0.0.1:5432`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct End {
    pub node: String,
    pub address: String,
}

/// Parses an [`End`].
pub fn end(text: &str) -> Result<End, String> {
    let (node, address) = text.split_once('=').ok_or("expected NODE=ADDRESS:PORT, such as web-1=127.0.0.1:5432")?;
    check_name(node)?;
    if !has_host_and_port(address) {
        return Err(format!("{address:?} is not an address with a port, such as 127.0.0.1:5432"));
    }
    Ok(End { node: node.to_owned(), address: address.to_owned() })
}

fn has_host_and_port(address: &str) -> bool {
    let Some((host, port)) = address.rsplit_once(':') else { return false };
    !host.is_empty() && port.parse::<u16>().is_ok_and(|port| port > 0)
}

/// Either a link's current options or the options given to a command.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LinkOptions {
    /// The listening nodes. Requests use a map, but this is a list so that the nodes print in the order given.
    pub from: Vec<End>,
    /// All other options.
    pub rest: LinkSet,
}

impl From<&Link> for LinkOptions {
    fn from(link: &Link) -> Self {
        let from = link.from.iter().map(|end| End { node: end.node.clone(), address: end.listen.clone() });
        let rest = LinkSet {
            to: Some(link.to.node.clone()),
            address: link.to.address.clone(),
            spread: Some(link.spread),
            reserved: link.reserved,
            ..LinkSet::default()
        };
        Self { from: from.collect(), rest }
    }
}

impl LinkOptions {
    /// Parses the flags of `add` or `set`.
    pub fn read(given: &Given) -> Result<Self, Failure> {
        let mut options = Self::default();
        set_given(FIELDS, given, &mut options).map_err(|invalid| Failure::usage(invalid.reason))?;
        super::remove(FIELDS, given, &mut options).map_err(Failure::usage)?;
        Ok(options)
    }

    /// The request that changes only these options of a link.
    pub fn into_change(self) -> LinkSet {
        let from = self.from.into_iter().map(|end| (end.node, end.address)).collect_map();
        LinkSet { from, ..self.rest }
    }

    /// The request that adds a link with these options.
    pub fn into_new(self, name: &Name) -> Result<LinkAdd, Failure> {
        let LinkSet { from, to: Some(to), address: Some(address), spread, .. } = self.into_change() else {
            return Err(
                Failure::usage(format!("link {name} has no target")).hint("Specify one with --to NODE=HOST:PORT")
            );
        };
        Ok(LinkAdd { name: name.to_string(), from, to, address, spread })
    }

    /// The listening nodes and their addresses, formatted for display.
    pub fn listeners(&self) -> String {
        let ends: Vec<String> = self.from.iter().map(|end| format!("{}={}", end.node, end.address)).collect();
        ends.join(", ")
    }

    /// The target node, with the target's address if that is known.
    pub fn target(&self) -> String {
        let node = self.rest.to.as_deref().unwrap_or_default();
        match &self.rest.address {
            Some(address) => format!("{node}={address}"),
            None => node.to_owned(),
        }
    }

    fn is_reserved(&self) -> bool {
        self.rest.reserved == Some(true)
    }
}

/// The node in `NODE=ADDRESS`. Splits at the first `=`, because a URL may contain more.
fn node_of(end: &str) -> &str {
    end.split_once('=').map_or(end, |(node, _)| node)
}

/// Parses the value of `--from`, whose address is either `ADDRESS:PORT` or one or more URLs.
fn parse_listener(text: &str) -> Result<End, String> {
    if let Some((node, address)) = text.split_once('=')
        && let Some(urls) = HttpAddresses::new(address)
    {
        check_name(node)?;
        urls.parse_each().map_err(|refusal| refusal.to_string())?;
        return Ok(End { node: node.to_owned(), address: urls.to_string() });
    }
    end(text)
}

/// Applies one `--from`. A node may be repeated only to add another URL.
fn add_listener(link: &mut LinkOptions, text: &str) -> Result<(), String> {
    let end = parse_listener(text)?;
    match link.from.iter_mut().find(|known| known.node == end.node) {
        None => link.from.push(end),
        Some(known) if Ingress::is_http(&known.address) && Ingress::is_http(&end.address) => {
            known.address.push(' ');
            known.address.push_str(&end.address);
        }
        Some(_) => {
            return Err(format!(
                "--from lists {} twice, but a node can have only one address per link, unless all of its addresses are \
                 URLs",
                end.node
            ));
        }
    }
    Ok(())
}

/// Applies `--to`, which is a node with an optional target address.
fn set_target(link: &mut LinkOptions, text: &str) -> Result<(), String> {
    if text.contains(['=', ':']) {
        let End { node, address } = end(text)?;
        link.rest.to = Some(node);
        link.rest.address = Some(address);
    } else {
        check_name(text)?;
        link.rest.to = Some(text.to_owned());
    }
    Ok(())
}

/// Accepts any number that fits in the request. The cluster checks the actual bounds and returns its own error code.
fn parse_spread(text: &str) -> Result<u8, String> {
    let number: i64 = text.parse().map_err(|error: ParseIntError| error.to_string())?;
    u8::try_from(number).map_err(|_| format!("{number} is not in 0..={}", u8::MAX))
}

/// A change to one value of a link.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Change {
    /// A sentence that describes the effect on the link's connections.
    pub effect: String,
    /// The `set` argument that undoes the change.
    pub undo: Argument,
}

/// The changes between two versions of a link. For each option, new values are listed before removed values.
pub fn changes(before: &Link, after: &Link) -> Vec<Change> {
    let name = &after.name;
    let before = options_sorted_by_node(before);
    let after = options_sorted_by_node(after);
    let mut changes = Vec::new();
    for field in FIELDS {
        let mut gone = field.only_in(&before, &after);
        for added in field.only_in(&after, &before) {
            let new = added.text();
            if let Some(index) = gone.iter().position(|old| is_replaced_by(field, old.text(), new)) {
                let old = gone.remove(index);
                let effect = describe_effect(field, name, old.text(), new);
                changes.push(Change { effect, undo: old });
            } else {
                let effect = describe_effect(field, name, field.default, new);
                changes.push(Change { effect, undo: argument_to_remove(field, new) });
            }
        }
        for old in gone {
            let effect = describe_effect(field, name, old.text(), field.default);
            changes.push(Change { effect, undo: old });
        }
    }
    changes
}

fn options_sorted_by_node(link: &Link) -> LinkOptions {
    let mut options = LinkOptions::from(link);
    options.from.stable_sort_by(|one, other| one.node.cmp(&other.node));
    options
}

/// Whether `new` replaces `old`. In a multi-valued option, it does if their keys match. A single value is always
/// replaced.
fn is_replaced_by(field: &Field<LinkOptions>, old: &str, new: &str) -> bool {
    match field.removal {
        Some(Removal { key, .. }) => key(old) == key(new),
        None => true,
    }
}

/// The `set` argument that removes a value or resets its option to the default.
fn argument_to_remove(field: &Field<LinkOptions>, value: &str) -> Argument {
    match field.removal {
        Some(Removal { flag, key, .. }) => Argument::new(flag, key(value)),
        None => Argument::new(field.flag, field.default),
    }
}

fn describe_effect(field: &Field<LinkOptions>, link_name: &str, old: &str, new: &str) -> String {
    match field.effect {
        Some(effect) => effect(link_name, old, new),
        None => format!("link {link_name} now has --{} {new}", field.flag),
    }
}

/// The commands that recreate this link: `link add`, followed by `link set` for options that `add` does not accept.
pub fn command_line(link: &Link) -> String {
    let options = LinkOptions::from(link);
    let mut add = format!("postroad link add {}", link.name);
    let mut set = String::new();
    for field in FIELDS {
        let line = if matches!(field.adding, Adding::Never) { &mut set } else { &mut add };
        for argument in field.export(&options) {
            line.push_str(&argument.written());
        }
    }
    if set.is_empty() { add } else { format!("{add}; postroad link set {}{set}", link.name) }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn link(from: &[(&str, &str)], to: &str, spread: u8, reserved: bool) -> Link {
        let from: Vec<_> = from.iter().map(|(node, listen)| json!({ "node": node, "listen": listen })).collect();
        let link = json!({
            "id": 1, "name": "db", "generation": 1, "from": from, "to": { "node": "db-1", "address": to },
            "spread": spread, "reserved": reserved,
        });
        serde_json::from_value(link).unwrap()
    }

    #[test]
    fn parses_link_end_as_node_and_address() {
        let expected_end = |node: &str, address: &str| End { node: node.into(), address: address.into() };
        assert_eq!(end("web-1=127.0.0.1:5432"), Ok(expected_end("web-1", "127.0.0.1:5432")));
        assert_eq!(end("db=[::1]:5432"), Ok(expected_end("db", "[::1]:5432")));
        for bad in ["web-1", "web-1=", "web-1=5432", "web-1=:5432", "web-1=a:0", "web-1=a:70000", "Web=a:1", "=a:1"] {
            assert!(end(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn each_change_reports_its_effect_and_undo_flag() {
        let before = link(&[("c", "c:1"), ("a", "a:1")], "db:1", 2, false);
        let after = link(&[("c", "c:2"), ("b", "b:1")], "db:2", 1, true);
        let expected = [
            ("b will listen on b:1 for link db;", " --no-from b"),
            ("c will listen on c:2 for link db;", " --from c=c:1"),
            ("a is no longer a consumer of link db,", " --from a=a:1"),
            ("link db now points to db-1=db:2; connections to db-1=db:1 are closed", " --to db-1=db:1"),
            ("new connections of link db are spread over 1 relay,", " --spread 2"),
            ("an overloaded relay rejects connections of link db last", " --reserved off"),
        ];
        let found = changes(&before, &after);
        assert_eq!(found.len(), expected.len(), "{found:?}");
        for (change, (effect, undo)) in found.iter().zip(expected) {
            assert!(change.effect.starts_with(effect), "{change:?}");
            assert_eq!(change.undo.written(), undo);
        }
        let back = changes(&after, &before);
        assert!(back[4].effect.contains("over 2 relays,") && back[4].undo.text() == "1", "{back:?}");
        assert!(back[5].effect.ends_with("without giving them priority") && back[5].undo.text() == "on", "{back:?}");
        assert_eq!(changes(&before, &before), []);
    }

    #[test]
    fn node_accepts_multiple_urls_or_a_single_port() {
        let mut options = LinkOptions::default();
        for (text, is_taken) in
            [("a=https://*#redirect=https://b", true), ("a=https://b", true), ("a=b:1", false), ("c=http://d:1", false)]
        {
            assert_eq!(add_listener(&mut options, text).is_ok(), is_taken, "{text}");
        }
        let [before, after] = ["https://b#hsts=5", "https://b"].map(|url| link(&[("a", url)], "db:1", 2, false));
        let undo: String = changes(&before, &after).iter().map(|change| change.undo.written()).collect();
        assert_eq!(undo, " --from 'a=https://b#hsts=5'");
        let line = command_line(&link(&[("a", &options.from[0].address)], "db:1", 2, false));
        assert_eq!(line, "postroad link add db --from 'a=https://*#redirect=https://b https://b' --to db-1=db:1");
    }

    #[test]
    fn printed_command_quotes_ipv6_addresses() {
        let line = command_line(&link(&[("a", "[::1]:5432")], "[::1]:1", 2, false));
        assert_eq!(line, "postroad link add db --from 'a=[::1]:5432' --to 'db-1=[::1]:1'");
    }

    #[test]
    fn export_uses_link_set_for_options_that_add_does_not_accept() {
        let from = [("c", "c:1"), ("a", "a:1")];
        let add = "postroad link add db --from c=c:1 --from a=a:1 --to db-1=db:1";
        assert_eq!(command_line(&link(&from, "db:1", 2, false)), add);
        let both = format!("{add} --spread 3; postroad link set db --reserved on");
        assert_eq!(command_line(&link(&from, "db:1", 3, true)), both);
    }
}

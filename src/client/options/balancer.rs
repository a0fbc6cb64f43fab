//! The option table for a cluster's database balancers.

use postroad_api::{
    Failure,
    types::{Balancer, BalancerSet},
};
use postroad_cluster::balancer::database::settings::check_node_id;

use super::{Adding, Argument, Field, Given, Kind, Line, Removal, Rule, Show, check_name, key_of_pair, set_given};

/// The options, in help order. A [`BalancerSet`] holds either a command's options or a balancer's current options.
pub const FIELDS: &[Field<BalancerSet>] = &[
    Field::<BalancerSet>::new(
        "to",
        "ID=HOST:PORT",
        Kind::List,
        "Add a database node or change its address; can be repeated",
        databases,
        add_database,
    )
    .rules(&[Rule::NamedAddress])
    .adding(Adding::Required {
        value_name: "ID=HOST:PORT",
        help: "A database node's id and address; repeat for each node of the database cluster",
        check: None,
    })
    .removal(Removal {
        flag: "without",
        value_name: "ID",
        help: "Remove a database node; can be repeated",
        check: |_| Ok(()),
        key: key_of_pair,
        remove: |balancer, id| {
            balancer.without.push(id.to_owned());
            Ok(())
        },
    })
    .show(Show::Lines(database_lines)),
    Field::<BalancerSet>::new(
        "on",
        "NODE",
        Kind::List,
        "Also run the balancer on this node; can be repeated",
        |balancer| balancer.on.clone(),
        |balancer, node| check_name(node).map(|()| balancer.on.push(node.to_owned())),
    )
    .adding(Adding::Required {
        value_name: "NODE",
        help: "A node to run the balancer on; can be repeated",
        check: None,
    })
    .removal(Removal {
        flag: "off",
        value_name: "NODE",
        help: "Stop the balancer on this node, closing its ports and connections; can be repeated",
        check: check_name,
        key: |node| node,
        remove: |balancer, node| {
            balancer.off.push(node.to_owned());
            Ok(())
        },
    }),
];

/// The database nodes, each as `db-1=10.0.0.1:5432`.
pub fn databases(balancer: &BalancerSet) -> Vec<String> {
    balancer.to.iter().map(|(id, address)| format!("{id}={address}")).collect()
}

fn add_database(balancer: &mut BalancerSet, text: &str) -> Result<(), String> {
    let (id, address) = text.split_once('=').ok_or("expected ID=HOST:PORT, such as db-1=10.0.0.1:5432")?;
    check_node_id(id).map_err(|wrong| format!("{id:?} {wrong}"))?;
    match balancer.to.insert(id.to_owned(), address.to_owned()) {
        Some(_) => Err(format!("--to lists {id} twice")),
        None => Ok(()),
    }
}

/// Only the first line has the label.
fn database_lines(balancer: &BalancerSet) -> Vec<Line> {
    let mut label = "nodes";
    databases(balancer).into_iter().map(|database| (std::mem::take(&mut label), database)).collect()
}

/// Parses the flags of `add` or `set`.
pub fn read(given: &Given) -> Result<BalancerSet, Failure> {
    let mut options = BalancerSet::default();
    set_given(FIELDS, given, &mut options).map_err(|invalid| Failure::usage(invalid.reason))?;
    super::remove(FIELDS, given, &mut options).map_err(Failure::usage)?;
    Ok(options)
}

/// The balancer's current options.
pub fn present(balancer: &Balancer) -> BalancerSet {
    let on = balancer.on.iter().map(|runner| runner.node.clone()).collect();
    BalancerSet { to: balancer.databases.clone(), on, ..BalancerSet::default() }
}

/// The `set` arguments that turn `after` back into `before`.
pub fn undo(before: &Balancer, after: &Balancer) -> Vec<Argument> {
    super::undo(FIELDS, &present(before), &present(after))
}

/// Lists the flags of `set` with their value names, as alternatives for use in a message.
pub fn all_flags() -> String {
    let mut flags = Vec::new();
    for field in FIELDS {
        flags.push(format!("--{} {}", field.flag, field.value_name));
        flags.extend(field.removal.map(|removal| format!("--{} {}", removal.flag, removal.value_name)));
    }
    let last = flags.pop().unwrap_or_default();
    format!("{} or {last}", flags.join(", "))
}

//! Helpers for subcommands that change a resource: building their arguments, running the change, and printing the undo
//! command.

use std::sync::Arc;

use clap::{Arg, builder::ValueParser};
use postroad_api::{Failure, Output};
use postroad_client::{
    options::{Adding, Argument, Field, Rule, server::trim_pasted},
    plan::{Present, Wanted, carry_out, plan},
};

use super::{Check, argument, removal};
use crate::cli::{BadValue, Context, host_port};

impl Context {
    /// Plans and applies a change that does not depend on the current state.
    pub(in crate::cli) fn change(&self, desired: Wanted<'_>) -> Result<Output, Failure> {
        let steps = plan(desired, &Present::default())?;
        carry_out(&self.client()?, &steps)
    }
}

/// Builds the arguments of `add`.
pub(in crate::cli) fn for_add<R: Default + 'static>(fields: &[Field<R>]) -> Vec<Arg> {
    let mut arguments = Vec::new();
    for field in fields {
        arguments.push(match field.adding {
            Adding::Never => continue,
            Adding::AsInSet => with_address_rules(field),
            Adding::Defaulted { help } => with_address_rules(field).help(help).default_value(field.default),
            Adding::Required { value_name, help, check } => {
                with_address_rules(&Field { value_name, help, check: check.or(field.check), ..*field }).required(true)
            }
        });
    }
    arguments
}

/// Builds the arguments of `set`. Each option is followed by its removal flag.
pub(in crate::cli) fn for_set<R: Default + 'static>(fields: &[Field<R>]) -> Vec<Arg> {
    let mut arguments = Vec::new();
    for field in fields {
        arguments.push(with_address_rules(field));
        arguments.extend(removal(field));
    }
    arguments
}

/// Builds an argument whose addresses are validated and normalized as in the node's configuration. The option tables
/// have no access to those rules.
fn with_address_rules<R: Default + 'static>(field: &Field<R>) -> Arg {
    let field = *field;
    if field.rules.contains(&Rule::Address) {
        argument(&field).value_parser(address)
    } else if field.rules.contains(&Rule::NamedAddress) {
        argument(&field).value_parser(named_address(Arc::new(move |text| field.validate(text))))
    } else {
        argument(&field)
    }
}

/// Parses `HOST:PORT`, tolerating copy-and-paste artifacts. An empty value is allowed.
pub(super) fn address(text: &str) -> Result<String, BadValue> {
    match text.trim().rsplit_once(':') {
        _ if text.is_empty() => Ok(String::new()),
        Some((host, port)) => host_port(&format!("{}:{port}", trim_pasted(host))),
        None => host_port(text),
    }
}

/// Builds a parser for `NAME=HOST:PORT`. `check` validates the overall form.
fn named_address(check: Check) -> ValueParser {
    ValueParser::new(move |text: &str| -> Result<String, BadValue> {
        check(text)?;
        let (name, address) = text.split_once('=').unwrap_or_default();
        Ok(format!("{name}={}", host_port(address)?))
    })
}

/// Formats arguments for a shell, each preceded by a space. Values may contain spaces, `$` or IPv6 brackets.
pub(in crate::cli) fn shell_arguments(arguments: &[Argument]) -> String {
    arguments.iter().map(Argument::written).collect()
}

//! `postroad join`: adds this host to a cluster with a one-time token.

use std::{ffi::OsString, path::PathBuf};

use clap::Args;
use postroad_actors::{identity::NodeIdentity, setup};
use postroad_cluster::{
    id::{Name, Role},
    refusal::Kind,
};
use postroad_host::{
    config::Config,
    input,
    output::{errors::Failure, result::Output},
    system::{logging, owner},
};
use postroad_trust::{Fingerprint, JoinSecret};
use serde_json::json;
use tokio::runtime::Handle;

use super::{Context, Global, host_port, lost_host, name_or_host, service::advice::Advice};
use crate::{boot, supervisor::Plan};

/// Passes `--advertise` to the worker processes of `--run`.
const ADVERTISED_VARIABLE: &str = "POSTROAD_RELAY_ADVERTISED";

/// Join this host to a cluster as a node
#[derive(Debug, Args)]
#[command(after_help = "Example: postroad join --seed ams-1.example.com:9443 --fingerprint 5f0c2a --token prt1-abc \
                        --name web-1\n\n\
                        Both postroad token create and postroad relay add print a complete join command. To keep \
                        the token out of the process list, pass it in POSTROAD_JOIN_TOKEN.")]
pub struct Command {
    /// The address of a control node. Repeat the flag in case one of them is down
    #[arg(long = "seed", value_name = "HOST:PORT", required = true, value_parser = super::own_peer)]
    seeds: Vec<String>,
    /// The fingerprint of the authority (the cluster's root CA)
    #[arg(long, value_name = "HEX")]
    fingerprint: String,
    /// The one-time token
    #[arg(
        long,
        value_name = "TOKEN",
        env = "POSTROAD_JOIN_TOKEN",
        hide_env_values = true,
        conflicts_with = "token_file",
        required_unless_present = "token_file"
    )]
    token: Option<String>,
    /// Read the token from this file
    #[arg(long, value_name = "FILE")]
    token_file: Option<PathBuf>,
    /// This node's name [default: node.name in the configuration, otherwise the host name]
    #[arg(long, value_name = "NAME")]
    name: Option<Name>,
    /// The address at which other nodes reach this node, required for control nodes and relays
    /// [default: relay.advertised]
    #[arg(long, value_name = "HOST:PORT", value_parser = host_port)]
    advertise: Option<String>,
    /// Re-enroll as an existing node. RELEASE is the Postroad release that this host must run. Get the full command
    /// from postroad node re-enroll
    #[arg(long, value_name = "RELEASE", conflicts_with_all = ["run", "advertise"])]
    re_enroll: Option<String>,
    /// After joining, run the node in the foreground
    #[arg(long)]
    run: bool,
}

impl Command {
    /// Joins the cluster, and runs the node if requested.
    ///
    /// # Errors
    /// Fails if the data directory already belongs to a node, no seed is reachable, or the cluster rejects the request.
    pub fn run(&self, context: &Context) -> Result<Output, Failure> {
        let plan = self.run.then(Plan::new).transpose()?;
        let config = context.load_config()?.config;
        let name = name_or_host(self.name.as_ref(), &config)?;
        let invitation = setup::Invitation {
            seeds: self.seeds.clone(),
            fingerprint: input::fingerprint_digits(&self.fingerprint).parse::<Fingerprint>().map_err(|error| {
                Failure::usage(format!("--fingerprint is invalid: {error}"))
                    .hint("The fingerprint is printed together with the token: postroad token create")
            })?,
            secret: self.secret()?,
            name,
        };
        if let Some(release) = &self.re_enroll {
            return lost_host::join(context, &config, invitation, release);
        }
        let advice = Advice::new(context.global.config.as_ref(), context.global.data.as_ref(), &config);
        if let Some(plan) = plan {
            logging::start_in(&config.log, None)?;
            owner::run_as(&config.node.data)?;
            let (identity, _) =
                context.block_on(async { self.enrol(&config, invitation, &Handle::current()).await })?;
            tracing::info!(cluster = %identity.cluster, node = %identity.name, id = %identity.node, "joined");
            if let Some(start) = advice.start_service() {
                tracing::info!(
                    "the node is running in the foreground. To run it as a service, press Ctrl-C and run: {start}"
                );
            }
            let advertised = self.advertise.iter().map(|address| (ADVERTISED_VARIABLE.to_owned(), address.clone()));
            let awaited = identity
                .roles
                .contains(&Role::Relay)
                .then(|| (boot::first_connection::VARIABLE.to_owned(), "1".to_owned()));
            let plan = plan.running(node_arguments(&context.global), advertised.chain(awaited).collect());
            return plan.supervise(Some(config.node.data)).map(|never| match never {});
        }
        let _owner = owner::act_as(&config.node.data)?;
        let (identity, _) = context.block_on(async { self.enrol(&config, invitation, &Handle::current()).await })?;
        Ok(output(&advice, &identity))
    }

    fn secret(&self) -> Result<JoinSecret, Failure> {
        let text = match (&self.token, &self.token_file) {
            (_, Some(file)) => input::read_secret(file).map_err(|error| {
                Failure::failed("TOKEN_UNREADABLE", format!("could not read token file {}: {error}", file.display()))
            })?,
            (token, None) => token.clone().unwrap_or_default(),
        };
        JoinSecret::parse(input::trim_pasted(&text)).map_err(|error| {
            Failure::new(Kind::Usage, error.code(), error.to_string())
                .hint("Copy the complete token, or create a new one: postroad token create --role node")
        })
    }

    async fn enrol(
        &self,
        config: &Config,
        invitation: setup::Invitation,
        io_runtime: &Handle,
    ) -> Result<(NodeIdentity, boot::OpenedNode), Failure> {
        if let Some(advertised) = self.advertise.as_ref().or(config.relay.advertised.as_ref()) {
            boot::check_advertised(config, advertised)?;
        }
        let mut opened = boot::open(config, io_runtime)?;
        if self.advertise.is_some() {
            opened.settings.advertised.clone_from(&self.advertise);
        }
        let enrolled = setup::join_cluster(&opened.ports, &opened.settings, &opened.databases, invitation).await;
        Ok((enrolled.map_err(|error| boot::setup_failure(&error))?, opened))
    }
}

/// Returns the arguments for `postroad node` with the same configuration file and data directory.
fn node_arguments(global: &Global) -> Vec<OsString> {
    let mut arguments = vec![OsString::from("node")];
    arguments.extend(global.json.then(|| "--json".into()));
    for (flag, path) in [("--config=", &global.config), ("--data=", &global.data)] {
        arguments.extend(path.iter().map(|path| OsString::from_iter([flag.as_ref(), path.as_os_str()])));
    }
    arguments
}

fn output(advice: &Advice, identity: &NodeIdentity) -> Output {
    let roles = identity.roles.iter().map(|role| role.as_str()).collect::<Vec<_>>().join(", ");
    let cluster = &identity.cluster;
    let name = &identity.name;
    let node = identity.node;
    let human =
        format!("joined {cluster} as {name} ({node}: {roles})\n\nNext:\n{}", lost_host::next_steps(advice, identity));
    let data = json!({ "cluster": cluster, "node": name, "id": node, "roles": identity.roles });
    Output::new(data, human)
}

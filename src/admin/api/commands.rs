//! Handlers that upgrade their connection to a stream: running a command in or alongside a replica, and pushing an
//! image. The control node records a command in the audit log, and then only proxies bytes between the client and the
//! host.

mod session;

use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use postroad_actors::control::tunnel::OpenTunnel;
use postroad_api::{
    endpoint,
    types::{CommandStart, hosts::ImagePush},
};
use postroad_cluster::{
    id::{Name, NodeId},
    refusal::code,
};
use postroad_host::{
    api::frames::Frame,
    output::{errors::Failure, result::Output},
};

use super::{
    ApiResult, ApiState, node_of,
    request::{ApiRequest, OpenTo, Route, serve},
};

pub(super) const ROUTES: &[Route] = &[
    serve(endpoint::COMMAND_START.pattern, &ApiState::command_start).open_to(OpenTo::ThisHost),
    serve(endpoint::WORKLOAD_PUSH.pattern, &ApiState::workload_push).open_to(OpenTo::ThisHost),
];

/// Whether a request is for one of these routes.
pub(super) fn has_streams(call: &ApiRequest) -> bool {
    call.route_path().is_some_and(|path| ROUTES.iter().any(|route| route.parameter(path).is_some()))
}

impl ApiState {
    async fn command_start(&self, call: &ApiRequest) -> ApiResult {
        let start = call.read(endpoint::COMMAND_START)?;
        let Some(upgrade) = call.upgrade.clone().filter(|_| !start.command.is_empty()) else {
            let protocol = CommandStart::PROTOCOL;
            return Err(Failure::usage(format!("the request requires a command and the header Upgrade: {protocol}")));
        };
        // Open the tunnel first, so that the audit log never lists a command that could not have run.
        let (node, tunnel) = self.tunnel_to(&start.node).await?;
        self.audit_command(&start.workload, node, &start.command).await?;
        self.join(upgrade, Frame::Start(start), tunnel);
        Ok(Output::default())
    }

    /// Pushes an image. The workload does not have to exist yet. The image has no effect until a revision uses its
    /// digest.
    async fn workload_push(&self, call: &ApiRequest) -> ApiResult {
        let ImagePush { node, image } = call.read(endpoint::WORKLOAD_PUSH)?;
        let workload: Name = call.parameter.parse().map_err(|error| Failure::usage(format!("{error}")))?;
        let Some(upgrade) = call.upgrade.clone().filter(|_| image.is_valid() && image.upstream.is_none()) else {
            let protocol = CommandStart::PROTOCOL;
            return Err(Failure::usage(format!(
                "the request requires a valid image without an upstream, and the header Upgrade: {protocol}"
            )));
        };
        let (node, tunnel) = self.tunnel_to(&node).await?;
        tracing::info!(%workload, %node, image = image.reference, digest = image.digest, "receiving an image push");
        self.join(upgrade, Frame::Push(image), tunnel);
        Ok(Output::default())
    }

    async fn tunnel_to(&self, node: &str) -> Result<(NodeId, OpenTunnel), Failure> {
        let (state, _) = self.state().await?;
        let (node, _) = node_of(&state, node)?;
        let tunnel = self.service()?.open_tunnel(node).await.map_err(|refusal| {
            if refusal.code == code::LEVEL_UNSUPPORTED {
                Failure::refused("NODE_TOO_OLD", refusal.message).hint(refusal.hint)
            } else {
                refusal.into()
            }
        })?;
        Ok((node, tunnel))
    }

    /// Sends `first` through the tunnel, and then connects the client to it. The control node writes that frame itself,
    /// so a client cannot turn a push into a command.
    fn join(&self, upgrade: OnUpgrade, first: Frame, mut tunnel: OpenTunnel) {
        let counted = self.node.components().workload.count_job();
        tokio::spawn(async move {
            let _counted = counted;
            if let Ok(client) = upgrade.await
                && first.write(&mut tunnel.stream).await.is_ok()
            {
                tunnel.join(TokioIo::new(client)).await;
            }
        });
    }
}

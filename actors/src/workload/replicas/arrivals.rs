//! Accepts the streams on which the owner of a workload's data offers this host a copy.

use std::time::Duration;

use postroad_cluster::{
    id::{LinkId, Name, NodeId},
    workload::{archivist::view::ErrandState, data::custodian::Event},
};
use postroad_copier::Error;
use tokio::{io::AsyncWriteExt as _, sync::oneshot};

use super::{
    Replicas,
    custody::{Arrival, Custody},
};
use crate::{
    addresses,
    ports::{links::PeerStream, sleep},
};

/// How long a stream waits for the custodian, which may first have to persist the latest snapshot, apply a journal and
/// verify its copy.
const ACCEPT_TIMEOUT: Duration = Duration::from_secs(30);

/// How long the owner has to read the last response. Dropping the stream earlier could lose that response.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);

impl Replicas {
    /// Hands a stream to the custodian, and closes it afterward. At most one stream waits, and a newer stream replaces
    /// it.
    pub(in crate::workload) async fn take_copy(
        &self,
        link: LinkId,
        workload: &Name,
        from: NodeId,
        stream: Box<dyn PeerStream>,
    ) {
        let is_owner = self.node.snapshot().is_some_and(|accepted| {
            let view = accepted.content.workloads.data.get(workload);
            view.is_some_and(|view| view.ownership.owner == from && link == LinkId::to_data(view.added, self.node.me))
        });
        let custodian = addresses::custodian(&self.node.registry, workload).filter(|_| is_owner);
        let (Some(custodian), Some(custody)) = (custodian, self.custody(workload)) else {
            return self
                .close(stream, Some(Error::Failed("the other host is not expecting a copy yet".to_owned())))
                .await;
        };
        let (back, mut returned) = oneshot::channel();
        custody.state().arrival = Some(Arrival { stream, back });
        let _ = custodian.send(Event::Offered { from });
        let returned = tokio::select! {
            biased;
            returned = &mut returned => returned,
            () = sleep(&*self.node.clock, ACCEPT_TIMEOUT) => {
                // The waiting stream must be ours. A newer stream would have dropped our sender and ended the wait.
                let waiting = custody.state().arrival.take();
                if let Some(Arrival { stream, back }) = waiting {
                    let _ = back.send((stream, Some(not_ready(&custody))));
                }
                returned.await
            }
        };
        if let Ok((stream, refusal)) = returned {
            self.close(stream, refusal).await;
        }
    }

    async fn close(&self, mut stream: Box<dyn PeerStream>, refusal: Option<Error>) {
        let closing = async {
            if let Some(reason) = &refusal {
                postroad_copier::refuse(&mut stream, reason).await;
            }
            // The copier may have shut it down already.
            let _ = stream.shutdown().await;
            tokio::io::copy(&mut stream, &mut tokio::io::sink()).await
        };
        tokio::select! {
            biased;
            () = sleep(&*self.node.clock, CLOSE_TIMEOUT) => {}
            _ = closing => {}
        }
    }
}

fn not_ready(custody: &Custody) -> Error {
    let is_backing_up = custody.state().errand.as_ref().is_some_and(|errand| errand.state == ErrandState::Uploading);
    let reason = if is_backing_up {
        "the standby is backing up its copy and will accept the next copy afterward"
    } else {
        "the other host is not ready to receive a copy"
    };
    Error::Failed(reason.to_owned())
}

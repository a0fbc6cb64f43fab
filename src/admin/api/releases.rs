//! Handlers for `/api/releases`, which upload a release archive to a control node and distribute it to the other
//! control nodes. None of them changes what a node runs.

use std::sync::Arc;

use data_encoding::BASE64;
use postroad_actors::{
    control::archives,
    ports::release::{Held, ReleaseStore},
};
use postroad_api::{
    endpoint,
    types::{ArchiveHolder, ArchiveHolders},
};
use postroad_cluster::archive::{Archive, Digest, unknown_key};
use postroad_host::output::errors::Failure;

use super::{
    ApiResult, ApiState,
    request::{ApiRequest, OpenTo, Route, serve},
};

pub(super) const ROUTES: &[Route] = &[
    serve(endpoint::RELEASE_BEGIN.pattern, &ApiState::release_begin).open_to(OpenTo::ThisHost),
    serve(endpoint::RELEASE_PART.pattern, &ApiState::release_part).open_to(OpenTo::ThisHost),
    serve(endpoint::RELEASE_VERIFY.pattern, &ApiState::release_verify).open_to(OpenTo::ThisHost),
    serve(endpoint::RELEASE_SPREAD.pattern, &ApiState::release_spread).open_to(OpenTo::ThisHost),
];

fn id_of(call: &ApiRequest) -> Result<Digest, Failure> {
    call.parameter.parse().map_err(|why| Failure::usage(format!("the archive ID is invalid: {why}")))
}

impl ApiState {
    fn release_store(&self) -> Result<&Arc<dyn ReleaseStore>, Failure> {
        self.consensus()?;
        Ok(archives::store(self.control())?)
    }

    /// Returns the offset at which to resume the upload. An archive signed by an unknown key is rejected before it uses
    /// any disk space.
    async fn release_begin(&self, call: &ApiRequest) -> ApiResult {
        let store = self.release_store()?;
        let archive = call.read(endpoint::RELEASE_BEGIN)?;
        archive.check()?;
        let keys = store.keys();
        if !keys.contains(&archive.key) {
            return Err(unknown_key(&archive.key, keys).into());
        }
        Ok(endpoint::RELEASE_BEGIN.answer(&store.held(archive.id).await?))
    }

    async fn release_part(&self, call: &ApiRequest) -> ApiResult {
        let store = self.release_store()?;
        let part = call.read(endpoint::RELEASE_PART)?;
        let bytes = BASE64.decode(part.bytes_base64.as_bytes());
        let bytes = bytes.map_err(|_| Failure::usage("bytes_base64 is not valid Base64"))?;
        Ok(endpoint::RELEASE_PART.answer(&store.append(id_of(call)?, part.total, part.offset, bytes).await?))
    }

    async fn release_verify(&self, call: &ApiRequest) -> ApiResult {
        let archive = Archive { id: id_of(call)?, ..call.read(endpoint::RELEASE_VERIFY)? };
        archive.check()?;
        self.release_store()?.verify(archive.clone()).await?;
        Ok(endpoint::RELEASE_VERIFY.answer(&archive))
    }

    /// Tells the other control nodes to fetch the archive, and returns how much of it each has. Does not wait for the
    /// transfers.
    async fn release_spread(&self, call: &ApiRequest) -> ApiResult {
        let id = id_of(call)?;
        let own = self.release_store()?.held(id).await?;
        let mut all = archives::spread(self.control(), id).await;
        all.insert(self.context().me, Ok(own));
        let state = self.consensus()?.state();
        let holder = |(node, held): (_, Result<Held, String>)| {
            let Held { bytes, is_whole } = held.clone().unwrap_or(Held { bytes: 0, is_whole: false });
            Some(ArchiveHolder { node: state.nodes.get(&node)?.name.clone(), bytes, is_whole, error: held.err() })
        };
        Ok(endpoint::RELEASE_SPREAD.answer(&ArchiveHolders { controls: all.into_iter().filter_map(holder).collect() }))
    }
}

//! Builds and signs the snapshots of a control node. It remembers enough of each to leave out the work, and the bytes,
//! that an entry has not changed.

use std::{collections::BTreeMap, sync::Mutex};

use postroad_cluster::{
    control::wire::update::{ContentDigest, SnapshotPoll, SnapshotUpdate},
    delta::DeltaEncoder,
    id::{LinkId, NodeId, Version},
    relays::{
        grant::{Grant, Right, SignedGrant},
        revocation::{RevocationList, SignedRevocations},
        view::RelayPolicy,
    },
    snapshot::NodeSnapshot,
    state::{ClusterState, THE_CLUSTER, snapshot::LinkIndex},
};
use postroad_core::codec;
use postroad_raft::Consensus;
use postroad_runtime::locks::lock;
use postroad_trust::{PublicKey, content_hash};

use super::signer::Signer;

type Hash = [u8; 32];

/// The work that a control node has done for snapshots since its start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SnapshotCounts {
    /// Contents that were drafted without signatures, to see whether they have changed.
    pub drafted: u64,
    /// Contents that were built with their signatures.
    pub built: u64,
    /// Signatures of headers, grants and revocations.
    pub signatures: u64,
}

/// The snapshots of one control node.
#[derive(Default)]
pub(super) struct Publisher(Mutex<Memory>);

#[derive(Default)]
struct Memory {
    common: Common,
    nodes: BTreeMap<NodeId, Recipient>,
    /// The key of all signatures that are kept.
    key: Option<PublicKey>,
    counts: SnapshotCounts,
}

/// What the snapshots of one version have in common.
#[derive(Default)]
struct Common {
    version: Version,
    links: LinkIndex,
    /// Without a drain. It is made for the first relay that asks.
    policy: Option<(RelayPolicy, Hash)>,
    revocations: Option<(RevocationList, Hash)>,
    signed_revocations: Option<SignedRevocations>,
}

/// What is remembered of a node.
#[derive(Default)]
struct Recipient {
    draft: Option<Draft>,
    built: Option<Built>,
    grants: BTreeMap<(LinkId, Right), (Grant, SignedGrant)>,
}

/// The content of a node's snapshot at a version.
#[derive(Clone, Copy)]
struct Draft {
    version: Version,
    digest: ContentDigest,
    workloads: Hash,
}

/// The content that was last built for a node.
struct Built {
    digest: ContentDigest,
    hash: Hash,
    encoder: DeltaEncoder,
}

impl Publisher {
    pub(super) fn counts(&self) -> SnapshotCounts {
        lock(&self.0).counts
    }

    /// The newest version, if the node that sent this poll lacks nothing of it.
    pub(super) fn confirm(&self, consensus: &Consensus, node: NodeId, poll: &SnapshotPoll) -> Option<Version> {
        // The state is read with the lock held, so that the memory never sees an older state after a newer one.
        let mut memory = lock(&self.0);
        let (state, last) = consensus.state_for(node);
        let is_current = poll.have >= state.version
            || poll.have >= last.lease && memory.digest(&state, node, last.content) == Some(poll.digest?);
        is_current.then_some(state.version)
    }

    /// The node's newest snapshot and its version, for a node that has the content `known`. There is none for a node that
    /// was removed.
    pub(super) fn update(
        &self,
        consensus: &Consensus,
        signer: &Signer,
        node: NodeId,
        known: Option<Hash>,
        takes_deltas: bool,
    ) -> Option<(Version, SnapshotUpdate)> {
        let memory = &mut *lock(&self.0);
        let (state, last) = consensus.state_for(node);
        if memory.key.replace(signer.key.public()).is_some_and(|key| key != signer.key.public()) {
            memory.nodes.clear();
            memory.common.signed_revocations = None;
        }
        let digest = memory.digest(&state, node, last.content)?;
        let held = memory.nodes.get(&node)?.built.as_ref().filter(|built| Some(built.hash) == known);
        let has_previous = held.is_some();
        let (hash, content, delta) = if let Some(built) = held.filter(|built| built.digest == digest) {
            (built.hash, None, None)
        } else {
            let content = memory.build(&state, node, signer)?;
            let (hash, built) = (content_hash(&content), &mut memory.nodes.get_mut(&node)?.built);
            let mut encoder = built.take().map_or_else(DeltaEncoder::coarse, |built| built.encoder);
            let delta = encoder.encode(&content);
            *built = Some(Built { digest, hash, encoder });
            if known == Some(hash) {
                (hash, None, None)
            } else if has_previous && takes_deltas {
                (hash, None, Some(delta))
            } else {
                (hash, Some(content), None)
            }
        };
        memory.counts.signatures += 1;
        let signed = signer.snapshot(&state.header_for(node, hash)?, content);
        Some((state.version, SnapshotUpdate { signed, delta, digest, trace: None }))
    }
}

impl Memory {
    /// The digest of a node's content, which no entry after `changed` has changed, unless by its view of workloads.
    fn digest(&mut self, state: &ClusterState, node: NodeId, changed: Version) -> Option<ContentDigest> {
        let known = self.nodes.get(&node).and_then(|recipient| recipient.draft);
        if let Some(known) = known.filter(|known| known.version == state.version) {
            return Some(known.digest);
        }
        let workloads = content_hash(&state.workload_view(node));
        let digest = match known.filter(|known| known.version >= changed && known.workloads == workloads) {
            Some(known) => known.digest,
            None => self.draft(state, node)?,
        };
        self.nodes.entry(node).or_default().draft = Some(Draft { version: state.version, digest, workloads });
        Some(digest)
    }

    fn draft(&mut self, state: &ClusterState, node: NodeId) -> Option<ContentDigest> {
        self.follow(state);
        self.counts.drafted += 1;
        let mut unsigned = |grant: &Grant| SignedGrant {
            grant: codec::encode(grant),
            signer: THE_CLUSTER,
            key: [0; 32],
            signature: Vec::new(),
            key_signature: Vec::new(),
        };
        let own = state.own_part(&self.common.links, node, &mut unsigned)?;
        let mut bytes = codec::encode(&own);
        if own.policy.is_some() {
            bytes.extend_from_slice(&self.common.policy(state).1);
        }
        if let Some((_, hash)) = &self.common.revocations {
            bytes.extend_from_slice(hash);
        }
        Some(ContentDigest(content_hash(&bytes)))
    }

    /// The encoded content of [`ClusterState::snapshot_for`].
    fn build(&mut self, state: &ClusterState, node: NodeId, signer: &Signer) -> Option<Vec<u8>> {
        self.follow(state);
        let Self { common, nodes, counts, .. } = self;
        counts.built += 1;
        let grants = &mut nodes.get_mut(&node)?.grants;
        let mut before = std::mem::take(grants);
        let mut sign = |grant: &Grant| {
            let key = (grant.link, grant.right);
            let (grant, signed) = before.remove(&key).filter(|(known, _)| known == grant).unwrap_or_else(|| {
                counts.signatures += 1;
                (grant.clone(), signer.grant(grant))
            });
            grants.insert(key, (grant, signed.clone()));
            signed
        };
        let own = state.own_part(&common.links, node, &mut sign)?;
        if let (Some((list, _)), None) = (&common.revocations, &common.signed_revocations) {
            counts.signatures += 1;
            common.signed_revocations = Some(signer.revocations(list));
        }
        let mut content = NodeSnapshot { revocations: common.signed_revocations.clone(), ..own };
        // The nodes and routes of the policy are lent to each relay's content in turn.
        let mut exchange = |content: &mut NodeSnapshot| {
            if let Some(own) = &mut content.policy {
                let (policy, _) = common.policy(state);
                std::mem::swap(&mut own.nodes, &mut policy.nodes);
                std::mem::swap(&mut own.routes, &mut policy.routes);
            }
        };
        exchange(&mut content);
        let bytes = codec::encode(&content);
        exchange(&mut content);
        Some(bytes)
    }

    /// Brings what snapshots have in common up to this state.
    fn follow(&mut self, state: &ClusterState) {
        if self.common.version == state.version {
            return;
        }
        let revocations = state.revocations_to_sign().map(|list| {
            let hash = content_hash(&codec::encode(&list));
            (list, hash)
        });
        let signed_revocations =
            self.common.signed_revocations.take().filter(|_| revocations == self.common.revocations);
        let links = state.link_index();
        self.common = Common { version: state.version, links, policy: None, revocations, signed_revocations };
        self.nodes.retain(|node, _| state.nodes.contains_key(node));
    }
}

impl Common {
    fn policy(&mut self, state: &ClusterState) -> &mut (RelayPolicy, Hash) {
        self.policy.get_or_insert_with(|| {
            let policy = state.policy(THE_CLUSTER);
            let hash = content_hash(&codec::encode_at(state.level, &policy));
            (policy, hash)
        })
    }
}

//! Builds and signs the snapshots that a control node sends.
//!
//! Most log entries change only a few snapshots, so the publisher caches enough to skip the others. A node's content is
//! first *drafted* without signatures to compute its digest. It is *built* with signatures only if the node does not
//! have that content yet, and is then sent as a delta where possible.

use std::{collections::BTreeMap, sync::Mutex};

use postroad_cluster::{
    control::wire::update::{ContentDigest, SnapshotPoll, SnapshotUpdate},
    delta::{Delta, DeltaEncoder},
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

/// Counts the snapshot work that a control node has done since it started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SnapshotCounts {
    /// Contents drafted without signatures, to check whether they changed.
    pub drafted: u64,
    /// Contents that were built with their signatures.
    pub built: u64,
    /// Signatures of headers, grants and revocations.
    pub signatures: u64,
}

/// Builds and caches the snapshots of one control node.
#[derive(Default)]
pub(super) struct Publisher(Mutex<Memory>);

#[derive(Default)]
struct Memory {
    common: Common,
    nodes: BTreeMap<NodeId, Recipient>,
    /// The key that made all cached signatures.
    key: Option<PublicKey>,
    counts: SnapshotCounts,
}

/// The parts shared by all snapshots of one version.
#[derive(Default)]
struct Common {
    version: Version,
    links: LinkIndex,
    /// The relay policy, without any relay's own drain. It is computed when the first relay polls.
    policy: Option<(RelayPolicy, Hash)>,
    revocations: Option<(RevocationList, Hash)>,
    signed_revocations: Option<SignedRevocations>,
}

/// The cached state for one node.
#[derive(Default)]
struct Recipient {
    draft: Option<Draft>,
    built: Option<Built>,
    grants: BTreeMap<(LinkId, Right), (Grant, SignedGrant)>,
}

/// A summary of a node's content at one version, with just enough detail to detect changes.
#[derive(Clone, Copy)]
struct Draft {
    version: Version,
    digest: ContentDigest,
    /// The hash of the node's view of the workloads.
    workloads: Hash,
}

/// The content that was last built for a node.
struct Built {
    digest: ContentDigest,
    hash: Hash,
    encoder: DeltaEncoder,
}

/// What a node is sent in addition to the header. If it already has the content, it gets neither `content` nor `delta`.
struct Payload {
    hash: Hash,
    content: Option<Vec<u8>>,
    delta: Option<Delta>,
}

impl Publisher {
    pub(super) fn counts(&self) -> SnapshotCounts {
        lock(&self.0).counts
    }

    /// Returns the newest version if the polling node already has that version's content and lease.
    pub(super) fn confirm(&self, consensus: &Consensus, node: NodeId, poll: &SnapshotPoll) -> Option<Version> {
        // Read the state while holding the lock, so that the cache never sees an older state after a newer one.
        let mut memory = lock(&self.0);
        let (state, last) = consensus.state_for(node);
        if poll.have >= state.version {
            return Some(state.version);
        }
        // A renewed lease needs a new header, even if the content is unchanged.
        if poll.have < last.lease {
            return None;
        }
        let digest = memory.digest(&state, node, last.content)?;
        if poll.digest == Some(digest) { Some(state.version) } else { None }
    }

    /// A node's newest snapshot and its version, or `None` if the node was removed. `known` is the hash of the content
    /// that the node has.
    pub(super) fn update(
        &self,
        consensus: &Consensus,
        signer: &Signer,
        node: NodeId,
        known: Option<Hash>,
        takes_deltas: bool,
    ) -> Option<(Version, SnapshotUpdate)> {
        let mut memory = lock(&self.0);
        let (state, last) = consensus.state_for(node);
        memory.use_key(signer.key.public());
        let digest = memory.digest(&state, node, last.content)?;
        let Payload { hash, content, delta } = memory.payload(&state, node, signer, digest, known, takes_deltas)?;
        memory.counts.signatures += 1;
        let header = state.header_for(node, hash)?;
        let signed = signer.snapshot(&header, content);
        Some((state.version, SnapshotUpdate { signed, delta, digest, trace: None }))
    }
}

impl Memory {
    /// Discards all cached signatures if they were made with another key.
    fn use_key(&mut self, key: PublicKey) {
        if self.key.is_some_and(|previous| previous != key) {
            self.nodes.clear();
            self.common.signed_revocations = None;
        }
        self.key = Some(key);
    }

    /// The digest of a node's content. The content is drafted again only if it may have changed.
    ///
    /// `changed` is the last entry that may have changed it. That does not cover the view of workloads, which is
    /// compared by its hash.
    fn digest(&mut self, state: &ClusterState, node: NodeId, changed: Version) -> Option<ContentDigest> {
        let last_draft = self.nodes.get(&node).and_then(|recipient| recipient.draft);
        if let Some(draft) = last_draft
            && draft.version == state.version
        {
            return Some(draft.digest);
        }
        let workloads = content_hash(&state.workload_view(node));
        let digest = match last_draft {
            Some(draft) if draft.version >= changed && draft.workloads == workloads => draft.digest,
            _ => self.draft(state, node)?,
        };
        let recipient = self.nodes.entry(node).or_default();
        recipient.draft = Some(Draft { version: state.version, digest, workloads });
        Some(digest)
    }

    /// Returns the smallest payload that updates a node from the content with hash `known` to the content with this
    /// `digest`.
    fn payload(
        &mut self,
        state: &ClusterState,
        node: NodeId,
        signer: &Signer,
        digest: ContentDigest,
        known: Option<Hash>,
        takes_deltas: bool,
    ) -> Option<Payload> {
        let last_built = self.nodes.get(&node)?.built.as_ref();
        let holds_last_built = last_built.is_some_and(|built| Some(built.hash) == known);
        if holds_last_built
            && let Some(built) = last_built
            && built.digest == digest
        {
            return Some(Payload { hash: built.hash, content: None, delta: None });
        }

        let content = self.build(state, node, signer)?;
        let hash = content_hash(&content);
        let recipient = self.nodes.get_mut(&node)?;
        let mut encoder = match recipient.built.take() {
            Some(built) => built.encoder,
            None => DeltaEncoder::coarse(),
        };
        // The encoder must see every content, even if no delta is sent, because the next delta refers to this one.
        let delta = encoder.encode(&content);
        recipient.built = Some(Built { digest, hash, encoder });

        let payload = if known == Some(hash) {
            Payload { hash, content: None, delta: None }
        } else if holds_last_built && takes_deltas {
            Payload { hash, content: None, delta: Some(delta) }
        } else {
            Payload { hash, content: Some(content), delta: None }
        };
        Some(payload)
    }

    /// Computes the digest of a node's content without signing anything. The shared parts are included as hashes.
    fn draft(&mut self, state: &ClusterState, node: NodeId) -> Option<ContentDigest> {
        self.update_common(state);
        self.counts.drafted += 1;
        let own = state.own_part(&self.common.links, node, &mut unsigned_grant)?;
        let mut bytes = codec::encode(&own);
        if own.policy.is_some() {
            let (_, hash) = self.common.policy(state);
            bytes.extend_from_slice(hash.as_slice());
        }
        if let Some((_, hash)) = &self.common.revocations {
            bytes.extend_from_slice(hash);
        }
        Some(ContentDigest(content_hash(&bytes)))
    }

    /// The encoded content of [`ClusterState::snapshot_for`]. It signs only the grants and revocations that have
    /// changed.
    fn build(&mut self, state: &ClusterState, node: NodeId, signer: &Signer) -> Option<Vec<u8>> {
        self.update_common(state);
        let Self { common, nodes, counts, .. } = self;
        counts.built += 1;

        // The grants that are still needed move back into the recipient's map, and the others are dropped.
        let grants = &mut nodes.get_mut(&node)?.grants;
        let mut earlier_grants = std::mem::take(grants);
        let mut sign = |grant: &Grant| {
            let key = (grant.link, grant.right);
            let (grant, signed) = match earlier_grants.remove(&key) {
                Some((earlier, signed)) if earlier == *grant => (earlier, signed),
                _ => {
                    counts.signatures += 1;
                    (grant.clone(), signer.grant(grant))
                }
            };
            grants.insert(key, (grant, signed.clone()));
            signed
        };
        let own = state.own_part(&common.links, node, &mut sign)?;

        if common.signed_revocations.is_none()
            && let Some((list, _)) = &common.revocations
        {
            counts.signatures += 1;
            common.signed_revocations = Some(signer.revocations(list));
        }
        let mut content = NodeSnapshot { revocations: common.signed_revocations.clone(), ..own };

        // The policy's nodes and routes are large, so swap them in for encoding instead of cloning them.
        common.swap_policy(state, &mut content);
        let bytes = codec::encode(&content);
        common.swap_policy(state, &mut content);
        Some(bytes)
    }

    /// Updates the shared parts to this state, and drops removed nodes from the cache.
    fn update_common(&mut self, state: &ClusterState) {
        if self.common.version == state.version {
            return;
        }
        let revocations = state.revocations_to_sign().map(|list| {
            let hash = content_hash(&codec::encode(&list));
            (list, hash)
        });
        let are_revocations_same = revocations == self.common.revocations;
        let signed_revocations = if are_revocations_same { self.common.signed_revocations.take() } else { None };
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

    /// Swaps the nodes and routes of the common policy with those in a relay's content. Other contents have no policy.
    fn swap_policy(&mut self, state: &ClusterState, content: &mut NodeSnapshot) {
        if let Some(own) = &mut content.policy {
            let (common, _) = self.policy(state);
            std::mem::swap(&mut own.nodes, &mut common.nodes);
            std::mem::swap(&mut own.routes, &mut common.routes);
        }
    }
}

/// A grant with empty signatures, so that every control node drafts the same bytes.
fn unsigned_grant(grant: &Grant) -> SignedGrant {
    SignedGrant {
        grant: codec::encode(grant),
        signer: THE_CLUSTER,
        key: [0; 32],
        signature: Vec::new(),
        key_signature: Vec::new(),
    }
}

/// Limits of everything that a peer can make this module keep or send. A frame is at most 64 KiB on the wire
/// (docs/internals/formats/cluster.md); with these sizes the frames built here stay below that.
package enum MembershipLimits {
    /// Maximum number of members, including departed ones, which make room for new ones. The largest simulated cluster
    /// has 10,000.
    package static let maxMembers = 16_384
    /// Maximum number of messages that are read per frame. Frames built here have only a few.
    package static let maxMessagesPerFrame = 64
    /// Maximum number of items that are read per frame: 60 KiB of the smallest kind (about 30 bytes) are 2,048.
    package static let maxItemsPerFrame = 2_048
    /// Maximum bytes of items in a frame that is built here: 64 KiB less 8 KiB for messages (a list of wants) and news.
    package static let maxItemBytesPerFrame = 56 * 1024
    /// Maximum bytes of a content item's payload: a record takes 18.
    package static let maxContentPayload = 23
    /// Maximum bytes of `ip:port`: an IPv6 address without a zone, in brackets and with a port, has at most 47.
    package static let maxAddressBytes = 64
    /// Maximum bytes of a zone's name, as for a Kubernetes label value.
    package static let maxZoneBytes = 63
    /// Maximum bytes of a version string.
    package static let maxVersionBytes = 32
    /// Maximum bytes of a commit: 12 digits and `-dirty` take 18.
    package static let maxCommitBytes = 32
    /// Maximum bytes of a record's proof (its fields, chain and signature); with a P-256 leaf it takes about 700.
    package static let maxProofBytes = 8_192
    /// Incarnations are below this: milliseconds since 1970 reach it in the year 37,000.
    package static let maxIncarnation: UInt64 = 1 << 50
    /// Maximum number of seeds that are kept: a headless service may answer with thousands of addresses.
    package static let maxSeeds = 64
    /// Maximum number of probes under way on behalf of other members.
    package static let maxRelays = 256
    /// Maximum number of changes that wait to be gossiped. Above it, the changes that were sent most often are dropped,
    /// and anti-entropy has to carry them.
    package static let maxBroadcasts = 16_384
    /// Maximum number of announced records that were requested lately.
    package static let maxWanted = 4_096
    /// Maximum number of members that wait to be probed out of turn.
    package static let maxUrgentProbes = 64
    /// Maximum number of accusers per suspicion. Further ones change nothing (Lifeguard's K is 3).
    package static let maxAccusers = 4
    /// Maximum number of entries in one anti-entropy summary: 1,024 × 19 bytes are 19 KiB.
    package static let maxSummaryEntries = 1_024
    /// Maximum number of members whose records are requested at once: 4 KiB of hashes.
    package static let maxWants = 512
    /// Number of buckets in anti-entropy. 10,000 members are 39 per bucket; the bucket digests are 2 KiB.
    package static let bucketCount = 256
}

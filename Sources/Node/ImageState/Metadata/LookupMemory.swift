import ChunkCore
import OCISpec
import RegistryClient
import Synchronization

/// What lookups of lazy indexes have learned, so that later steps need no requests of their own. Thread-safe.
package final class LookupMemory: Sendable {
    package typealias Listing = Result<ReferrersListing, RegistryError>

    private struct Entry {
        let listing: Listing
        let time: ContinuousClock.Instant
        var hasServedTrace: Bool = false
    }

    /// Limit of listings, and of signers. When one is reached, all are forgotten.
    private static let limit: Int = 256

    private let listings: Mutex<[Reference: Entry]> = Mutex([:])
    private let signers: Mutex<[String: Bool]> = Mutex([:])

    /// By the manifest's repository and digest. They are requested with the node's client, beside an image's config.
    package let earlyListings = EarlyRequests<Reference, ReferrersListing>(lifetime: .seconds(10))
    /// The same for the traces in listings, which are requested beside the index. They have yet to be checked against the
    /// image's chunks.
    package let earlyTraces = EarlyRequests<Reference, AccessTrace?>(lifetime: .seconds(30))

    package init() {}

    /// Whether chunkgate trusted each signer last time, by their IDs.
    package var trust: [String: Bool] { signers.withLock { $0 } }

    package func note(signer: String, isTrusted: Bool) {
        signers.withLock { signers in
            if signers.count >= Self.limit { signers = [:] }
            signers[signer] = isTrusted
        }
    }

    package func note(_ listing: Listing, of image: Digest, in repository: Reference) {
        listings.withLock { listings in
            listings = listings.filter { .now - $0.value.time < TraceDocument.lifetime }
            if listings.count >= Self.limit { listings = [:] }
            listings[repository.byDigest(image)] = Entry(listing: listing, time: .now)
        }
    }

    /// The listing of the image's last pull, and its age; nil unless it is recent. It serves one trace lookup, so
    /// that the next mount finds a trace that was attached meanwhile.
    package func listing(
        of image: Digest, in repository: Reference, isForTrace: Bool = false
    ) -> (listing: Listing, age: Duration)? {
        let key: Reference = repository.byDigest(image)
        return listings.withLock { listings in
            guard let entry = listings[key], .now - entry.time < TraceDocument.lifetime else { return nil }
            if isForTrace {
                if entry.hasServedTrace { return nil }
                listings[key]?.hasServedTrace = true
            }
            return (entry.listing, .now - entry.time)
        }
    }
}

import Catalogue
import ChunkCore
import Fetching
import LinuxSystem
import OCISpec

/// The state of each image, with indexes by everything that images share. A value.
///
/// Thousands of images may have one base layer. Reading or changing an image costs no more for that.
package struct ImageStates: Sequence {
    /// Something that stays for as long as an image has it.
    package enum Shared: Hashable {
        /// The name of a blob, and the digest of a chunk index. Layers with equal data have one chunk index.
        case name(Digest)
        case index(Digest)
        case listed(ManifestListing.Item)
    }

    private struct InvalidChange: Error {
        let image: Digest
        let status: ImageStatus
        let change: ImageStatus.Change
    }

    private var all: [Digest: ImageTable.State] = [:]
    private var statuses: [Digest: ImageStatus] = [:]
    private var byRole: SetTable<ImageStatus.Role, Digest> = SetTable()
    private var byKey: SetTable<BlobKey, Digest> = SetTable()
    private var byHandle: SetTable<UInt32, Digest> = SetTable()
    private var uses: [Shared: Int] = [:]
    /// For each blob, the number of mounted images that are not public, by their repositories.
    private var privateReaders: [BlobKey: [String?: Int]] = [:]
    private var listings: [Digest: ManifestListing] = [:]
    /// The images whose listings have not been read.
    package private(set) var unlisted: Set<Digest> = []
    package private(set) var refused: Set<Digest> = []
    /// It changes with every change of an image's state.
    package private(set) var generation: UInt64 = 0

    package init() {}

    package var keys: Dictionary<Digest, ImageTable.State>.Keys { all.keys }
    package var values: Dictionary<Digest, ImageTable.State>.Values { all.values }
    package func makeIterator() -> Dictionary<Digest, ImageTable.State>.Iterator { all.makeIterator() }

    /// The number of items in all tables.
    var footprint: Int {
        [
            all.count, byKey.count, byHandle.count, uses.count, privateReaders.count, listings.count, unlisted.count,
            refused.count, statuses.count, byRole.count,
        ].reduce(0, +)
    }

    /// Nil unless the gate has the image. Its status follows each change of `info`.
    package subscript(image: Digest) -> ImageTable.State? {
        get { all[image] }
        set {
            guard newValue != nil || all[image] != nil else { return }
            index(image, isMember: false)
            all[image] = newValue
            generation += 1
            index(image, isMember: true)
            if newValue == nil { listings[image] = nil }
            if newValue != nil, listings[image] == nil { unlisted.insert(image) } else { unlisted.remove(image) }
            apply(newValue.map { .reported($0.report) } ?? .removed, to: image)
        }
    }

    package func status(of image: Digest) -> ImageStatus { statuses[image] ?? .absent }
    package func images(in role: ImageStatus.Role) -> Set<Digest> { byRole[role] }

    /// A change that is not allowed is logged as an error, and has no effect.
    package mutating func apply(_ change: ImageStatus.Change, to image: Digest) {
        let old = status(of: image)
        guard let new = old.after(change) else {
            let error = InvalidChange(image: image, status: old, change: change)
            return ToleratedErrors.note("cannot change the state of an image", error)
        }
        guard new != old else { return }
        if let role = old.role { byRole.set(image, at: role, isMember: false) }
        if let role = new.role { byRole.set(image, at: role, isMember: true) }
        if new.isRefused { refused.insert(image) } else { refused.remove(image) }
        statuses[image] = new == .absent ? nil : new
        generation += 1
        if new == .absent { self[image] = nil }
    }

    /// Forgets all that the gate's next connection reports again.
    package mutating func disconnect() {
        let old = self
        self = ImageStates()
        (statuses, byRole) = (old.statuses, old.byRole)
        for image in old.statuses.keys { apply(.disconnected, to: image) }
    }

    /// Takes the listing of an image. If it has none, it is read again after the image's next change.
    package mutating func note(_ listing: ManifestListing?, of image: Digest) {
        guard unlisted.remove(image) != nil else { return }
        index(image, isMember: false)
        listings[image] = listing
        index(image, isMember: true)
    }

    private mutating func index(_ image: Digest, isMember: Bool) {
        guard let state: ImageTable.State = all[image] else { return }
        let change: Int = isMember ? 1 : -1
        for key in state.keys { byKey.set(image, at: key, isMember: isMember) }
        for blob in state.info.blobs { byHandle.set(image, at: blob.handle, isMember: isMember) }
        for name in state.names { uses.count(.name(name), change) }
        for key in state.keys { uses.count(.index(key.index), change) }
        for item in listings[image]?.items(state) ?? [] { uses.count(.listed(item), change) }
        guard state.hasPrivateReaders else { return }
        let repository: String? = state.repository?.name
        for key in Set(state.keys) {
            privateReaders[key, default: [:]].count(repository, change)
            if privateReaders[key]?.isEmpty == true { privateReaders[key] = nil }
        }
    }

    package func images(with key: BlobKey) -> Set<Digest> { byKey[key] }
    package func images(withHandle handle: UInt32) -> Set<Digest> { byHandle[handle] }

    /// Whether an image has it. Items of listings count once `ImageTable.readListings` has returned.
    package func has(_ shared: Shared) -> Bool { uses[shared] != nil }

    package func hasChains(_ image: Digest) -> Bool { listings[image]?.hasChains ?? false }

    /// The chain IDs on which a container of the image may stand. Empty until its listing has been read.
    package func topChains(of image: Digest) -> [Digest] {
        all[image]?.names.last.flatMap { listings[image]?.chains(from: $0) } ?? []
    }

    /// The name of a chain's top layer. This searches all listings.
    package func layer(ofChain chain: Digest) -> Digest? {
        listings.values.lazy.compactMap { $0.layer(ofChain: chain) }.first
    }

    /// Whether an image other than these lists it.
    package func lists(_ item: ManifestListing.Item, besides images: Set<Digest>) -> Bool {
        guard let count: Int = uses[.listed(item)] else { return false }
        let items: [ManifestListing.Item] = images.flatMap { image in
            all[image].flatMap { listings[image]?.items($0) } ?? []
        }
        return count > items.count { $0 == item }
    }

    /// Whether another mounted image has the blob, and is neither public nor of this repository.
    package func hasPrivateReader(of key: BlobKey, besides image: Digest, outside repository: String) -> Bool {
        let own: ImageTable.State? = byKey[key].contains(image) ? all[image] : nil
        return privateReaders[key]?.contains { name, count in
            name != repository && count > (own?.hasPrivateReaders == true && own?.repository?.name == name ? 1 : 0)
        } ?? false
    }
}

extension Dictionary where Value == Int {
    fileprivate mutating func count(_ key: Key, _ change: Int) {
        let sum: Int = self[key, default: 0] + change
        self[key] = sum == 0 ? nil : sum
    }
}

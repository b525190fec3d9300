import Catalogue
import ChunkModel
import ChunkResolution
import Logging
import OCISpec

/// Keeps the blobs, their layouts, and the repositories that name them.
extension FetchEngine {
    func attach(_ attachments: [BlobAttachment], _ gate: GateConnection) {
        for attachment in attachments {
            let id = book.attach(attachment)
            parts.peers?.attached(
                attachment.key, handle: attachment.handle, on: gate, residency: book[id].residency)
            replay(orphansOf: attachment.handle, id)
        }
        flushLocates()
    }

    private func replay(orphansOf handle: UInt32, _ id: BlobID) {
        guard let chunks = orphans.removeValue(forKey: handle) else { return }
        orphanCount -= chunks.count
        for chunk in chunks { noteMiss(handle, chunk) }
    }

    func describe(_ key: BlobKey, _ description: BlobDescription, isMounted: Bool) {
        let id = book.id(of: key)
        let others = book[id].images.filter { $0.manifest != description.manifest }
        if let other = others.first(where: { !$0.given.agrees(with: description) }),
            book[id].images.count == others.count
        {
            // One of the two manifests is wrong, and its repositories will be of no use.
            parts.logger.warning(
                "two images describe a blob differently: each repository is read according to its own image",
                metadata: [
                    "blob": "\(key.blob)", "manifest": "\(description.manifest)",
                    "repository": "\(description.reference.name)", "other": "\(other.manifest)",
                    "otherRepository": "\(other.description.reference.name)",
                ])
        }
        let own = book[id].origins { $0 == description.stored.digest }
        let taken = book[id].origins { $0 != description.stored.digest }
        let origins = description.origins.map {
            (repositories.origin(of: $0.reference, own: own, taken: taken), $0.isProven)
        }
        book[id].images = others + [.init(isMounted: isMounted, origins: origins, given: description)]
        addLayerSources(to: id)
        tellOrigins(of: id)
        book[id].isRefused = false
        let waiting = book[id].waiting
        book[id].waiting = []
        guard let handle = book[id].handle else { return }
        for chunk in waiting { noteMiss(handle, chunk) }
    }

    func noteLayerSources(_ sources: [Digest: [Reference]]) {
        layerSources = sources
        for id in book.ids where addLayerSources(to: id) { tellOrigins(of: id) }
    }

    /// Adds the repositories that are known to have the same stored blob. They count as unconfirmed, so they are asked
    /// only when the image's own repositories fail. Returns whether one was new.
    @discardableResult
    private func addLayerSources(to id: BlobID) -> Bool {
        var isNew: Bool = false
        for (number, image) in book[id].images.enumerated() {
            let stored: Digest = image.given.stored.digest
            for reference in layerSources[stored] ?? [] {
                let origin: Origin = repositories.origin(
                    of: reference, own: book[id].origins { $0 == stored }, taken: book[id].origins { $0 != stored })
                guard !book[id].images[number].origins.contains(where: { $0.origin == origin }) else { continue }
                book[id].images[number].origins.append((origin, false))
                isNew = true
            }
        }
        return isNew
    }

    /// Tells the scheduler of all repositories that name the blob. Readers may be waiting for a new one.
    private func tellOrigins(of id: BlobID) {
        let origins =
            stores.keys.sorted { $0.repository < $1.repository }.map { BlobOrigin($0, isStore: true) }
            + book[id].origins
        guard let layout = book[id].description?.layout else { return }
        scheduler.layoutsByOrigin[id] = origins.reduce(into: [:]) { layouts, entry in
            layouts[entry.origin] = book[id].description(at: entry.origin)?.layout ?? layout
        }
        guard !scheduler.isRegistered(id) || origins != book[id].knownOrigins else { return }
        book[id].knownOrigins = origins
        scheduler.register(id, layout, from: origins)
        perform(.newSources(id))
    }

    func noteUnmounted(_ manifest: Digest, _ keys: [BlobKey]) {
        change(keys) { images in
            for number in images.indices where images[number].manifest == manifest {
                images[number].isMounted = false
                // A repository that no registry has confirmed counts only while the image is in use, unless there is no
                // other.
                let proven = images[number].origins.filter(\.isProven)
                if !proven.isEmpty { images[number].origins = proven }
            }
        }
    }

    func noteRemoved(_ manifest: Digest, _ keys: [BlobKey]) {
        change(keys) { images in images.removeAll { $0.manifest == manifest } }
    }

    func usePlaces(_ isUsed: Bool, of key: BlobKey, in manifest: Digest) {
        change([key]) { images in
            for number in images.indices where images[number].manifest == manifest {
                images[number].usesPlaces = isUsed
            }
        }
    }

    private func change(_ keys: [BlobKey], _ body: (inout [BlobBook.Image]) -> Void) {
        for key in keys {
            guard let id = book.existing(key) else { continue }
            body(&book[id].images)
            tellOrigins(of: id)
        }
    }

    /// Notes that these blobs are now shared with peers. They were attached before.
    func noteShared(_ keys: [BlobKey]) {
        guard let gate else { return }
        for key in keys {
            guard let id = book.existing(key), let handle = book[id].handle else { continue }
            parts.peers?.attached(key, handle: handle, on: gate, residency: book[id].residency)
            perform(.newSources(id))
        }
    }

    func refuse(_ key: BlobKey) {
        let id = book.id(of: key)
        guard book[id].description == nil else { return }
        book[id].isRefused = true
        let waiting = book[id].waiting
        book[id].waiting = []
        for chunk in waiting { fail(ChunkKey(id, chunk), .unknownBlob) }
    }

    func detach(_ key: BlobKey) {
        guard let id = book.existing(key) else { return }
        perform(.forget(id))
        book.detach(id)
    }
}

import ChunkCore
import FetchScheduling
import OCISpec

/// A repository that names an image.
package struct ImageOrigin: Sendable, Equatable {
    /// The repository, by any reference to it.
    package let reference: Reference
    /// Unix time in seconds when its registry last gave the image's manifest; 0 when it never did.
    package let provenAt: Double

    package init(
        reference: Reference, provenAt: Double
    ) {
        self.reference = reference
        self.provenAt = provenAt
    }

    var isProven: Bool { provenAt > 0 }
}

/// The form in which a registry has a blob.
package enum StoredForm: Equatable, Sendable {
    /// The chunks, one after the other, compressed or not.
    case chunks(ChunkdImage.Compression)
    /// The archive of an OCI layer.
    case archive(MediaTypes.LayerCompression)
}

/// The repositories from which a blob's chunks are fetched, and the layout of the chunks there.
package struct BlobDescription: Sendable {
    package let layout: BlobLayout
    /// Repositories of one image that has the blob, the best first; never empty.
    let origins: [ImageOrigin]
    /// Digest and size of the stored blob.
    package let stored: Descriptor
    package let form: StoredForm
    /// The manifest of the image.
    package let manifest: Digest

    package init(
        layout: BlobLayout, origins: [ImageOrigin], stored: Descriptor, form: StoredForm, manifest: Digest
    ) {
        self.layout = layout
        self.origins = origins
        self.stored = stored
        self.form = form
        self.manifest = manifest
    }

    package var storedDigest: Digest { stored.digest }

    /// The best of the repositories. It tells people where the image is from.
    var reference: Reference { origins[0].reference }

    /// The description of an archive that is entered at its beginning only.
    var withoutCheckpoints: BlobDescription {
        let all = BlobLayout.Group(chunks: 0..<layout.index.count, stored: 0..<stored.size)
        guard case .archive = form, let whole = BlobLayout(layout.index, archive: [all]) else { return self }
        return BlobDescription(layout: whole, origins: origins, stored: stored, form: form, manifest: manifest)
    }

    /// Whether both can be true. A layer may be stored in several compressions, each with its own digest. The
    /// checkpoints of an archive are not part of a manifest: a node may have different ones at different times.
    func agrees(with other: BlobDescription) -> Bool {
        guard stored.digest == other.stored.digest else { return true }
        guard stored.size == other.stored.size, form == other.form else { return false }
        if case .archive = form { return true }
        return layout.storesAlike(other.layout)
    }

    /// This description, sharing the memory of an equal layout of the same blob.
    func sharingLayout(with other: BlobDescription) -> BlobDescription {
        guard layout.storesAlike(other.layout) else { return self }
        return BlobDescription(layout: other.layout, origins: origins, stored: stored, form: form, manifest: manifest)
    }
}

extension Descriptor {
    /// The part of this blob's size that stands for `bytes` of its `rawSize` uncompressed ones.
    package func share(_ bytes: UInt64, of rawSize: UInt64) -> UInt64 {
        rawSize == 0 ? 0 : rawSize.dividingFullWidth(size.multipliedFullWidth(by: min(bytes, rawSize))).quotient
    }
}

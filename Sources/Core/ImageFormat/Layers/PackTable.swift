import ChunkCore

/// The contents of a pack: a blob that holds parts of a lazy index back to back (docs/internals/formats/lazy.md, "The
/// artifact"). Value type.
package struct PackTable: Equatable, Sendable {
    package struct Entry: Equatable, Sendable {
        /// The diff ID of the layer that the part describes.
        package let diffID: Digest
        /// Lower-case letters. Readers skip parts of an unknown kind.
        package let kind: String
        package let size: UInt64
        package let digest: Digest

        package init(diffID: Digest, kind: String, size: UInt64, digest: Digest) {
            (self.diffID, self.kind, self.size, self.digest) = (diffID, kind, size, digest)
        }
    }

    /// 512 layers with up to eight parts each.
    package static let maxEntries: Int = 4096
    /// Limit of a pack with several parts, since a reader downloads the bytes between the parts that it needs.
    package static let maxSharedSize: UInt64 = 64 << 20
    private static let maxKindLength: Int = 32

    package let entries: [Entry]

    package init(_ entries: [Entry]) { self.entries = entries }

    package var text: String {
        entries.map { "\($0.diffID.hex):\($0.kind):\($0.size):\($0.digest.hex)" }.joined(separator: ",")
    }

    /// Nil unless the text is a table whose parts fill a pack of `packSize` bytes exactly.
    package init?(_ text: String, packSize: UInt64) {
        let items: [Substring] = text.split(separator: ",", maxSplits: Self.maxEntries)
        guard (1...Self.maxEntries).contains(items.count), items.count == 1 || packSize <= Self.maxSharedSize else {
            return nil
        }
        var entries: [Entry] = []
        var left: UInt64 = packSize
        for item in items {
            let fields: [Substring] = item.split(separator: ":", maxSplits: 4)
            guard fields.count == 4, let diffID = Digest(hex: fields[0]), let digest = Digest(hex: fields[3]),
                fields[1].utf8.count <= Self.maxKindLength, fields[1].utf8.allSatisfy({ (97...122).contains($0) }),
                let size = UInt64(fields[2]), size <= left
            else { return nil }
            left -= size
            entries.append(Entry(diffID: diffID, kind: String(fields[1]), size: size, digest: digest))
        }
        self.entries = entries
        guard left == 0, self.text == text else { return nil }
    }
}

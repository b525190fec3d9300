import Catalogue
import ChunkCore
import FetchScheduling

/// The chunks of a blob that are resident at one moment.
package struct BlobProgress: Sendable {
    package let key: BlobKey
    package let layout: BlobLayout
    private let residency: [UInt8]

    /// Nil if its chunks cannot be fetched now.
    init?(_ entry: FetchBlobTable.Entry) {
        guard entry.handle != nil, let description = entry.description else { return nil }
        (key, layout, residency) = (entry.key, description.layout, entry.residency)
    }

    package func isResident(_ chunk: Int) -> Bool { FetchBlobTable.Entry.isSet(chunk, residency) }
}

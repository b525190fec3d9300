import ChunkCore
import OCISpec

/// The objects below a prefix, from the pages of ListObjectsV2. Value type.
package struct ObjectListing: Sendable {
    package struct Entry: Equatable, Sendable {
        package let key: String
        package let size: UInt64
        /// With its quotes.
        package let eTag: String
    }

    /// 1,000 keys of 1 KiB, each percent-encoded.
    package static let maxPageBytes: Int = 4 << 20
    private static let (maxPages, maxEntries, maxKeyBytes): (Int, Int, Int) = (1000, 100_000, 16 << 20)
    /// Limit of all pages, which bounds the time: the keys, and about 1 KiB for each object.
    private static let maxBytes = 128 << 20
    /// Limit of nested elements. A listing has 4.
    private static let maxDepth = 32

    private let prefix: String
    private var pages: Int = 0
    private var keyBytes: Int = 0
    private var pageBytes = 0
    /// Without folder markers.
    package private(set) var entries: [Entry] = []

    package init(prefix: String) { self.prefix = prefix }

    /// Returns the token of the next page; nil after the last one.
    package mutating func add(page bytes: [UInt8]) throws(OCISpecError) -> String? {
        pageBytes += bytes.count
        guard pageBytes <= Self.maxBytes else {
            throw OCISpecError(.limitExceeded, "its listing has more than \(Self.maxBytes) bytes: name a longer prefix")
        }
        let document = XMLText(bytes[...])
        guard !document.isNested(deeperThan: Self.maxDepth) else {
            throw Self.malformed("its elements are nested more than \(Self.maxDepth) deep. Check the endpoint")
        }
        guard let page = document.elements("ListBucketResult").first,
            let isTruncated: Bool = page["IsTruncated"].flatMap({ Bool($0.lowercased()) })
        else { throw Self.malformed("it is not the listing of a bucket. Check the endpoint") }
        let isEncoded: Bool = page["EncodingType"] == "url"
        for element in page.elements("Contents") {
            let entry: Entry = try self.entry(element, isEncoded: isEncoded)
            keyBytes += entry.key.utf8.count
            if entry.key.utf8.last != UInt8(ascii: "/") { entries.append(entry) }
        }
        pages += 1
        guard pages < Self.maxPages, entries.count <= Self.maxEntries, keyBytes <= Self.maxKeyBytes else {
            throw OCISpecError(.limitExceeded, "it has more than \(Self.maxEntries) objects: name a longer prefix")
        }
        guard isTruncated else { return nil }
        guard let token: String = page["NextContinuationToken"], !token.isEmpty else {
            throw Self.malformed("it is incomplete, and names no next page. The store must support ListObjectsV2")
        }
        return token
    }

    private func entry(_ element: XMLText, isEncoded: Bool) throws(OCISpecError) -> Entry {
        var key: String? = element["Key"]
        // S3 encodes keys as in a form, where '+' is a space.
        if isEncoded {
            key = key.flatMap { PercentEncoding.decode($0.utf8.map { $0 == UInt8(ascii: "+") ? 32 : $0 }[...]) }
        }
        guard let key, key.utf8.starts(with: prefix.utf8), let size: UInt64 = element["Size"].flatMap({ UInt64($0) })
        else { throw Self.malformed("an object has no size, or no key below the prefix") }
        return Entry(key: key, size: size, eTag: ObjectVersion.quoted(element["ETag"] ?? ""))
    }

    private static func malformed(_ reason: String) -> OCISpecError {
        OCISpecError(.invalidDocument, "invalid listing: \(reason)")
    }
}

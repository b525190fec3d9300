import ChunkCore

/// What follows `s3://` in a reference: `BUCKET[/PREFIX][@sha256:…]`. Value type.
package struct BucketName: Equatable, Sendable {
    static let scheme: String = "s3://"
    /// Limit of the bucket and the percent-encoded prefix, which leaves room for a digest in a reference.
    private static let maxLength: Int = 400

    package let bucket: String
    /// A folder without its trailing slash, or the key of one object. Empty for the whole bucket.
    package let prefix: String
    private(set) var digest: Digest?

    init(_ bytes: ArraySlice<UInt8>) throws(OCISpecError) {
        var rest: ArraySlice<UInt8> = bytes
        if let mark: Range<Int> = rest.firstRange(of: Array("@sha256:".utf8)) {
            digest = Digest(String(decoding: rest[(mark.lowerBound + 1)...], as: UTF8.self))
            guard digest != nil else { throw Self.invalid("after 'sha256:' expected 64 lower-case hex digits") }
            rest = rest[..<mark.lowerBound]
        }
        if rest.last == UInt8(ascii: "/") { rest = rest.dropLast() }
        let slash: Int = rest.firstIndex(of: UInt8(ascii: "/")) ?? rest.endIndex
        bucket = String(decoding: rest[..<slash], as: UTF8.self)
        guard Self.isBucket(bucket) else {
            throw Self.invalid("a bucket's name has 3 to 63 letters, digits and inner '.', '-' or '_'")
        }
        let typed: ArraySlice<UInt8> = rest[slash...].dropFirst()
        // Other tools take a prefix literally, so a '%' that begins no escape stands for itself.
        prefix = PercentEncoding.decode(typed) ?? String(decoding: typed, as: UTF8.self)
        if slash < rest.endIndex {
            do throws(FileList.Invalid) { try FileList.check(path: prefix) } catch {
                throw Self.invalid("the prefix has an empty, '.' or '..' component, or a control character")
            }
        }
        guard repository.utf8.count <= Self.maxLength else {
            throw Self.invalid("the bucket and prefix are longer than \(Self.maxLength) bytes")
        }
    }

    /// Nil unless the reference names a bucket.
    package init?(_ reference: Reference) {
        guard reference.originKind == .bucket, let name = try? BucketName(Array(reference.repository.utf8)[...]) else {
            return nil
        }
        self = name
    }

    /// The form in references. It has no character that separates fields in a reference, in fstab or in a list.
    var repository: String { prefix.isEmpty ? bucket : bucket + "/" + PercentEncoding.encode(prefix, keeping: "/=+") }

    /// Wider than AWS's rule for new buckets, since old ones and other stores have capitals and underscores.
    package static func isBucket(_ name: String) -> Bool {
        (3...63).contains(name.utf8.count) && name.utf8.allSatisfy { $0.isAlphanumeric || ".-_".utf8.contains($0) }
            && name.utf8.first?.isAlphanumeric == true && name.utf8.last?.isAlphanumeric == true
    }

    /// The reference is not quoted, since it may have the form `KEY:SECRET@…`.
    private static func invalid(_ reason: String) -> OCISpecError {
        OCISpecError(.invalidReference, "invalid reference: \(reason). Write s3://BUCKET[/PREFIX][@sha256:HEX]")
    }
}

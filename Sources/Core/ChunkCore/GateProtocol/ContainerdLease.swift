extension GateProtocol {
    /// A lease of containerd. A pull creates one before its first request.
    package struct ContainerdLease: Equatable, Sendable {
        private typealias Field = (value: UInt64, bytes: ArraySlice<UInt8>)

        private static let maxValues: Int = 1024
        private static let maxBlobs: Int = 32
        /// With a digest, this fits in the 1024 bytes of a reply's message.
        private static let maxRepositoryBytes: Int = 900

        package let namespace: String
        package let id: String

        /// Nil unless both are valid names, and the ID can be quoted in a filter.
        package init?(namespace: String, id: String) {
            guard [namespace, id].allSatisfy(ContainerdRecord.isName), !id.contains(where: { $0 == "\"" || $0 == "\\" })
            else { return nil }
            self.namespace = namespace
            self.id = id
        }

        /// When the first lease in a response of `Leases.List` was created, in nanoseconds since 1970.
        package static func creation(inList message: ArraySlice<UInt8>) -> UInt64? {
            guard let lease = field(1, of: message), let time = field(2, of: lease.bytes),
                let seconds = field(1, of: time.bytes)?.value, seconds < 1 << 33
            else { return nil }
            return seconds * 1_000_000_000 + min(field(2, of: time.bytes)?.value ?? 0, 999_999_999)
        }

        /// The first blobs in a response of `Leases.ListResources`. A pull has about three before it downloads a layer.
        package static func content(inResources message: ArraySlice<UInt8>) -> [Digest] {
            pairs(1, of: message).filter { $0.1 == "content" }.prefix(maxBlobs).compactMap { Digest($0.0) }
        }

        /// The repositories in a response of `Content.Info`, as `HOST/NAME` with spaces between them, or `?` if they do
        /// not fit in a reply. Nil unless the blob is a manifest.
        package static func repositories(inInfo message: ArraySlice<UInt8>) -> String? {
            let labels: [(String, String)] = pairs(5, of: field(1, of: message)?.bytes ?? [])
            guard labels.contains(where: { $0.0 == "containerd.io/gc.ref.content.config" }) else { return nil }
            let prefix: String = "containerd.io/distribution.source."
            var text: String = ""
            for (key, names) in labels where key.hasPrefix(prefix) {
                for name in names.split(separator: ",") {
                    text += "\(text.isEmpty ? "" : " ")\(key.dropFirst(prefix.count))/\(name)"
                    guard text.utf8.count <= maxRepositoryBytes else { return "?" }
                }
            }
            return text
        }

        /// The entries of a repeated field that has two strings in each.
        private static func pairs(_ number: UInt64, of message: ArraySlice<UInt8>) -> [(String, String)] {
            func text(_ number: UInt64, _ entry: Field) -> String {
                String(decoding: field(number, of: entry.bytes)?.bytes ?? [], as: UTF8.self)
            }
            return fields(number, of: message).map { (text(1, $0), text(2, $0)) }
        }

        private static func field(_ number: UInt64, of message: ArraySlice<UInt8>) -> Field? {
            fields(number, of: message).first
        }

        /// Finds a field's values in a Protocol Buffers message that has only varints and length-delimited fields.
        private static func fields(_ number: UInt64, of message: ArraySlice<UInt8>) -> [Field] {
            var rest: ArraySlice<UInt8> = message
            var found: [Field] = []
            while found.count < maxValues, let tag = varint(&rest), [0, 2].contains(tag & 7),
                let value = varint(&rest)
            {
                let length: Int = tag & 7 == 2 ? Int(clamping: value) : 0
                guard length <= rest.count else { break }
                if tag >> 3 == number { found.append((value, rest.prefix(length))) }
                rest = rest.dropFirst(length)
            }
            return found
        }

        private static func varint(_ bytes: inout ArraySlice<UInt8>) -> UInt64? {
            var value: UInt64 = 0
            for shift in stride(from: 0, to: 64, by: 7) {
                guard let byte = bytes.popFirst() else { return nil }
                value |= UInt64(byte & 0x7F) << shift
                if byte < 0x80 { return value }
            }
            return nil
        }
    }
}

extension ByteReader {
    mutating func lease() throws(GateProtocol.Malformed) -> GateProtocol.ContainerdLease {
        let lease = GateProtocol.ContainerdLease(namespace: try string(), id: try string())
        guard let lease else { throw .badValue(field: "lease") }
        return lease
    }
}

extension GateProtocol {
    /// A lease of containerd. A pull creates one before its first request.
    package struct ContainerdLease: Equatable, Sendable {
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

        /// Finds a field in a Protocol Buffers message that has only varints and length-delimited fields.
        private static func field(
            _ number: UInt64, of message: ArraySlice<UInt8>
        ) -> (value: UInt64, bytes: ArraySlice<UInt8>)? {
            var rest: ArraySlice<UInt8> = message
            while let tag = varint(&rest), [0, 2].contains(tag & 7), let value = varint(&rest) {
                let length: Int = tag & 7 == 2 ? Int(clamping: value) : 0
                guard length <= rest.count else { return nil }
                if tag >> 3 == number { return (value, rest.prefix(length)) }
                rest = rest.dropFirst(length)
            }
            return nil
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

extension GateProtocol {
    /// containerd's own record of a layer.
    package struct ContainerdRecord: Equatable, Sendable {
        /// containerd's limit for an identifier.
        package static let maxNameBytes: Int = 76

        package let namespace: String
        /// containerd's name for chunksnap.
        package let snapshotter: String
        package let chain: Digest

        /// Nil unless both names have 1 to `maxNameBytes` visible ASCII characters.
        package init?(namespace: String, snapshotter: String, chain: Digest) {
            guard [namespace, snapshotter].allSatisfy(Self.isName) else { return nil }
            self.namespace = namespace
            self.snapshotter = snapshotter
            self.chain = chain
        }

        static func isName(_ text: String) -> Bool {
            (1...maxNameBytes).contains(text.utf8.count) && text.utf8.allSatisfy { (0x21...0x7E).contains($0) }
        }
    }
}

extension ByteWriter {
    mutating func record(_ value: GateProtocol.ContainerdRecord?) {
        integer(UInt32(value == nil ? 0 : 1))
        guard let value else { return }
        string(value.namespace)
        string(value.snapshotter)
        digest(value.chain)
    }
}

extension ByteReader {
    mutating func record() throws(GateProtocol.Malformed) -> GateProtocol.ContainerdRecord? {
        guard try flag("has record") else { return nil }
        let record = GateProtocol.ContainerdRecord(
            namespace: try string(), snapshotter: try string(), chain: try sha256())
        guard let record else { throw .badValue(field: "record") }
        return record
    }
}

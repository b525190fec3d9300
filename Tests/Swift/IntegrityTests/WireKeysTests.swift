import ChunkCore
import Integrity
import Testing

/// The vectors were computed with Python's hashlib and hmac.
@Suite struct WireKeysTests {
    private func digest(_ fill: UInt8) throws -> Digest {
        try #require(Digest(rawBytes: [UInt8](repeating: fill, count: 32)))
    }

    @Test func aPublicBlobIsNamedByTheHashOfItsTwoDigests() throws {
        #expect(
            WireID.blob(try digest(1), index: try digest(2), key: nil).hex
                == "3bcfa3718601eb00abe9c7dd3d61323da78be646c55de93a216a2d995d3a361d")
    }

    private func node(_ name: String) throws -> NodeName { try #require(NodeName(name)) }

    /// Of the chunk `03…` between two nodes.
    private func name(_ key: ManifestKey?, _ asker: String, _ supplier: String) throws -> WireID {
        WireID.name(of: try digest(3), key: key, asker: try node(asker), supplier: try node(supplier))
    }

    @Test func aPublicChunkIsNamedByItsDigest() throws {
        #expect(try name(nil, "node-1", "node-2").hex == digest(3).hex)
    }

    @Test func privateIdsAndNamesAreHMACsUnderTheManifestsKey() throws {
        let key = ManifestKey(manifest: Array(#"{"schemaVersion":2}"#.utf8))
        #expect(
            WireID.blob(try digest(1), index: try digest(2), key: key).hex
                == "7d2e956384dcae95b1445b4dcdcaf6e80751c5e485a2b1558d8a6e845ef83427")
        #expect(
            try name(key, "node-1", "node-2").hex
                == "53555014b96f290598bd1fb3fa9bac1a01e8dc7b64e551cbdd039922492b7c84")
    }

    @Test func aPrivateNameIsGoodBetweenTwoNodesAlone() throws {
        let key = ManifestKey(manifest: Array("a".utf8))
        let right = try name(key, "a", "b")
        #expect(try name(key, "a", "b") == right)
        // Told to b, it opens nothing where b asks, nor where another asks b.
        for (asker, supplier) in [("b", "a"), ("b", "c"), ("c", "b"), ("a", "c"), ("a-b", "b"), ("a", "b-b")] {
            #expect(try name(key, asker, supplier) != right, "\(asker) asks \(supplier)")
        }
        #expect(try name(ManifestKey(manifest: Array("b".utf8)), "a", "b") != right)
    }

    @Test func anOCIImageIsNamedByItsManifest() throws {
        let key = ManifestKey(manifest: Array(#"{"schemaVersion":2}"#.utf8))
        #expect(
            WireID.partSet(try digest(1), key: nil).hex
                == "36f04d1ec91f0f7026e7741d67b5c6b41145c8eeceb05debc6776efac2deec9a")
        #expect(
            WireID.partSet(try digest(1), key: key).hex
                == "38268c77efcf1f76b560a054ebf1ca0c27076a28b4fae0e19462559041431f74")
    }

    @Test func aKeyIsNotPrinted() {
        #expect("\(ManifestKey(manifest: [1, 2, 3]))" == "manifest key")
    }
}

import ChunkCore
import Integrity
import OCISpec
import RegistryClient
import TestSupport
import Testing

@testable import Cluster

struct RecordScopeTests {
    private let image: Reference

    init() throws { image = try Reference("registry.example/team/app:1") }

    private func scope(_ password: UInt8, at repository: Reference) -> RecordScope {
        RecordScope(login: SHA256.hash([password]), at: repository)
    }

    @Test func onlyTheSameCredentialsAndRepositoryOpenARecord() throws {
        let own = scope(1, at: image)
        let record = try #require(own.seal(Array("secret".utf8), as: own.subject(of: image), at: 7))
        #expect(scope(1, at: image).open(record) == Array("secret".utf8))
        let others = [
            scope(2, at: image), scope(1, at: try Reference("registry.example/team/other:1")),
            RecordScope(anonymousAt: image),
        ]
        for other in others {
            #expect(other.open(record) == nil)
            #expect(other.subject(of: image) != record.subject && other.group != record.group)
        }
        let text = String(decoding: record.encoded, as: UTF8.self)
        #expect(!text.contains("secret") && !text.contains("team"))
        #expect(record.group == own.group)
    }

    @Test func aRecordCannotBeRenewedMovedOrChanged() throws {
        var random = SeededGenerator.ofThisRun()
        let own = scope(1, at: image)
        for size in [0, 1, 16, 1000] {
            let content = (0..<size).map { _ in UInt8.random(in: 0...255, using: &random) }
            let record = try #require(own.seal(content, as: own.subject(of: image), at: 7))
            #expect(own.open(record) == content)
            var changed = record.body
            changed[Int.random(in: changed.indices, using: &random)] ^= 1
            let forged = [
                ManifestRecord(time: 8, subject: record.subject, body: record.body),
                ManifestRecord(time: 7, subject: own.subject(of: try image.at(.tag("2"))), body: record.body),
                ManifestRecord(time: 7, subject: record.subject, body: changed),
                ManifestRecord(time: 7, subject: record.subject, body: record.body.dropLast()),
            ]
            #expect(forged.allSatisfy { own.open($0) == nil })
        }
    }

    /// The expected value is the SHA-256 of Python's `hashlib.scrypt`. Another one would orphan every stored record.
    @Test func theStretchedLoginIsStable() {
        let found = RecordScope.stretch(.password(username: "user", password: "password"), salt: "a\0b")
        #expect(found?.hex == "098c9caec060c8c7c0567e89ab3b2b349b144c22b0be4d99a24735436234d4b6")
    }
}

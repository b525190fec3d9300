import ChunkCore
import LinuxSystem
import PeerNetwork
import Synchronization

@testable import Cluster

/// Claims to have a whole file.
final class FakeFileProvider: PartProvider {
    let parts: PartSet
    let residency: PartResidency
    private let bytes: File

    init(_ file: SharedFile, _ bytes: [UInt8], state: PartResidency.State = .verified) throws {
        parts = file.parts
        residency = PartResidency(state)
        self.bytes = try File.sealed(name: "file", bytes)
    }

    func read(_ number: Int, mayFetch: Bool, wait: Duration) -> PartAnswer {
        .here(bytes, from: UInt64(number) * LayerPieces.size) { _ in }
    }
    func handleComplaint(about number: Int, from peer: NodeName) {}
}

extension SharedMetadata {
    func digest(of number: Int) -> Digest { provider.parts.part(number).digest }

    func name(of number: Int, asker: NodeName, supplier: NodeName) -> WireID {
        provider.parts.part(number).request(asker: asker, supplier: supplier).part
    }
}

extension PartTable {
    typealias Read = @Sendable (_ real: any PartProvider, _ number: Int) async -> PartAnswer

    private struct Interceptor: PartProvider {
        let real: any PartProvider
        let answer: Read

        var parts: PartSet { real.parts }
        var owner: AnyObject { real.owner }
        var residency: PartResidency { real.residency }
        func read(_ number: Int, mayFetch: Bool, wait: Duration) async -> PartAnswer { await answer(real, number) }
        func handleComplaint(about number: Int, from peer: NodeName) {}
    }

    var allProviders: [any PartProvider] { entries.withLock { $0.values.flatMap { $0.providers } } }

    /// The providers of blobs and pieces.
    var providers: [any PartProvider] { allProviders.filter { !$0.parts.kind.isMetadata } }

    /// Answers in place of the present providers, and ignores complaints.
    func intercept(_ read: @escaping Read) { for real in providers { add(Interceptor(real: real, answer: read)) } }

    func answerAll(with file: File) { intercept { _, _ in .here(file) { _ in } } }

    func stopIntercepting() { for case let fake as Interceptor in providers { add(fake.real) } }
}

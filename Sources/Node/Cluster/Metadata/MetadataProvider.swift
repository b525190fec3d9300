import ChunkCore
import LinuxSystem

/// Serves a native image's parts, or documents: files that their owner opens for each request.
final class MetadataProvider: PartProvider {
    /// Opens a part; nil when it is not here.
    typealias Opener = @Sendable (_ number: Int) async -> File?

    let parts: PartSet
    private let open: Opener
    private let isComing: @Sendable (_ number: Int) -> Bool

    init(_ parts: PartSet, open: @escaping Opener, isComing: @escaping @Sendable (_ number: Int) -> Bool) {
        self.parts = parts
        self.open = open
        self.isComing = isComing
    }

    var residency: PartResidency { PartResidency(.lazy) }

    func read(_ number: Int, mayFetch: Bool, wait: Duration) async -> PartAnswer {
        await open(number).map { .here($0) { _ in } } ?? .absent
    }

    func expects(_ number: Int) -> Bool { isComing(number) }

    /// No release complains about metadata: an owner verifies what has a digest before each response.
    func handleComplaint(about number: Int, from peer: NodeName) {}
}

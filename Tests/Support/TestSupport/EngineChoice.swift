import FoundationEssentials
import Testing

/// The engine of chunkgate is a parameter of the whole test run: `CHUNKD_ENGINE`. A test of something that only some
/// engines have names them with `.engines`. In a run with another engine it takes the first of them.
package struct EngineChoice: TestTrait, TestScoping {
    /// The engine of the running test.
    @TaskLocal package static var current = ProcessInfo.processInfo.environment["CHUNKD_ENGINE"]

    fileprivate let engines: [String]

    /// Whether reads wait in requests of FUSE.
    package static var isFuse: Bool { ["fuse", "loop", "tree"].contains(current) }

    package func provideScope(
        for test: Test, testCase: Test.Case?, performing function: @Sendable () async throws -> Void
    ) async throws {
        try await Self.$current.withValue(engines.first { $0 == Self.current } ?? engines.first, operation: function)
    }
}

extension Trait where Self == EngineChoice {
    package static func engines(_ names: String...) -> Self { EngineChoice(engines: names) }
}

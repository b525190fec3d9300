import Concurrency
import Images
import LinuxSystem
import OCISpec
import RegistryClient
import Synchronization

/// A range of a file on its way to one client. `FileDelivery` describes the calls.
protocol Delivery: Sendable {
    var isAtEnd: Bool { get }
    func read(within limit: Duration) async throws -> [UInt8]?
    func readFromOrigin(atMost count: Int, within limit: Duration) async -> [UInt8]?
    func confirm(within limit: Duration) async throws -> Bool
}

extension FileDelivery: Delivery {}

/// A file that git stores, which is verified in memory. It counts against an allowance until its client has taken it.
final class SmallDelivery: Delivery {
    private static let sliceBytes: Int = 256 << 10

    private let grant: HubGrant
    private let relay: HubRelay
    private let start: Int
    private let share: FairAllowance.Share
    private let download: SingleFlight<Int, [UInt8]>.Flight
    /// `early` came from the origin, before the file was verified.
    private let state: Mutex<(rest: Range<Int>, early: [UInt8])>

    init(_ range: Range<UInt64>, of grant: HubGrant, _ relay: HubRelay, _ share: FairAllowance.Share) {
        self.grant = grant
        self.relay = relay
        self.share = share
        start = Int(range.lowerBound)
        state = Mutex((start..<Int(range.upperBound), []))
        download = SingleFlight<Int, [UInt8]>().begin(0) { try await relay.smallFile(grant) }.flight
    }

    deinit { download.cancel() }

    var isAtEnd: Bool { state.withLock { $0.rest.isEmpty } }

    func read(within limit: Duration) async throws -> [UInt8]? {
        guard let content: [UInt8] = try await content(within: limit) else { return nil }
        return state.withLock { state in
            let slice: ArraySlice<UInt8> = content[state.rest].prefix(Self.sliceBytes)
            state.rest = state.rest.dropFirst(slice.count)
            return Array(slice)
        }
    }

    func readFromOrigin(atMost count: Int, within limit: Duration) async -> [UInt8]? {
        let next: Range<Int> = state.withLock { $0.rest.prefix(count) }
        let bytes: [UInt8]? = await tolerating("cannot read the start of a file from the Hub") {
            try await withTimeout(limit) { [relay, grant] in
                try await relay.bytes(UInt64(next.lowerBound)..<UInt64(next.upperBound), of: grant)
            }
        }
        guard let bytes, bytes.count == next.count else { return nil }
        state.withLock { state in
            state.rest = state.rest.dropFirst(bytes.count)
            state.early += bytes
        }
        return bytes
    }

    func confirm(within limit: Duration) async throws -> Bool { try await content(within: limit) != nil }

    private func content(within limit: Duration) async throws -> [UInt8]? {
        guard let content: [UInt8] = try await download.wait(atMost: limit) else { return nil }
        guard content.count == grant.file.size else {
            throw RegistryError(.sizeMismatch, "the file does not have its stated size")
        }
        guard content[start...].starts(with: state.withLock { $0.early }) else {
            throw RegistryError(.digestMismatch, "the origin sent corrupt data")
        }
        return content
    }
}

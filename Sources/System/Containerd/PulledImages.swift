internal import Foundation

/// Tells chunkd of the images that containerd has pulled onto chunkd's snapshots. containerd tells no snapshotter of an
/// image whose layers it has, and not every pull passes through the mirror.
package actor PulledImages {
    /// The body of `POST /v1/pulled-images`.
    package struct Image: Encodable, Equatable, Sendable {
        /// The repository, and the digest of the manifest for this node's platform.
        package let reference: String
        /// The digests and diff IDs of its layers.
        package let layers: [String]
    }

    package typealias Report = @Sendable (Image) async throws -> Void

    private static let interval: Duration = .seconds(3)
    /// overlayfs cannot mount more, and 2 × 128 × 74 bytes fit into a request.
    private static let maxLayers: Int = 128

    private let client: ContainerdClient
    private let report: Report
    private var reported: Set<Record> = []

    private struct Record: Hashable {
        let name: String
        let target: String
    }

    package init(_ client: ContainerdClient, report: @escaping Report) {
        self.client = client
        self.report = report
    }

    /// Runs `step` at intervals until it is cancelled. `onFailure` gets each error that differs from the one before.
    package static func repeating(_ step: () async throws -> Void, onFailure: (String) -> Void) async throws {
        var last: String?
        while true {
            var failure: String?
            do { try await step() } catch { failure = "\(error)" }
            if let failure, failure != last { onFailure(failure) }
            last = failure
            try await Task.sleep(for: interval)
        }
    }

    /// Reports the images that are new since the last call. After an error, the next call continues.
    package func reportNew() async throws {
        let records = Set(try await client.images().map { Record(name: $0.name, target: $0.target.digest) })
        reported.formIntersection(records)
        let new: Set<Record> = records.subtracting(reported)
        guard !new.isEmpty else { return }
        let targets = Set(new.map(\.target))
        var sent: Set<String> = []
        for image in try await client.storedImages(where: targets.contains) {
            let record = Record(name: image.name, target: image.target)
            guard new.contains(record) else { continue }
            if let reference: String = Self.source(of: image), sent.insert(reference).inserted {
                try await report(Image(reference: reference, layers: try await layers(of: image)))
            }
            reported.insert(record)
        }
        reported.formUnion(new)
    }

    /// Nil unless the image is on chunkd's snapshots, and came from the repository in its name. A local name must not be
    /// looked up at Docker Hub.
    package static func source(of image: ContainerdImage) -> String? {
        let name: Substring = image.name.prefix { $0 != "@" }
        guard image.snapshots["chunkd"] != nil, let slash = name.firstIndex(of: "/") else { return nil }
        let (registry, path) = (name[..<slash], name[slash...].dropFirst().prefix { $0 != ":" })
        let host: Substring =
            registry.hasPrefix("[") ? registry.dropFirst().prefix { $0 != "]" } : registry.prefix { $0 != ":" }
        return image.sources.contains("\(host)/\(path)") ? "\(registry)/\(path)@\(image.manifest)" : nil
    }

    private func layers(of image: ContainerdImage) async throws -> [String] {
        let config: [UInt8]
        do {
            config = try await client.read(image.config, limit: ImageLinks.maxBytes)
        } catch let error as RPCError where [.notFound, .resourceExhausted].contains(error.code) { config = [] }
        return Self.limited(image.layers) + Self.diffIDs(inConfig: config)
    }

    /// Empty if the config is invalid.
    package static func diffIDs(inConfig json: [UInt8]) -> [String] {
        struct Config: Decodable { let rootfs: FileSystem }
        struct FileSystem: Decodable {
            enum CodingKeys: String, CodingKey { case diffIDs = "diff_ids" }
            let diffIDs: [String]
        }
        guard json.count <= ImageLinks.maxBytes else { return [] }
        return limited((try? JSONDecoder().decode(Config.self, from: Data(json)))?.rootfs.diffIDs ?? [])
    }

    /// chunkd knows only digests of SHA-256, which have 71 characters.
    private static func limited(_ digests: [String]) -> [String] {
        digests.prefix(maxLayers).filter { $0.utf8.count == 71 }
    }
}

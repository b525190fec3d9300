import FoundationEssentials

/// What a watch reports about objects.
package enum WatchEvent<Item: Sendable>: Sendable {
    /// The server has accepted the watch.
    case opened
    /// It was added or modified.
    case changed(Item)
    case deleted(Item)
}

struct VersionMetadata: Decodable {
    let resourceVersion: String?
    let `continue`: String?
}

/// Decodes the response to a watch, which has one JSON event per line. A value.
struct WatchDecoder<Item: Decodable & Sendable>: Sendable {
    private struct Line: Decodable {
        private struct Versioned: Decodable { let metadata: VersionMetadata }
        private enum CodingKeys: CodingKey { case type, object }

        var event: WatchEvent<Item>?
        var version: String?
        var error: Status?

        init(from decoder: any Decoder) throws {
            let fields = try decoder.container(keyedBy: CodingKeys.self)
            switch try fields.decode(String.self, forKey: .type) {
            case "ADDED", "MODIFIED": event = .changed(try fields.decode(Item.self, forKey: .object))
            case "DELETED": event = .deleted(try fields.decode(Item.self, forKey: .object))
            case "BOOKMARK": break
            default:
                error = try fields.decode(Status.self, forKey: .object)
                return
            }
            version = try fields.decode(Versioned.self, forKey: .object).metadata.resourceVersion
        }
    }

    static var maxLineBytes: Int { 4 << 20 }

    /// That of the last event.
    private(set) var version: String
    /// Once set, further bytes are ignored. An unusable event has the status 410, since a new watch would repeat it.
    private(set) var failure: KubernetesError?
    private var pending: [UInt8] = []

    init(version: String) { self.version = version }

    /// Returns the events that these bytes complete.
    mutating func decode(_ bytes: [UInt8]) -> [WatchEvent<Item>] {
        var events: [WatchEvent<Item>] = []
        var rest = bytes[...]
        while !rest.isEmpty, failure == nil {
            let part = rest.prefix { $0 != UInt8(ascii: "\n") }
            guard pending.count + part.count <= Self.maxLineBytes else {
                failure = KubernetesError(status: 410, "a watch event has more than \(Self.maxLineBytes) bytes")
                break
            }
            pending += part
            guard part.count < rest.count else { break }
            rest = rest.dropFirst(part.count + 1)
            if let event = finishLine() { events.append(event) }
        }
        return events
    }

    private mutating func finishLine() -> WatchEvent<Item>? {
        defer { pending = [] }
        guard let line = try? JSONDecoder().decode(Line.self, from: Data(pending)) else {
            failure = KubernetesError(status: 410, "a watch event is malformed")
            return nil
        }
        if let error = line.error {
            failure = KubernetesError(status: error.code ?? 410, "the watch failed: \(error.message ?? "")")
        }
        version = line.version ?? version
        return line.event
    }
}

import Glibc
import Synchronization

/// A fake with the documented behaviour of a hosted registry or a cache: Tests/Rig/stand_ins/hosted_registry.py.
package final class HostedRegistry: Sendable {
    package enum Profile: String, CaseIterable, Sendable {
        /// No authentication, no redirects and no limits.
        case plain
        case ecr, artifactRegistry, acr, dockerHub, ghcr, quay, quayOnLocalDisk, harbor, nexus
    }

    /// One line of the log.
    package struct Request: Sendable {
        /// False for the outer host: the object store, or the registry that requests are forwarded to.
        package let isToAPI: Bool
        package let method: String
        package let status: Int
        package let bytesReceived: Int
        /// The size of the response's body, even if the client did not read all of it.
        package let bytesSent: Int
        /// A password, `api-token`, `outer-token`, or `-`.
        package let authorization: String
        package let path: String
    }

    package static let password: String = "secret"

    /// `HOST:PORT` of the outer host, whose name differs from the registry's.
    package let outerHost: String
    private let directory: TemporaryDirectory
    private let server: PythonServer
    private let overrides: Mutex<[String: String]>

    package var host: String { server.host }

    /// `overrides` are fields of the script's `Profile`, with values in JSON.
    package init(_ profile: Profile, _ overrides: [String: String] = [:], tls: TestPKI? = nil) throws {
        directory = try TemporaryDirectory()
        self.overrides = Mutex(overrides)
        // Docker Hub's token server is trusted by its name, which a fake cannot have. Another port is trusted too.
        outerHost = "\(profile == .dockerHub ? "127.0.0.1" : "localhost"):\(try Ports.free())"
        let file: String = try Self.write(overrides, in: directory)
        server = try PythonServer.start(
            module: "hosted_registry",
            arguments: [outerHost, profile.rawValue, file] + (tls.map { [$0.certificateFile, $0.keyFile] } ?? []))
    }

    /// Changes the behaviour for all further requests.
    package func set(_ changes: [String: String]) throws {
        let all: [String: String] = overrides.withLock { overrides in
            overrides.merge(changes) { $1 }
            return overrides
        }
        _ = try Self.write(all, in: directory)
    }

    private static func write(_ overrides: [String: String], in directory: TemporaryDirectory) throws -> String {
        let text: String = "{" + overrides.map { "\"\($0)\": \($1)" }.joined(separator: ", ") + "}"
        let path: String = directory.path + "/overrides.json"
        guard rename(try directory.write("overrides.new", text), path) == 0 else {
            throw FixtureError("rename to \(path): errno \(errno)")
        }
        return path
    }

    package var requests: [Request] {
        server.log.split(separator: "\n").compactMap { line in
            let words: [String] = line.split(separator: " ").map(String.init)
            guard words.count == 8, words[0] == "REQUEST", let status = Int(words[3]), let received = Int(words[4]),
                let sent = Int(words[5])
            else { return nil }
            return Request(
                isToAPI: words[1] == "api", method: words[2], status: status, bytesReceived: received, bytesSent: sent,
                authorization: words[6], path: words[7])
        }
    }

    /// The requests that arrive while `body` runs.
    package func requests(during body: () async throws -> Void) async rethrows -> [Request] {
        let before: Int = requests.count
        try await body()
        return Array(requests.dropFirst(before))
    }
}

extension [HostedRegistry.Request] {
    package var bytesSent: Int { reduce(0) { $0 + $1.bytesSent } }
    /// The uploads of 1 MiB or more.
    package var largeUploads: [Element] { filter { $0.method == "PUT" && $0.bytesReceived >= 1 << 20 } }
}

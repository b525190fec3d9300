/// The rings of docs/internals/architecture.md: what each module may import. Imports point down only.
enum Rings {
    /// One module and what it may import.
    struct Module {
        var name: String
        /// Modules of ours; every one stands above this one in `table`.
        var ours: Set<String>
        /// Modules of others.
        var foreign: Set<String>
    }

    /// Pure modules ask nothing of the world: no Foundation, no C library, no clock, no chance, no `async`.
    static let pure: Set<String> = [
        "ChunkModel", "ErofsFormat", "LayerFormat", "OCISpec", "Membership", "ContentIndex", "ChunkResolution",
        "Spans",
    ]

    /// The composition that runs as root. All that it reaches stays free of Foundation, network, TLS, JSON and SQLite.
    static let gate = "Gate"
    static let forbiddenInGate: Set<String> = [
        "Foundation", "FoundationEssentials", "FoundationNetworking", "Dispatch", "HTTPServing", "HTTPTransfer",
        "Catalogue",
        "RegistryClient", "ControlAPI", "Telemetry", "Settings", "CCurl", "GRDB", "NIOCore", "NIOPosix", "NIOHTTP1",
        "NIOSSL", "CTLS", "PeerTransport", "PeerExchange", "PeerWire", "SwiftProtobuf", "Membership", "ContentIndex",
        "Snapshotter", "NIOHTTP2", "DequeModule", "HeapModule",
    ]

    /// Modules that every module except the pure ones may use.
    private static let system: Set<String> = ["Glibc", "Synchronization"]
    private static let foundation: Set<String> = ["FoundationEssentials", "Foundation"]
    private static let nio: Set<String> = ["NIOCore", "NIOPosix", "NIOHTTP1"]

    /// Containers of swift-collections, which are as pure as those of the standard library. chunkgate does without.
    static let containers: Set<String> = ["DequeModule", "HeapModule"]

    private static func pure(_ name: String, _ ours: Set<String>, _ foreign: Set<String> = []) -> Module {
        Module(name: name, ours: ours, foreign: foreign)
    }
    private static func module(_ name: String, _ ours: Set<String>, _ foreign: Set<String>...) -> Module {
        Module(name: name, ours: ours, foreign: foreign.reduce(system) { $0.union($1) })
    }

    /// From the bottom up.
    static let table: [Module] = [
        // C shims.
        pure("CLinux", []), pure("CCurlSystem", []), pure("CCurl", ["CCurlSystem"]), pure("CTLS", []),
        pure("COpenSSL", []), pure("CIsal", []), pure("CZlib", []), pure("CZstd", []), pure("CNoLocales", []),
        pure("CCommit", []),
        // Pure.
        pure("ChunkModel", []),
        pure("ErofsFormat", ["ChunkModel"]),
        pure("LayerFormat", ["ChunkModel", "ErofsFormat"]),
        pure("OCISpec", ["ChunkModel"]),
        pure("Membership", ["ChunkModel"]),
        pure("ContentIndex", ["ChunkModel"]),
        pure("ChunkResolution", ["ChunkModel", "ContentIndex"], containers),
        pure("Spans", ["ChunkModel", "ChunkResolution"], containers),
        // One foreign interface each.
        module("LinuxSystem", ["CLinux"]),
        module("PreContent", ["CLinux", "ChunkModel", "LinuxSystem"]),
        module("FileTrees", ["ChunkModel", "ErofsFormat", "LinuxSystem", "PreContent"]),
        module("Integrity", ["COpenSSL", "ChunkModel"]),
        module("Deflate", ["CIsal", "CZlib"]),
        module("Zstandard", ["CZstd", "ChunkModel"]),
        module("HTTPTransfer", ["CCurl", "LinuxSystem"], foundation, containers),
        module("HTTPServing", [], nio),
        module("PeerWire", ["ChunkModel", "Membership"], foundation, ["SwiftProtobuf"]),
        module(
            "PeerTransport", ["CTLS", "ChunkModel", "HTTPServing", "HTTPTransfer", "LinuxSystem"], foundation, nio,
            ["NIOSSL", "NIOTLS"]),
        module("Catalogue", ["ChunkModel", "LinuxSystem"], foundation, ["GRDB"]),
        // Services.
        module(
            "ChunkStore", ["ChunkModel", "Integrity", "LayerFormat", "LinuxSystem", "PreContent", "Zstandard"]),
        module(
            "RegistryClient", ["ChunkModel", "OCISpec", "Integrity", "HTTPTransfer", "LinuxSystem"], foundation,
            ["TOMLKit", "Yams"]),
        module(
            "ImageBuild",
            [
                "ChunkModel", "Deflate", "ErofsFormat", "HTTPTransfer", "Integrity", "LayerFormat", "LinuxSystem",
                "OCISpec", "RegistryClient", "Zstandard",
            ], foundation),
        module(
            "Settings", ["ChunkModel", "HTTPTransfer", "OCISpec", "RegistryClient"], foundation, ["Yams"]),
        module(
            "Telemetry", ["ChunkModel", "HTTPServing", "LinuxSystem"], foundation, nio,
            ["CoreMetrics", "Logging", "Metrics"]),
        module(
            "ControlAPI", ["ChunkModel", "HTTPServing", "HTTPTransfer", "LinuxSystem"], foundation, nio, ["Logging"]),
        module(
            "PeerExchange", ["CLinux", "ChunkModel", "HTTPTransfer", "LinuxSystem", "PeerTransport"], foundation, nio),
        module(
            "Issuer",
            ["ChunkModel", "HTTPServing", "HTTPTransfer", "Integrity", "LinuxSystem", "PeerTransport", "Telemetry"],
            foundation, nio, ["Crypto", "Logging", "NIOSSL", "SwiftASN1", "X509"]),
        module("DevelopmentPKI", ["ChunkModel", "LinuxSystem", "PeerTransport"], foundation),
        module(
            "ClusterSimulator",
            [
                "ChunkModel", "Membership", "PeerWire", "ContentIndex", "ChunkResolution", "HTTPServing",
                "HTTPTransfer", "PeerTransport", "PeerExchange",
            ], containers),
        // Composition.
        module("Keeping", ["CLinux", "ChunkModel", "ChunkStore", "LinuxSystem", "PreContent"]),
        module("ContainerFiles", ["ChunkModel", "ChunkStore", "Keeping", "LinuxSystem"]),
        module(
            "Gate",
            [
                "CLinux", "ChunkModel", "ErofsFormat", "FileTrees", "Integrity", "LayerFormat", "LinuxSystem",
                "PreContent", "ChunkStore", "ContainerFiles", "Keeping",
            ]),
        // chunkd.
        module(
            "NodeBase",
            [
                "CCommit", "ChunkModel", "ChunkResolution", "ControlAPI", "HTTPServing", "LinuxSystem",
                "RegistryClient",
                "Settings", "Spans", "Telemetry",
            ], containers, nio, ["Logging"]),
        module(
            "Fetching",
            [
                "CLinux", "Catalogue", "ChunkModel", "ChunkResolution", "ControlAPI", "HTTPTransfer", "Integrity",
                "LinuxSystem", "NodeBase", "OCISpec", "PeerTransport", "RegistryClient", "Spans", "Telemetry",
                "Zstandard",
            ], ["Logging"]),
        module("Stores", ["ChunkModel", "ChunkResolution", "Fetching", "HTTPTransfer", "OCISpec"]),
        module(
            "Cluster",
            [
                "CLinux", "Catalogue", "ChunkModel", "ChunkResolution", "ContentIndex", "ControlAPI", "Fetching",
                "HTTPServing", "HTTPTransfer", "Integrity", "LinuxSystem", "Membership", "NodeBase", "OCISpec",
                "PeerExchange", "PeerTransport", "PeerWire", "Settings", "Spans", "Telemetry",
            ], nio, ["Logging"]),
        module(
            "LazyIndex",
            [
                "ChunkModel", "Deflate", "ErofsFormat", "HTTPTransfer", "Integrity", "LayerFormat", "LinuxSystem",
                "NodeBase", "OCISpec", "RegistryClient", "Telemetry", "Zstandard",
            ]),
        module(
            "Images",
            [
                "CLinux", "Catalogue", "ChunkModel", "ChunkResolution", "Cluster", "ControlAPI", "ErofsFormat",
                "Fetching",
                "HTTPTransfer", "Integrity", "LayerFormat", "LazyIndex", "LinuxSystem", "NodeBase", "OCISpec",
                "RegistryClient", "Settings", "Telemetry", "Zstandard",
            ], ["Logging"]),
        module(
            "Mirror",
            [
                "ChunkModel", "Cluster", "ControlAPI", "HTTPServing", "HTTPTransfer", "Integrity", "LinuxSystem",
                "NodeBase", "OCISpec", "RegistryClient", "Settings", "Telemetry",
            ], nio, ["Logging"]),
        module(
            "Agent",
            [
                "Catalogue", "ChunkModel", "ChunkResolution", "Cluster", "ControlAPI", "Fetching", "HTTPServing",
                "HTTPTransfer", "Images", "Issuer", "LazyIndex", "LinuxSystem", "Mirror", "NodeBase", "OCISpec",
                "PeerExchange", "PeerTransport",
                "RegistryClient", "Settings", "Spans", "Stores", "Telemetry",
            ], ["ArgumentParser", "Logging"]),
        module(
            "Snapshotter", ["Catalogue", "ChunkModel", "LinuxSystem", "Telemetry"], nio,
            ["ArgumentParser", "NIOHPACK", "NIOHTTP2", "SwiftProtobuf", "Logging"]),
        module(
            "ImageFiles",
            [
                "ChunkModel", "ErofsFormat", "ImageBuild", "Integrity", "LayerFormat", "LazyIndex", "LinuxSystem",
                "NodeBase", "OCISpec", "RegistryClient", "Zstandard",
            ]),
        module(
            "Terminal",
            ["ChunkModel", "ControlAPI", "ImageBuild", "LinuxSystem", "OCISpec", "RegistryClient", "Settings"],
            foundation, ["ArgumentParser", "Dispatch"]),
        module(
            "NodeSetup",
            [
                "CLinux", "ChunkModel", "ControlAPI", "DevelopmentPKI", "HTTPTransfer", "Integrity", "LinuxSystem",
                "OCISpec", "PeerTransport", "PreContent", "RegistryClient", "Settings", "Terminal",
            ], foundation, ["ArgumentParser"]),
        module(
            "ControlTool",
            [
                "ChunkModel", "ControlAPI", "ErofsFormat", "ImageBuild", "ImageFiles", "Integrity", "LazyIndex",
                "LinuxSystem", "NodeBase", "NodeSetup", "OCISpec", "RegistryClient", "Settings", "Terminal",
            ], foundation, ["ArgumentParser"]),
        // Executables.
        module("chunkgate", ["Gate"]),
        module("chunkd", ["Agent", "CNoLocales", "ControlTool"]),
        module("chunksnap", ["CNoLocales", "Snapshotter"]),
        module("chunkctl", []),
        module("chunksim", ["ClusterSimulator", "LinuxSystem"], foundation, ["ArgumentParser"]),
        // For tests.
        module("TestSupport", ["CLinux", "ChunkModel", "LinuxSystem", "Integrity"], foundation, ["Testing"]),
        module(
            "PeerTestSupport", ["ChunkModel", "LinuxSystem", "PeerTransport", "DevelopmentPKI", "TestSupport"],
            foundation, nio),
        module(
            "ContainerTestSupport", ["Snapshotter"], foundation, nio, ["NIOHPACK", "NIOHTTP2", "SwiftProtobuf"]),
    ]

    static func module(_ name: String) -> Module? { table.first { $0.name == name } }

    /// Modules imported by a Swift source text, with the line of each: `import X`, `package import X`,
    /// `@preconcurrency import struct X.Y`.
    static func imports(of text: String) -> [(module: String, line: Int)] {
        var found: [(module: String, line: Int)] = []
        for (number, line) in text.split(separator: "\n", omittingEmptySubsequences: false).enumerated() {
            var words = line.split(whereSeparator: { $0 == " " || $0 == "\t" }).map(String.init)
            while let first = words.first,
                first.hasPrefix("@") || ["package", "public", "internal", "private", "fileprivate"].contains(first)
            { words.removeFirst() }
            guard words.first == "import", words.count > 1 else { continue }
            words.removeFirst()
            if ["struct", "class", "enum", "protocol", "func", "typealias", "let", "var"].contains(words[0]),
                words.count > 1
            {
                words.removeFirst()
            }
            // Anything else is a line of another language in a string.
            guard words.count == 1, words[0].allSatisfy({ $0.isLetter || $0.isNumber || $0 == "_" || $0 == "." }) else {
                continue
            }
            found.append((String(words[0].prefix { $0 != "." }), number + 1))
        }
        return found
    }

    /// The library and executable targets that a package manifest declares by `ours(…)` and `executable(…)`: name and
    /// all words of its dependencies.
    static func targets(inManifest text: String) -> [(name: String, dependencies: [String])] {
        var found: [(name: String, dependencies: [String])] = []
        for call in ["        ours(", "        executable("] {
            var rest = text[...]
            while let start = rest.firstRange(of: call) {
                rest = rest[start.upperBound...]
                var depth = 1
                let body = rest.prefix { character in
                    depth += character == "(" ? 1 : character == ")" ? -1 : 0
                    return depth > 0
                }
                let strings = body.split(separator: "\"", omittingEmptySubsequences: false)
                let words = stride(from: 1, to: strings.count, by: 2).map { String(strings[$0]) }
                if let name = words.first { found.append((name, Array(words.dropFirst()))) }
            }
        }
        return found
    }

    /// Imports of one file of `module` that the table does not allow.
    static func forbiddenImports(in text: String, of module: Module, file: String) -> [Finding] {
        imports(of: text).filter { !module.ours.contains($0.module) && !module.foreign.contains($0.module) }
            .map { Finding(file: file, line: $0.line, what: "\(module.name) may not import \($0.module)") }
    }

    /// Names that make a pure module depend on the world without an import: clocks, chance, concurrency.
    static func impurities(in text: String, file: String) -> [Finding] {
        let words = [
            "ContinuousClock", "SuspendingClock", "SystemRandomNumberGenerator", "async", "await", "Task",
            "DispatchQueue", "Date",
        ]
        var found: [Finding] = []
        for (number, line) in text.split(separator: "\n", omittingEmptySubsequences: false).enumerated() {
            let code = Tidiness.withoutCommentOrStrings(line)
            let tokens = code.split { !($0.isLetter || $0.isNumber || $0 == "_") }.map(String.init)
            for word in words where tokens.contains(word) {
                found.append(Finding(file: file, line: number + 1, what: "a pure module uses \(word)"))
            }
        }
        return found
    }
}

// swift-tools-version: 6.2
import PackageDescription

// One settings array for every target of ours: Swift 6 mode, warnings are errors.
let strict: [SwiftSetting] = [
    .enableUpcomingFeature("ExistentialAny"),
    .enableUpcomingFeature("MemberImportVisibility"),
    .treatAllWarnings(as: .error),
]

/// Modules whose loops over bytes make most of the work of tests. They are optimised in debug builds too.
let busy: Set = [
    "TestSupport", "ChunkModel", "ContentIndex", "Membership", "ClusterSimulator", "LayerFormat", "ErofsFormat",
    "ImageBuild", "Deflate",
]

/// The folders of Sources, and the modules in each.
let folders = [
    "Programs": ["chunkctl", "chunkd", "chunkgate", "chunksim", "chunksnap"],
    "Gate": ["Gate", "Keeping", "ContainerFiles", "ChunkStore", "FileTrees", "PreContent"],
    "Node": [
        "Agent", "NodeBase", "Fetching", "Stores", "Cluster", "Images", "LazyIndex", "Mirror", "Snapshotter",
        "RegistryClient", "PeerTransport", "PeerExchange", "Catalogue", "ControlAPI", "Settings", "Telemetry",
        "Issuer",
    ],
    "Core": [
        "ChunkModel", "OCISpec", "ErofsFormat", "LayerFormat", "Membership", "ContentIndex", "ChunkResolution", "Spans",
        "PeerWire",
    ],
    "System": ["LinuxSystem", "HTTPTransfer", "HTTPServing", "Integrity", "Deflate", "Zstandard"],
    "Tools": [
        "ControlTool", "NodeSetup", "Terminal", "ImageBuild", "ImageFiles", "DevelopmentPKI", "ClusterSimulator",
    ],
    "C": ["CLinux", "CCurl", "CCurlSystem", "CTLS", "COpenSSL", "CIsal", "CZlib", "CZstd", "CNoLocales", "CCommit"],
]
/// Where a module is. What only tests use is in Tests/Support.
func path(_ name: String) -> String {
    folders.first { $0.value.contains(name) }.map { "Sources/\($0.key)/\(name)" } ?? "Tests/Support/\(name)"
}

/// A library or executable target of ours, with the shared settings.
func ours(_ name: String, _ dependencies: [Target.Dependency] = [], exclude: [String] = []) -> Target {
    .target(
        name: name, dependencies: dependencies, path: path(name), exclude: exclude,
        swiftSettings: strict + (busy.contains(name) ? [.unsafeFlags(["-O"], .when(configuration: .debug))] : []))
}
func executable(
    _ name: String, _ dependencies: [Target.Dependency], linkerSettings: [LinkerSetting]? = nil
) -> Target {
    .executableTarget(
        name: name, dependencies: dependencies, path: path(name), swiftSettings: strict, linkerSettings: linkerSettings)
}
func tests(_ name: String, _ dependencies: [Target.Dependency]) -> Target {
    .testTarget(name: name, dependencies: dependencies, swiftSettings: strict)
}

let staticExecutable: [LinkerSetting] = [.unsafeFlags(["-static-executable"], .when(configuration: .release))]

let nio: [Target.Dependency] = [
    .product(name: "NIOCore", package: "swift-nio"),
    .product(name: "NIOPosix", package: "swift-nio"),
    .product(name: "NIOHTTP1", package: "swift-nio"),
]
let logging: Target.Dependency = .product(name: "Logging", package: "swift-log")
let nioSSL: Target.Dependency = .product(name: "NIOSSL", package: "swift-nio-ssl")
let protobuf: Target.Dependency = .product(name: "SwiftProtobuf", package: "swift-protobuf")
let deque: Target.Dependency = .product(name: "DequeModule", package: "swift-collections")
let heap: Target.Dependency = .product(name: "HeapModule", package: "swift-collections")
let http2: [Target.Dependency] = [
    .product(name: "NIOHPACK", package: "swift-nio-http2"),
    .product(name: "NIOHTTP2", package: "swift-nio-http2"),
]
let argumentParser: Target.Dependency = .product(name: "ArgumentParser", package: "swift-argument-parser")

let package = Package(
    name: "chunkd",
    products: [
        .executable(name: "chunkgate", targets: ["chunkgate"]),
        .executable(name: "chunkd", targets: ["chunkd"]),
        .executable(name: "chunksnap", targets: ["chunksnap"]),
        .executable(name: "chunkctl", targets: ["chunkctl"]),
        .executable(name: "chunksim", targets: ["chunksim"]),
    ],
    dependencies: [
        .package(url: "https://github.com/apple/swift-nio", exact: "2.101.2"),
        .package(url: "https://github.com/apple/swift-nio-http2", exact: "1.46.0"),
        .package(url: "https://github.com/apple/swift-nio-ssl", exact: "2.37.6"),
        .package(url: "https://github.com/apple/swift-protobuf", exact: "1.39.0"),
        .package(url: "https://github.com/apple/swift-log", exact: "1.16.2"),
        .package(url: "https://github.com/apple/swift-argument-parser", exact: "1.8.2"),
        .package(url: "https://github.com/apple/swift-collections", exact: "1.6.0"),
        .package(url: "https://github.com/apple/swift-certificates", exact: "1.21.1"),
        .package(url: "https://github.com/LebJe/TOMLKit", exact: "0.6.0"),
        .package(url: "https://github.com/groue/GRDB.swift", exact: "7.10.0"),
        .package(url: "https://github.com/jpsim/Yams", exact: "6.2.2"),
    ],
    targets: [
        // C shims, one a foreign interface.
        .target(name: "CLinux", path: path("CLinux")),
        .systemLibrary(
            name: "CCurlSystem", path: path("CCurlSystem"), pkgConfig: "libcurl",
            providers: [.apt(["libcurl4-openssl-dev"])]),
        .target(name: "CCurl", dependencies: ["CCurlSystem"], path: path("CCurl")),
        .target(
            name: "CTLS", path: path("CTLS"), linkerSettings: [.linkedLibrary("ssl"), .linkedLibrary("crypto")]),
        .systemLibrary(
            name: "COpenSSL", path: path("COpenSSL"), pkgConfig: "libcrypto", providers: [.apt(["libssl-dev"])]),
        .target(name: "CNoLocales", path: path("CNoLocales")),
        .target(name: "CCommit", path: path("CCommit")),
        .systemLibrary(
            name: "CIsal", path: path("CIsal"), pkgConfig: "libisal", providers: [.apt(["libisal-dev"])]),
        .systemLibrary(
            name: "CZlib", path: path("CZlib"), pkgConfig: "zlib", providers: [.apt(["zlib1g-dev"])]),
        .systemLibrary(
            name: "CZstd", path: path("CZstd"), pkgConfig: "libzstd", providers: [.apt(["libzstd-dev"])]),

        // Pure: values, codecs and state machines. No Foundation, no clock, no I/O.
        ours("ChunkModel"),
        ours("ErofsFormat", ["ChunkModel"]),
        ours("LayerFormat", ["ChunkModel", "ErofsFormat"]),
        ours("OCISpec", ["ChunkModel"]),
        ours("Membership", ["ChunkModel"]),
        ours("ContentIndex", ["ChunkModel"]),
        ours("ChunkResolution", ["ChunkModel", "ContentIndex", deque, heap]),
        ours("Spans", ["ChunkModel", "ChunkResolution", deque]),

        // One foreign interface each.
        ours("LinuxSystem", ["CLinux"]),
        ours("PreContent", ["CLinux", "ChunkModel", "LinuxSystem"]),
        ours("FileTrees", ["ChunkModel", "ErofsFormat", "LinuxSystem", "PreContent"]),
        ours("Integrity", ["COpenSSL", "ChunkModel"]),
        ours("Deflate", ["CIsal", "CZlib"]),
        ours("Zstandard", ["CZstd", "ChunkModel"]),
        ours("HTTPTransfer", ["CCurl", "LinuxSystem", deque]),
        ours("HTTPServing", nio),
        ours("PeerWire", ["ChunkModel", "Membership", protobuf], exclude: ["Protos"]),
        ours("PeerTransport", ["CTLS", "ChunkModel", "HTTPServing", "HTTPTransfer", "LinuxSystem", nioSSL] + nio),
        ours("Catalogue", ["ChunkModel", "LinuxSystem", .product(name: "GRDB", package: "GRDB.swift")]),

        // Services.
        ours(
            "ChunkStore",
            ["ChunkModel", "Integrity", "LayerFormat", "LinuxSystem", "PreContent", "Zstandard"]),
        ours(
            "RegistryClient",
            [
                "ChunkModel", "OCISpec", "Integrity", "HTTPTransfer", "LinuxSystem",
                .product(name: "TOMLKit", package: "TOMLKit"), .product(name: "Yams", package: "Yams"),
            ]),
        ours(
            "ImageBuild",
            [
                "ChunkModel", "Deflate", "ErofsFormat", "HTTPTransfer", "Integrity", "LayerFormat", "LinuxSystem",
                "OCISpec", "RegistryClient", "Zstandard",
            ]),
        ours(
            "Settings",
            ["ChunkModel", "HTTPTransfer", "OCISpec", "RegistryClient", .product(name: "Yams", package: "Yams")]),
        ours("Telemetry", ["ChunkModel", "HTTPServing", "LinuxSystem", logging] + nio),
        ours("ControlAPI", ["ChunkModel", "HTTPServing", "HTTPTransfer", "LinuxSystem", logging] + nio),

        ours("PeerExchange", ["CLinux", "ChunkModel", "HTTPTransfer", "LinuxSystem", "PeerTransport"] + nio),
        // Not a product: Benchmarks/peers/run builds and runs it.
        .executableTarget(
            name: "peerbench",
            dependencies: [
                "ChunkModel", "DevelopmentPKI", "HTTPTransfer", "LinuxSystem", "PeerExchange", "PeerTransport",
            ] + nio, path: "Benchmarks/peers/peerbench", swiftSettings: strict),
        ours(
            "Snapshotter",
            ["Catalogue", "ChunkModel", "LinuxSystem", "Telemetry", argumentParser, logging, protobuf] + http2 + nio,
            exclude: ["Protos"]),
        ours(
            "Issuer",
            [
                "ChunkModel", "HTTPServing", "HTTPTransfer", "Integrity", "LinuxSystem", "PeerTransport", "Telemetry",
                logging, nioSSL, .product(name: "X509", package: "swift-certificates"),
            ] + nio),
        ours("DevelopmentPKI", ["ChunkModel", "LinuxSystem", "PeerTransport"]),
        ours(
            "ClusterSimulator",
            [
                "ChunkModel", "Membership", "PeerWire", "ContentIndex", "ChunkResolution",
                "HTTPServing", "HTTPTransfer", "PeerTransport", "PeerExchange", heap,
            ]),

        // Composition.
        ours("Keeping", ["CLinux", "ChunkModel", "ChunkStore", "LinuxSystem", "PreContent"]),
        ours("ContainerFiles", ["ChunkModel", "ChunkStore", "Keeping", "LinuxSystem"]),
        ours(
            "Gate",
            [
                "ChunkModel", "ErofsFormat", "FileTrees", "Integrity", "LayerFormat", "LinuxSystem", "PreContent",
                "ChunkStore", "ContainerFiles", "Keeping",
            ]),
        ours(
            "NodeBase",
            [
                "CCommit", "ChunkModel", "ChunkResolution", "ControlAPI", "HTTPServing", "LinuxSystem",
                "RegistryClient",
                "Settings", "Spans", "Telemetry", deque, logging,
            ] + nio),
        ours(
            "Fetching",
            [
                "CLinux", "Catalogue", "ChunkModel", "ChunkResolution", "ControlAPI", "HTTPTransfer", "Integrity",
                "LinuxSystem", "NodeBase", "OCISpec", "PeerTransport", "RegistryClient", "Spans", "Telemetry",
                "Zstandard", logging,
            ]),
        ours(
            "LazyIndex",
            [
                "ChunkModel", "Deflate", "ErofsFormat", "HTTPTransfer", "Integrity", "LayerFormat", "LinuxSystem",
                "NodeBase", "OCISpec", "RegistryClient", "Telemetry", "Zstandard",
            ]),
        ours("Stores", ["ChunkModel", "ChunkResolution", "Fetching", "HTTPTransfer", "OCISpec"]),
        ours(
            "Cluster",
            [
                "CLinux", "Catalogue", "ChunkModel", "ChunkResolution", "ContentIndex", "ControlAPI", "Fetching",
                "HTTPServing", "HTTPTransfer", "Integrity", "LinuxSystem", "Membership", "NodeBase", "OCISpec",
                "PeerExchange", "PeerTransport", "PeerWire", "Settings", "Spans", "Telemetry", logging,
            ] + nio),
        ours(
            "Images",
            [
                "CLinux", "Catalogue", "ChunkModel", "ChunkResolution", "Cluster", "ControlAPI", "ErofsFormat",
                "Fetching",
                "HTTPTransfer", "Integrity", "LayerFormat", "LazyIndex", "LinuxSystem", "NodeBase", "OCISpec",
                "RegistryClient", "Settings", "Telemetry", "Zstandard", logging,
            ]),
        ours(
            "Mirror",
            [
                "ChunkModel", "Cluster", "ControlAPI", "HTTPServing", "HTTPTransfer", "Integrity", "LinuxSystem",
                "NodeBase", "OCISpec", "RegistryClient", "Settings", "Telemetry", logging,
            ] + nio),
        ours(
            "Agent",
            [
                "Catalogue", "ChunkModel", "ChunkResolution", "Cluster", "ControlAPI", "Fetching", "HTTPServing",
                "HTTPTransfer", "Images", "Issuer", "LazyIndex", "LinuxSystem", "Mirror", "NodeBase", "OCISpec",
                "PeerExchange", "PeerTransport", "RegistryClient", "Settings", "Spans", "Stores", "Telemetry", logging,
                argumentParser,
            ]),
        ours(
            "ImageFiles",
            [
                "ChunkModel", "ErofsFormat", "ImageBuild", "Integrity", "LayerFormat", "LazyIndex", "LinuxSystem",
                "NodeBase", "OCISpec", "RegistryClient", "Zstandard",
            ]),
        ours(
            "Terminal",
            [
                "ChunkModel", "ControlAPI", "ImageBuild", "LinuxSystem", "OCISpec", "RegistryClient", "Settings",
                argumentParser,
            ]),
        ours(
            "NodeSetup",
            [
                "CLinux", "ChunkModel", "ControlAPI", "DevelopmentPKI", "HTTPTransfer", "Integrity", "LinuxSystem",
                "OCISpec", "PeerTransport", "PreContent", "RegistryClient", "Settings", "Terminal", argumentParser,
            ]),
        ours(
            "ControlTool",
            [
                "ChunkModel", "ControlAPI", "ErofsFormat", "ImageBuild", "ImageFiles", "Integrity", "LazyIndex",
                "LinuxSystem", "NodeBase", "NodeSetup", "OCISpec", "RegistryClient", "Settings", "Terminal",
                argumentParser,
            ]),

        // Executables: a few lines each.
        // Programs that a pod puts onto its node need nothing of the host: no loader, no library, so one file serves any
        // distribution.
        executable("chunkgate", ["Gate"], linkerSettings: staticExecutable),
        executable("chunksnap", ["Snapshotter", "CNoLocales"], linkerSettings: staticExecutable),
        executable("chunkd", ["Agent", "ControlTool", "CNoLocales"]),
        executable("chunkctl", []),
        executable("chunksim", ["ClusterSimulator", "LinuxSystem", argumentParser]),

        ours("TestSupport", ["CLinux", "ChunkModel", "LinuxSystem", "Integrity"]),
        tests("ChunkModelTests", ["ChunkModel", "TestSupport"]),
        tests("ErofsFormatTests", ["ErofsFormat", "ChunkModel", "LinuxSystem", "TestSupport"]),
        tests("LayerFormatTests", ["LayerFormat", "ErofsFormat", "ChunkModel", "LinuxSystem", "TestSupport"]),
        tests("OCISpecTests", ["OCISpec", "ChunkModel", "TestSupport"]),
        tests("ChunkResolutionTests", ["ChunkResolution", "ContentIndex", "ChunkModel", "Spans"]),
        ours("PeerTestSupport", ["ChunkModel", "DevelopmentPKI", "LinuxSystem", "PeerTransport", "TestSupport"] + nio),
        ours("ContainerTestSupport", ["Snapshotter", protobuf] + http2 + nio, exclude: ["Protos"]),
        .testTarget(
            name: "MembershipTests", dependencies: ["Membership", "ChunkModel", "TestSupport"],
            exclude: ["Transcripts"],
            swiftSettings: strict),
        tests("ContentIndexTests", ["ContentIndex", "ChunkModel", "TestSupport"]),
        tests("PeerWireTests", ["PeerWire", "Membership", "ChunkModel", "TestSupport"]),
        tests(
            "PeerTransportTests",
            ["PeerTransport", "PeerTestSupport", "DevelopmentPKI", "HTTPTransfer", "ChunkModel", "TestSupport", nioSSL]
                + nio),
        tests(
            "PeerExchangeTests",
            [
                "PeerExchange", "PeerTestSupport", "PeerTransport", "DevelopmentPKI", "HTTPTransfer", "ChunkModel",
                "LinuxSystem", "TestSupport",
            ] + nio),
        tests("SimulationTests", ["ClusterSimulator", "Membership", "PeerWire", "ChunkModel", "TestSupport"]),
        tests("LinuxSystemTests", ["LinuxSystem", "TestSupport"]),
        tests("IntegrityTests", ["Integrity", "ChunkModel"]),
        tests("ZstandardTests", ["Zstandard", "ChunkModel", "TestSupport"]),
        tests("DeflateTests", ["Deflate", "CZlib", "TestSupport"]),
        tests("HTTPTransferTests", ["HTTPTransfer", "LinuxSystem", "TestSupport"]),
        tests("HTTPServingTests", ["HTTPServing"] + nio),
        tests(
            "CatalogueTests",
            ["Catalogue", "ChunkModel", "LinuxSystem", .product(name: "GRDB", package: "GRDB.swift")]),
        tests(
            "ChunkStoreTests", ["ChunkStore", "ChunkModel", "Integrity", "LinuxSystem", "PreContent", "TestSupport"]),
        tests(
            "RegistryClientTests",
            ["RegistryClient", "HTTPTransfer", "OCISpec", "ChunkModel", "Integrity", "LinuxSystem", "TestSupport"]),
        tests(
            "ImageBuildTests",
            [
                "ImageBuild", "ChunkModel", "ErofsFormat", "OCISpec", "Integrity", "Zstandard", "LinuxSystem",
                "RegistryClient", "TestSupport",
            ]),
        tests(
            "SnapshotterTests",
            [
                "Snapshotter", "chunksnap", "Catalogue", "ChunkModel", "ContainerTestSupport", "Integrity",
                "LinuxSystem",
                "TestSupport", logging, protobuf,
            ] + nio),
        tests(
            "MirrorTests",
            ["Mirror", "ChunkModel", "HTTPServing", "HTTPTransfer", "Integrity", "LinuxSystem", "TestSupport"] + nio),
        tests(
            "IssuerTests",
            [
                "Issuer", "chunkd", "ChunkModel", "HTTPServing", "HTTPTransfer", "LinuxSystem", "PeerTestSupport",
                "PeerTransport", "TestSupport", logging,
            ] + nio),
        tests("SettingsTests", ["RegistryClient", "Settings"]),
        tests("TelemetryTests", ["HTTPServing", "LinuxSystem", "Telemetry", logging] + nio),
        tests("ControlAPITests", ["ControlAPI", "ChunkModel", logging] + nio),
        tests("GateTests", ["Gate", "Keeping"]),
        tests(
            "AgentTests",
            [
                "Agent", "Cluster", "Fetching", "Images", "Mirror", "NodeBase", "chunkd", "Catalogue", "ChunkModel",
                "ControlAPI", "DevelopmentPKI", "HTTPTransfer", "Integrity", "LazyIndex",
                "LinuxSystem", "OCISpec", "PeerTestSupport", "PeerTransport", "RegistryClient", "Settings",
                "Telemetry", "TestSupport", "Zstandard", logging,
            ]),
        tests(
            "ControlToolTests",
            [
                "ControlTool", "ControlAPI", "ChunkModel", "ErofsFormat", "ImageFiles", "LayerFormat", "LinuxSystem",
                "NodeBase", "NodeSetup", "RegistryClient", "Terminal", "TestSupport", "chunkctl", "chunkd", logging,
            ] + nio),
        tests("TestSupportTests", ["TestSupport", "LinuxSystem"]),
        tests("RepositoryTests", []),
        tests(
            "KernelTests",
            [
                "chunkgate", "chunksnap", "ChunkModel", "ContainerTestSupport", "DevelopmentPKI", "ErofsFormat",
                "FileTrees", "Integrity", "LayerFormat", "LinuxSystem", "PeerTransport", "PreContent", "Snapshotter",
                "TestSupport", "Zstandard", protobuf,
            ]),
        tests(
            "EndToEndTests",
            [
                "chunkgate", "chunkd", "chunksnap", "chunkctl", "ChunkModel", "ContainerTestSupport", "ControlAPI",
                "DevelopmentPKI", "ErofsFormat", "Integrity", "LayerFormat", "LinuxSystem", "OCISpec", "Snapshotter",
                "TestSupport",
            ]),
    ],
    swiftLanguageModes: [.v6]
)

// swift-tools-version: 6.2
import Foundation
import PackageDescription

// One settings array for every target of ours: Swift 6 mode, warnings are errors.
let strict: [SwiftSetting] = [
    .enableUpcomingFeature("ExistentialAny"),
    .enableUpcomingFeature("MemberImportVisibility"),
    .treatAllWarnings(as: .error),
]

/// The tests link the same optimized objects as the programs that ship, so those keep their internal symbols.
let testable: [SwiftSetting] = [.unsafeFlags(["-enable-testing"], .when(configuration: .release))]
/// Optimizing the tests themselves would take longer than it saves. A separate process for a module's interface would
/// expand the macros a second time.
let unoptimized: [SwiftSetting] = [
    .unsafeFlags(["-Onone", "-no-emit-module-separately-wmo"], .when(configuration: .release))
]
/// Lets the linker drop unused functions. By default it must keep all public ones, and with `testable` all internal ones.
let strippable: [SwiftSetting] = [
    .unsafeFlags(
        ["-Xfrontend", "-internalize-at-link", "-Xfrontend", "-function-sections"], .when(configuration: .release))
]

/// Modules whose loops over bytes make most of the work of tests. They are optimised in debug builds too.
let busy: Set = [
    "TestSupport", "ChunkCore", "Gossip", "ClusterSimulator", "ImageFormat", "ImageBuild", "Deflate", "RetentionPlan",
]
/// Modules without loops over file data. scripts/check-size has the budget of the programs.
let small: Set = [
    "NodePlan", "Installer", "Watchdog", "ChartPrograms", "Snapshotter", "Containerd", "Agent", "ControlAPI",
    "Settings", "Downloads", "ImageState", "LayerPulls", "Access", "Prefetching", "Eviction", "Images", "Indexer",
    "Issuer", "PKI", "Kubernetes", "Catalogue",
]

/// Where a module is: in one of the folders of Sources, or in Tests/Support if only tests use it.
func path(_ name: String) -> String {
    let folders: [String] = ["C", "Core", "System", "Gate", "Node", "Snapshotter", "Tools", "Programs"]
    return folders.map { "Sources/\($0)/\(name)" }
        .first { FileManager.default.fileExists(atPath: "\(Context.packageDirectory)/\($0)/.") }
        ?? "Tests/Support/\(name)"
}

/// A library or executable target of ours, with the shared settings.
func ours(_ name: String, _ dependencies: [Target.Dependency] = [], exclude: [String] = []) -> Target {
    .target(
        name: name, dependencies: dependencies, path: path(name), exclude: exclude,
        swiftSettings: strict + testable + strippable
            + (busy.contains(name) ? [.unsafeFlags(["-O"], .when(configuration: .debug))] : [])
            + (small.contains(name) ? [.unsafeFlags(["-Osize"], .when(configuration: .release))] : []))
}
func executable(
    _ name: String, _ dependencies: [Target.Dependency], linkerSettings: [LinkerSetting] = []
) -> Target {
    .executableTarget(
        name: name, dependencies: dependencies, path: path(name), swiftSettings: strict,
        linkerSettings: staticRuntime + foldedCode + linkerSettings)
}
func tests(_ name: String, _ dependencies: [Target.Dependency], exclude: [String] = []) -> Target {
    .testTarget(
        name: name, dependencies: dependencies, path: "Tests/Swift/\(name)", exclude: exclude,
        swiftSettings: strict + unoptimized)
}
/// Fixtures that several test targets share. Those that expose a module's internal types need `@testable import`.
func support(_ name: String, _ dependencies: [Target.Dependency], exclude: [String] = []) -> Target {
    .target(
        name: name, dependencies: dependencies, path: path(name), exclude: exclude,
        swiftSettings: strict + testable + unoptimized, linkerSettings: [.unsafeFlags(["-use-ld=lld"])])
}

/// The programs contain the Swift runtime. `--static-swift-stdlib` would apply to the tests too, and the testing library
/// has no static build. A test target must not depend on a program, because it would inherit these flags.
let staticRuntime: [LinkerSetting] = [.unsafeFlags(["-static-stdlib"], .when(configuration: .release))]
/// What Foundation's static libraries need. The objects name only the shared ones, against which they were compiled.
let staticFoundation: [LinkerSetting] = [
    .unsafeFlags(
        [
            "--start-group", "-lCoreFoundation", "-l_FoundationCShims", "-l_FoundationCollections", "-l_FoundationICU",
            "-lswiftSynchronization", "-lswiftCore", "-lstdc++", "--end-group",
        ].flatMap { ["-Xlinker", $0] }, .when(configuration: .release))
]
let staticExecutable: [LinkerSetting] = [.unsafeFlags(["-static-executable"], .when(configuration: .release))]
/// With a static runtime, Swift exports every public symbol for plugins. There are none, and the names take megabytes.
let noExports: [LinkerSetting] = [.unsafeFlags(["-Xlinker", "--no-export-dynamic"], .when(configuration: .release))]
/// Identical functions are stored once, unless their addresses are taken.
let foldedCode: [LinkerSetting] = [.unsafeFlags(["-Xlinker", "--icf=safe"], .when(configuration: .release))]
/// For a program in C. Swift's start-up object would bring in the whole runtime.
let noSwiftStart: [LinkerSetting] = [.unsafeFlags(["-nostartfiles"])]

let argumentParser: Target.Dependency = .product(name: "ArgumentParser", package: "swift-argument-parser")
let deque: Target.Dependency = .product(name: "DequeModule", package: "swift-collections")
let grdb: Target.Dependency = .product(name: "GRDB", package: "GRDB.swift")
let heap: Target.Dependency = .product(name: "HeapModule", package: "swift-collections")
let hpack: Target.Dependency = .product(name: "NIOHPACK", package: "swift-nio-http2")
let http1: Target.Dependency = .product(name: "NIOHTTP1", package: "swift-nio")
let http2: Target.Dependency = .product(name: "NIOHTTP2", package: "swift-nio-http2")
let logging: Target.Dependency = .product(name: "Logging", package: "swift-log")
let nioCore: Target.Dependency = .product(name: "NIOCore", package: "swift-nio")
let nioPosix: Target.Dependency = .product(name: "NIOPosix", package: "swift-nio")
let nioSSL: Target.Dependency = .product(name: "NIOSSL", package: "swift-nio-ssl")
let nioTLS: Target.Dependency = .product(name: "NIOTLS", package: "swift-nio")
let protobuf: Target.Dependency = .product(name: "SwiftProtobuf", package: "swift-protobuf")
let toml: Target.Dependency = .product(name: "TOMLKit", package: "TOMLKit")
let yams: Target.Dependency = .product(name: "Yams", package: "Yams")

// The dependencies below are the import rules: a file may import only what its target lists. ImportTests checks that,
// and that Core is pure and chunkgate links nothing but the C library, libcrypto and zstd.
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
        .package(url: "https://github.com/apple/swift-protobuf", exact: "1.39.0", traits: []),
        .package(url: "https://github.com/apple/swift-log", exact: "1.16.2"),
        .package(url: "https://github.com/apple/swift-argument-parser", exact: "1.8.2"),
        .package(url: "https://github.com/apple/swift-collections", exact: "1.6.0"),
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
        .target(name: "CHashLanes", path: path("CHashLanes"), cSettings: [.unsafeFlags(["-O2"])]),
        .target(name: "CNoLocales", path: path("CNoLocales")),
        .target(name: "CSockets", path: path("CSockets")),
        .target(name: "CCommit", path: path("CCommit")),
        .target(name: "CWebPage", path: path("CWebPage")),
        .systemLibrary(
            name: "CIsal", path: path("CIsal"), pkgConfig: "libisal", providers: [.apt(["libisal-dev"])]),
        .systemLibrary(
            name: "CZlib", path: path("CZlib"), pkgConfig: "zlib", providers: [.apt(["zlib1g-dev"])]),
        .systemLibrary(
            name: "CZstd", path: path("CZstd"), pkgConfig: "libzstd", providers: [.apt(["libzstd-dev"])]),

        // Core: values, codecs and state machines. No Foundation, no clock, no I/O.
        ours("ChunkCore", []),
        ours("FairShare"),
        ours("OCISpec", ["ChunkCore"]),
        ours("ImageFormat", ["ChunkCore"]),
        ours("Gossip", ["ChunkCore"]),
        ours("RetentionPlan", ["ChunkCore", "Gossip"]),
        ours("NodePlan", ["ChunkCore"]),
        ours("FetchScheduling", ["ChunkCore", "FairShare", "Gossip", deque, heap]),

        // System: one external interface each.
        ours("LinuxSystem", ["CLinux"]),
        ours("Concurrency", ["FairShare", "LinuxSystem", deque]),
        ours("Integrity", ["CHashLanes", "COpenSSL", "ChunkCore"]),
        ours("Deflate", ["CIsal", "CZlib"]),
        ours("Zstandard", ["CZstd"]),
        ours("TOMLReading", ["ChunkCore", "NodePlan", toml]),
        ours("HTTPTransfer", ["CCurl", "ChunkCore", "FairShare", "LinuxSystem", deque]),
        ours("MirrorPort", ["CLinux", "CSockets", "LinuxSystem"]),
        ours("HTTPServing", ["FairShare", "LinuxSystem", http1, nioCore, nioPosix]),
        ours("Containerd", [http1, http2, nioCore, nioPosix, protobuf], exclude: ["Protos"]),

        // Gate: runs as root.
        ours("ReadInterception", ["CLinux", "ChunkCore", "LinuxSystem"]),
        ours(
            "Gate",
            ["CLinux", "ChunkCore", "ImageFormat", "Integrity", "LinuxSystem", "ReadInterception", "Zstandard"]),

        // Node: the agent, the issuer and the indexer, from the bottom up.
        ours("Catalogue", ["ChunkCore", "LinuxSystem", grdb]),
        ours(
            "RegistryClient",
            ["ChunkCore", "Concurrency", "HTTPTransfer", "Integrity", "LinuxSystem", "OCISpec", toml, yams]),
        ours(
            "Buckets",
            [
                "CIsal", "COpenSSL", "ChunkCore", "Concurrency", "HTTPTransfer", "Integrity", "LinuxSystem", "OCISpec",
                "RegistryClient", logging,
            ]),
        ours("Settings", ["ChunkCore", "HTTPTransfer", "LinuxSystem", "OCISpec", "RegistryClient", yams]),
        ours("Telemetry", ["ChunkCore", "Concurrency", "HTTPServing", "LinuxSystem", logging, nioCore]),
        ours(
            "ControlAPI", ["CCommit", "ChunkCore", "HTTPServing", "HTTPTransfer", logging, nioCore, nioPosix]),
        ours(
            "AgentTelemetry",
            [
                "ChunkCore", "ControlAPI", "FetchScheduling", "HTTPServing", "HTTPTransfer", "LinuxSystem",
                "RegistryClient", "Telemetry",
            ]),
        ours(
            "PeerNetwork",
            [
                "CLinux", "CTLS", "ChunkCore", "Concurrency", "Gossip", "HTTPServing", "HTTPTransfer", "LinuxSystem",
                "Zstandard", http1, nioCore, nioPosix, nioSSL, nioTLS, protobuf,
            ], exclude: ["GossipWire/Protos"]),
        ours("Kubernetes", ["ChunkCore", "Concurrency", "HTTPTransfer", "LinuxSystem"]),
        ours(
            "PKI",
            [
                "CTLS", "ChunkCore", "HTTPServing", "HTTPTransfer", "Integrity", "Kubernetes",
                "LinuxSystem", "PeerNetwork", "Telemetry", http1, logging, nioCore, nioPosix, nioSSL,
            ]),
        ours(
            "ChartPrograms",
            [
                "ChunkCore", "Concurrency", "ControlAPI", "HTTPServing", "HTTPTransfer", "Integrity", "Kubernetes",
                "LinuxSystem", "OCISpec", "PKI", "PeerNetwork", "Settings", "Telemetry", logging, nioCore,
            ]),
        ours(
            "Fetching",
            [
                "AgentTelemetry", "CLinux", "Catalogue", "ChunkCore", "Concurrency", "ControlAPI", "FetchScheduling",
                "HTTPTransfer", "Integrity", "LinuxSystem", "OCISpec", "RegistryClient", "Telemetry", "Zstandard",
                logging,
            ]),
        ours(
            "Cluster",
            [
                "AgentTelemetry", "CLinux", "COpenSSL", "Catalogue", "ChunkCore", "Concurrency", "ControlAPI",
                "FetchScheduling", "Fetching", "Gossip", "HTTPServing", "HTTPTransfer", "Integrity", "LinuxSystem",
                "OCISpec", "PeerNetwork", "RegistryClient", "Settings", "Telemetry", "Zstandard", logging, nioCore,
                nioPosix,
            ]),
        ours(
            "LazyIndex",
            [
                "AgentTelemetry", "ChunkCore", "Concurrency", "Deflate", "HTTPTransfer", "ImageFormat", "Integrity",
                "LinuxSystem", "OCISpec", "RegistryClient", "Telemetry", "Zstandard",
            ]),
        ours(
            "Downloads",
            [
                "CIsal", "ChunkCore", "Cluster", "Concurrency", "ControlAPI", "FetchScheduling", "Integrity",
                "LinuxSystem", "OCISpec", "RegistryClient", logging,
            ]),
        ours(
            "ImageState",
            [
                "AgentTelemetry", "Catalogue", "ChunkCore", "Cluster", "Concurrency", "ControlAPI", "Downloads",
                "FetchScheduling", "Fetching", "HTTPTransfer", "ImageFormat", "Integrity", "LazyIndex", "LinuxSystem",
                "OCISpec", "RegistryClient", "Telemetry", logging,
            ]),
        ours(
            "LayerPulls",
            [
                "AgentTelemetry", "Catalogue", "ChunkCore", "Cluster", "Concurrency", "ControlAPI", "Downloads",
                "FairShare", "FetchScheduling", "Fetching", "HTTPTransfer", "ImageFormat", "ImageState", "Integrity",
                "LazyIndex", "LinuxSystem", "OCISpec", "RegistryClient", "Telemetry", "Zstandard", logging,
            ]),
        ours(
            "Access",
            [
                "Catalogue", "ChunkCore", "Concurrency", "ControlAPI", "FetchScheduling", "Fetching", "HTTPTransfer",
                "ImageFormat", "ImageState", "Integrity", "LayerPulls", "LazyIndex", "LinuxSystem", "OCISpec",
                "RegistryClient", "Zstandard", logging,
            ]),
        ours(
            "Prefetching",
            [
                "AgentTelemetry", "Catalogue", "ChunkCore", "Cluster", "Concurrency", "ControlAPI", "FetchScheduling",
                "Fetching", "HTTPTransfer", "ImageState", "Integrity", "LayerPulls", "LinuxSystem", "OCISpec",
                "RegistryClient", "Settings", "Telemetry", logging,
            ]),
        ours(
            "Eviction",
            [
                "AgentTelemetry", "Catalogue", "ChunkCore", "Cluster", "Concurrency", "ControlAPI", "Downloads",
                "FetchScheduling", "Fetching", "ImageState", "LinuxSystem", "OCISpec", "Prefetching", "RegistryClient",
                "Settings", "Telemetry", logging,
            ]),
        ours(
            "Images",
            [
                "Access", "AgentTelemetry", "CLinux", "Catalogue", "ChunkCore", "Cluster", "Concurrency", "ControlAPI",
                "Downloads", "Eviction", "FairShare", "FetchScheduling", "Fetching", "Gossip", "HTTPTransfer",
                "ImageFormat", "ImageState", "Integrity", "LayerPulls", "LazyIndex", "LinuxSystem", "OCISpec",
                "Prefetching", "RegistryClient", "RetentionPlan", "Settings", "Telemetry", logging,
            ]),
        ours(
            "Mirror",
            [
                "AgentTelemetry", "ChunkCore", "Cluster", "Concurrency", "ControlAPI", "Downloads", "FetchScheduling",
                "HTTPServing", "HTTPTransfer", "Integrity", "LinuxSystem", "OCISpec", "RegistryClient", "Settings",
                "Telemetry", logging, nioCore,
            ]),
        ours(
            "Issuer",
            ["ControlAPI", "HTTPServing", "LinuxSystem", "PKI", "PeerNetwork", "Settings", "Telemetry", logging]),
        ours(
            "Indexer",
            [
                "AgentTelemetry", "Buckets", "ChunkCore", "Cluster", "Concurrency", "ControlAPI", "HTTPServing",
                "Issuer",
                "LazyIndex", "LinuxSystem", "PKI", "PeerNetwork", "RegistryClient", "Settings", "Telemetry",
                logging,
            ]),
        ours(
            "Agent",
            [
                "AgentTelemetry", "Buckets", "Catalogue", "ChartPrograms", "ChunkCore", "Cluster", "Concurrency",
                "ControlAPI",
                "Downloads", "Eviction", "FetchScheduling", "Fetching", "HTTPServing", "HTTPTransfer", "ImageState",
                "Images", "Indexer", "Integrity", "Issuer", "LayerPulls", "LazyIndex", "LinuxSystem", "Mirror",
                "OCISpec", "PKI",
                "PeerNetwork", "RegistryClient", "Settings", "Telemetry", argumentParser, logging, nioCore,
            ]),

        // Snapshotter: the plugins of containerd and the kubelet, and what sets up a node for them.
        ours(
            "Installer",
            [
                "CLinux", "ChunkCore", "Concurrency", "Containerd", "LinuxSystem", "NodePlan", "TOMLReading", nioCore,
                protobuf,
            ],
            exclude: ["Protos"]),
        ours(
            "Snapshotter",
            [
                "Catalogue", "ChunkCore", "Concurrency", "Containerd", "LinuxSystem", "OCISpec", "Telemetry",
                argumentParser, grdb, hpack, http1, http2, logging, nioCore, nioPosix, protobuf,
            ], exclude: ["Protos"]),
        ours(
            "Watchdog",
            [
                "CLinux", "Containerd", "LinuxSystem", "MirrorPort", "Snapshotter", "Telemetry", argumentParser,
                logging, protobuf,
            ]),

        // Tools.
        ours(
            "ImageBuild",
            [
                "ChunkCore", "Concurrency", "Deflate", "ImageFormat", "Integrity", "LinuxSystem", "OCISpec",
                "RegistryClient", "Zstandard",
            ]),
        ours(
            "ControlTool",
            [
                "Buckets", "CLinux", "CWebPage", "ChartPrograms", "ChunkCore", "Concurrency", "Containerd",
                "ControlAPI", "HTTPServing", "HTTPTransfer", "ImageBuild", "ImageFormat", "Integrity", "LazyIndex",
                "LinuxSystem", "MirrorPort", "NodePlan", "OCISpec", "PKI", "PeerNetwork", "ReadInterception",
                "RegistryClient", "Settings", "TOMLReading", "Zstandard", argumentParser, nioCore,
            ], exclude: ["UI/Page"]),
        ours(
            "ClusterSimulator",
            [
                "ChunkCore", "FetchScheduling", "Gossip", "HTTPServing", "HTTPTransfer", "PeerNetwork", "RetentionPlan",
                heap,
            ]),

        // Executables: a few lines each.
        // Programs that a pod puts onto its node need nothing of the host: no loader, no library, so one file serves any
        // distribution.
        executable("chunkgate", ["Gate"], linkerSettings: staticExecutable),
        executable(
            "chunksnap", ["CNoLocales", "Installer", "Snapshotter", "Watchdog"],
            linkerSettings: staticExecutable + staticFoundation),
        executable(
            "chunkd", ["Agent", "CNoLocales", "ChartPrograms", "ControlTool"],
            linkerSettings: noExports + staticFoundation),
        .executableTarget(name: "chunkctl", path: path("chunkctl"), linkerSettings: staticRuntime + noSwiftStart),
        executable(
            "chunksim", ["ClusterSimulator", "FetchScheduling", "LinuxSystem", argumentParser],
            linkerSettings: staticFoundation),

        // Not a product: chunkgate for tests that need LD_PRELOAD.
        executable("dynamicgate", ["Gate"]),

        ours("TestSupport", ["CLinux", "LinuxSystem"]),
        support(
            "PeerTestSupport", ["ChunkCore", "LinuxSystem", "PKI", "PeerNetwork", "TestSupport", nioCore, nioPosix]),
        support("ContainerTestSupport", ["Containerd", nioCore, protobuf], exclude: ["Protos"]),
        support(
            "IssuerTestSupport",
            [
                "ChartPrograms", "ChunkCore", "Concurrency", "HTTPServing", "LinuxSystem", "PKI", "PeerNetwork",
                "PeerTestSupport", "Telemetry", "TestSupport", http1, logging, nioPosix, nioSSL,
            ]),
        support(
            "PullTestSupport",
            [
                "AgentTelemetry", "ChunkCore", "Cluster", "Concurrency", "Downloads", "Fetching", "Gossip",
                "HTTPTransfer", "ImageState", "Images", "Integrity", "LayerPulls", "LinuxSystem", "Mirror", "OCISpec",
                "PeerNetwork", "PeerTestSupport", "RegistryClient", "Settings", "Telemetry", "TestSupport", logging,
                nioCore, nioPosix,
            ]),
        support(
            "AgentTestSupport",
            [
                "Agent", "ChunkCore", "Cluster", "Fetching", "HTTPTransfer", "Integrity", "LinuxSystem", "OCISpec",
                "PeerNetwork", "PeerTestSupport", "PullTestSupport", "RegistryClient", "Settings", "TestSupport",
                "Zstandard", logging,
            ]),
        support("NodeTestSupport", ["NodePlan", "TOMLReading"]),
        tests(
            "AccessTests",
            [
                "Access", "AgentTelemetry", "Catalogue", "ChunkCore", "Concurrency", "Fetching", "ImageState",
                "Integrity", "LayerPulls", "LinuxSystem", "OCISpec", "RegistryClient", "TestSupport", logging,
            ]),
        tests(
            "AgentTests",
            [
                "Agent", "AgentTelemetry", "AgentTestSupport", "Catalogue", "ChartPrograms", "ChunkCore", "Cluster",
                "ControlAPI", "Downloads", "Eviction", "FetchScheduling", "Fetching", "Gossip", "HTTPServing",
                "HTTPTransfer", "Images", "Indexer", "Integrity", "LinuxSystem", "Mirror", "OCISpec", "PeerNetwork",
                "PeerTestSupport", "PullTestSupport", "RegistryClient", "Settings", "Telemetry", "TestSupport", logging,
            ]),
        tests(
            "BucketsTests",
            [
                "Buckets", "ChunkCore", "Concurrency", "HTTPTransfer", "Integrity", "LinuxSystem", "OCISpec",
                "RegistryClient", "TestSupport",
            ]),
        tests("CatalogueTests", ["Catalogue", "ChunkCore", "LinuxSystem", grdb]),
        tests(
            "ChartProgramsTests",
            [
                "ChartPrograms", "ChunkCore", "ControlAPI", "HTTPServing", "HTTPTransfer", "IssuerTestSupport",
                "Kubernetes", "LinuxSystem", "OCISpec", "PKI", "PeerNetwork", "PeerTestSupport", "Telemetry",
                "TestSupport", nioPosix,
            ]),
        tests("ChunkCoreTests", ["ChunkCore", "TestSupport"]),
        tests("FairShareTests", ["FairShare"]),
        tests("FetchSchedulingTests", ["ChunkCore", "FetchScheduling", "Gossip"]),
        tests(
            "ClusterSimulatorTests",
            ["ChunkCore", "ClusterSimulator", "FetchScheduling", "Gossip", "RetentionPlan", "TestSupport"]),
        tests("RetentionPlanTests", ["ChunkCore", "RetentionPlan"]),
        tests(
            "ClusterTests",
            [
                "Agent", "AgentTelemetry", "Catalogue", "ChunkCore", "Cluster", "Concurrency", "ControlAPI",
                "Downloads", "FetchScheduling", "Fetching", "Gossip", "ImageFormat", "Images", "Integrity",
                "LayerPulls", "LazyIndex", "LinuxSystem", "Mirror", "OCISpec", "PeerNetwork", "PeerTestSupport",
                "PullTestSupport", "RegistryClient", "Settings", "Telemetry", "TestSupport", "Zstandard", logging,
            ]),
        tests("ConcurrencyTests", ["Concurrency", "LinuxSystem", "TestSupport"]),
        tests("ContainerdTests", ["Containerd"]),
        tests(
            "ControlAPITests", ["AgentTelemetry", "ChunkCore", "ControlAPI", "Telemetry", logging, nioCore, nioPosix]),
        tests(
            "ControlToolTests",
            [
                "ChunkCore", "Concurrency", "ControlAPI", "ControlTool", "ImageFormat", "Integrity", "LinuxSystem",
                "MirrorPort", "NodePlan", "RegistryClient", "Settings", "TestSupport", logging, nioPosix,
            ]),
        tests("DeflateTests", ["CZlib", "Deflate", "TestSupport"]),
        tests(
            "DownloadsTests",
            [
                "Agent", "AgentTelemetry", "AgentTestSupport", "Catalogue", "ChunkCore", "Cluster", "Concurrency",
                "ControlAPI", "Downloads", "FetchScheduling", "Gossip", "HTTPTransfer", "ImageFormat", "ImageState",
                "Images", "Integrity", "LayerPulls", "LinuxSystem", "OCISpec", "PeerNetwork", "PeerTestSupport",
                "PullTestSupport", "RegistryClient", "Settings", "Telemetry", "TestSupport", "Zstandard",
            ]),
        tests(
            "EndToEndTests",
            [
                "ChunkCore", "ContainerTestSupport", "Containerd", "ControlAPI", "ImageFormat", "Integrity",
                "LinuxSystem", "OCISpec", "PKI", "Snapshotter", "TestSupport", protobuf,
            ]),
        tests(
            "EvictionTests",
            ["Catalogue", "ChunkCore", "ControlAPI", "Eviction", "Integrity", "LinuxSystem", "Settings"]),
        tests(
            "FetchingTests",
            [
                "AgentTelemetry", "Catalogue", "ChunkCore", "Concurrency", "ControlAPI", "FetchScheduling", "Fetching",
                "HTTPTransfer", "Integrity", "LinuxSystem", "OCISpec", "PullTestSupport", "RegistryClient", "Telemetry",
                "TestSupport", "Zstandard", logging,
            ]),
        .testTarget(
            name: "FuzzTests",
            dependencies: [
                "AgentTelemetry", "Buckets", "ChartPrograms", "ChunkCore", "Cluster", "Concurrency", "Containerd",
                "ControlTool",
                "Deflate", "Fetching", "ImageState", "RetentionPlan",
                "Gossip", "HTTPTransfer", "ImageFormat", "Installer", "Integrity", "Kubernetes", "LazyIndex", "Mirror",
                "NodePlan", "OCISpec", "PKI", "PeerNetwork", "RegistryClient", "Settings", "Snapshotter",
                "TOMLReading", "Zstandard",
            ], path: "Tests/Fuzz", exclude: ["Corpus"], swiftSettings: strict + unoptimized),
        tests(
            "GateTests",
            ["ChunkCore", "Gate", "ImageFormat", "Integrity", "LinuxSystem", "ReadInterception", "TestSupport"]),
        tests("GossipTests", ["ChunkCore", "Gossip", "TestSupport"], exclude: ["Membership/Transcripts"]),
        tests(
            "HTTPServingTests",
            [
                "Agent", "Concurrency", "ControlTool", "HTTPServing", "LinuxSystem", "Mirror", "PKI", "TestSupport",
                http1, nioCore, nioPosix,
            ]),
        tests("HTTPTransferTests", ["HTTPTransfer", "LinuxSystem", "TestSupport"]),
        tests(
            "ImageBuildTests",
            [
                "ChunkCore", "ImageBuild", "ImageFormat", "Integrity", "LinuxSystem", "OCISpec", "RegistryClient",
                "TestSupport",
            ]),
        tests("ImageFormatTests", ["ChunkCore", "ImageFormat", "LinuxSystem", "TestSupport"]),
        tests(
            "ImageStateTests",
            [
                "AgentTelemetry", "Catalogue", "ChunkCore", "Cluster", "Concurrency", "ControlAPI", "Downloads",
                "Fetching", "Gossip", "ImageFormat", "ImageState", "Images", "Integrity", "LayerPulls", "LazyIndex",
                "LinuxSystem", "OCISpec", "PeerNetwork", "PeerTestSupport", "Prefetching", "PullTestSupport",
                "RegistryClient", "Telemetry", "TestSupport", logging,
            ]),
        tests(
            "ImagesTests",
            [
                "Agent", "AgentTelemetry", "AgentTestSupport", "Catalogue", "ChunkCore", "Cluster", "Concurrency",
                "ControlAPI", "Eviction", "FetchScheduling", "Fetching", "Gossip", "HTTPTransfer", "ImageState",
                "Images", "Integrity", "LinuxSystem", "Mirror", "OCISpec", "PeerNetwork", "PeerTestSupport",
                "Prefetching", "PullTestSupport", "RegistryClient", "Settings", "Telemetry", "TestSupport", logging,
            ]),
        tests("IndexerTests", ["Indexer"]),
        tests(
            "InstallerTests", ["ChunkCore", "Installer", "LinuxSystem", "NodePlan", "NodeTestSupport", "TestSupport"]),
        tests("IntegrityTests", ["ChunkCore", "Integrity", "TestSupport"]),
        tests("IssuerTests", ["ControlAPI", "Issuer", "PKI", "Settings"]),
        tests(
            "KernelTests",
            [
                "CLinux", "ChunkCore", "ContainerTestSupport", "Containerd", "FetchScheduling", "Fetching", "Gate",
                "ImageFormat", "Integrity", "LinuxSystem", "PKI", "PeerNetwork", "ReadInterception", "Snapshotter",
                "TestSupport", "Zstandard", protobuf,
            ]),
        tests(
            "LayerPullsTests",
            [
                "AgentTelemetry", "Catalogue", "ChunkCore", "Cluster", "Concurrency", "ControlAPI", "Downloads",
                "FetchScheduling", "Fetching", "Gossip", "ImageState", "Images", "Integrity", "LayerPulls", "LazyIndex",
                "LinuxSystem", "OCISpec", "PeerNetwork", "PeerTestSupport", "PullTestSupport", "RegistryClient",
                "Telemetry", "TestSupport", logging,
            ]),
        tests(
            "LazyIndexTests",
            [
                "Agent", "AgentTelemetry", "ChunkCore", "Concurrency", "Integrity", "LazyIndex", "LinuxSystem",
                "OCISpec", "PKI", "PeerNetwork", "PeerTestSupport", "RegistryClient", "Telemetry", "TestSupport",
                "Zstandard",
            ]),
        tests("LinuxSystemTests", ["LinuxSystem", "TestSupport"]),
        tests(
            "MirrorTests",
            [
                "Agent", "AgentTelemetry", "ChunkCore", "Cluster", "Concurrency", "ControlAPI", "Downloads", "Gossip",
                "HTTPServing", "HTTPTransfer", "Images", "Integrity", "LinuxSystem", "Mirror", "OCISpec", "PeerNetwork",
                "PeerTestSupport", "PullTestSupport", "RegistryClient", "Telemetry", "TestSupport", nioCore, nioPosix,
            ]),
        tests("NodePlanTests", ["NodePlan", "NodeTestSupport", "TOMLReading"]),
        tests("OCISpecTests", ["ChunkCore", "OCISpec", "TestSupport"]),
        tests(
            "PKITests",
            [
                "ChunkCore", "HTTPServing", "HTTPTransfer", "IssuerTestSupport", "LinuxSystem", "PKI", "PeerNetwork",
                "PeerTestSupport", "Telemetry", "TestSupport",
            ]),
        tests(
            "PeerNetworkTests",
            [
                "ChunkCore", "Concurrency", "Gossip", "HTTPTransfer", "Integrity", "LinuxSystem", "PKI", "PeerNetwork",
                "PeerTestSupport", "TestSupport", "Zstandard", nioCore, nioPosix,
            ]),
        tests(
            "PrefetchingTests",
            [
                "Agent", "AgentTelemetry", "AgentTestSupport", "ChunkCore", "Cluster", "ControlAPI", "Gossip",
                "ImageState", "Images", "Integrity", "LazyIndex", "LinuxSystem", "OCISpec", "PeerNetwork",
                "PeerTestSupport", "Prefetching", "PullTestSupport", "RegistryClient", "Settings", "Telemetry",
                "TestSupport",
            ]),
        tests("ReadInterceptionTests", ["ChunkCore", "LinuxSystem", "ReadInterception"]),
        tests(
            "RegistryClientTests",
            ["ChunkCore", "HTTPTransfer", "Integrity", "LinuxSystem", "OCISpec", "RegistryClient", "TestSupport"]),
        tests("RepositoryTests", []),
        tests("SettingsTests", ["OCISpec", "RegistryClient", "Settings"]),
        tests(
            "SnapshotterTests",
            [
                "Catalogue", "ChunkCore", "ContainerTestSupport", "Containerd", "Integrity", "LinuxSystem", "OCISpec",
                "Snapshotter", "TestSupport", grdb, logging, nioCore, protobuf,
            ]),
        tests("TelemetryTests", ["HTTPServing", "LinuxSystem", "Telemetry", logging, nioCore, nioPosix]),
        tests("TestSupportTests", ["LinuxSystem", "TestSupport"]),
        tests("WatchdogTests", ["Containerd", "LinuxSystem", "MirrorPort", "Watchdog", protobuf]),
        tests("ZstandardTests", ["TestSupport", "Zstandard"]),
    ],
    swiftLanguageModes: [.v6]
)

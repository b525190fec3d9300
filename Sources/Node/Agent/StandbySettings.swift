import FoundationEssentials
import Glibc
import LinuxSystem
import Settings

/// The variables and files that only the pod's agent has, saved for the standby agent: docs/internals/formats/node.md,
/// "The standby agent". They include secrets, so they stay in the run directory, off the disk. Calls block.
struct StandbySettings: Codable, Equatable {
    private static let maxBytes: Int = 8 << 20
    private static let pathVariables: [String] = [
        "SSL_CERT_FILE", "HF_TOKEN_PATH", "AWS_CONFIG_FILE", "AWS_SHARED_CREDENTIALS_FILE",
        "AWS_WEB_IDENTITY_TOKEN_FILE",
    ]

    private(set) var variables: [String: String] = [:]
    private var files: [String: Data] = [:]

    init() {}

    init(_ settings: AgentSettings, environment: [String: String]) {
        variables = environment.filter { name, _ in
            ["CHUNKD_", "HF_", "HUGGING_FACE_", "AWS_", "S3_", "SSL_CERT_FILE"].contains(where: name.hasPrefix)
                || name.uppercased().hasSuffix("_PROXY")
        }
        let paths: [String] = Self.paths(in: settings).map { settings[keyPath: $0] }
        for path in paths + Self.pathVariables.compactMap({ environment[$0] }) where Self.isOfPod(path) {
            add(path, depth: 2)
        }
    }

    /// The settings that name files which a download may need.
    private static func paths(in settings: AgentSettings) -> [WritableKeyPath<AgentSettings, String>] {
        var paths: [WritableKeyPath<AgentSettings, String>] = [
            \.dockerConfig, \.registriesDirectory, \.hostsDirectory, \.hub.tokenFile,
        ]
        for index in settings.registries.indices {
            paths += [\.registries[index].caFile, \.registries[index].passwordFile]
            paths += [\.registries[index].clientCert, \.registries[index].clientKey]
        }
        return paths
    }

    private static func isOfPod(_ path: String) -> Bool { path.hasPrefix("/") && !path.hasPrefix("/etc/chunkd/node/") }

    private mutating func add(_ path: String, depth: Int) {
        if let names = try? Directory.names(Directory.resolved(path)) {
            // The kubelet keeps a volume's versions in `..NAME`.
            for name in names where depth > 0 && !name.hasPrefix("..") { add("\(path)/\(name)", depth: depth - 1) }
            return
        }
        let room: Int = files.values.reduce(Self.maxBytes / 2) { $0 - $1.count }
        files[path] = tolerating("cannot save a file for the standby agent", mayBeMissing: true) {
            Data(try File(path: path, flags: O_RDONLY | O_NONBLOCK).contents(limit: room))
        }
    }

    /// chunksnap may create names in the run directory too.
    private static func file(in runDirectory: String) throws -> String {
        let directory: String = runDirectory + "/standby"
        try Directory.create(directory, mode: 0o700)
        guard try Directory.owner(directory).uid == geteuid() else { throw SystemError(EPERM, "mkdir", directory) }
        return directory + "/settings.json"
    }

    func save(in runDirectory: String) throws {
        try Directory.replaceFile(Self.file(in: runDirectory), Array(JSONEncoder().encode(self)))
    }

    /// Writes the saved files below `root`, and makes the variables name those. After a reboot, nothing is saved.
    static func restore(from runDirectory: String, to root: String) -> StandbySettings {
        tolerating("cannot restore the pod's settings", mayBeMissing: true) { () throws -> StandbySettings in
            let bytes: [UInt8] = try File(path: file(in: runDirectory), flags: O_RDONLY).contents(limit: maxBytes)
            var saved: StandbySettings = try JSONDecoder().decode(Self.self, from: Data(bytes))
            for (path, contents) in saved.files {
                var parent: String = root
                for part in path.split(separator: "/").dropLast() {
                    parent += "/" + part
                    try Directory.create(parent, mode: 0o700)
                }
                try Directory.replaceFile(root + path, Array(contents))
            }
            for name in pathVariables { saved.variables[name] = saved.variables[name].flatMap { copy(of: $0, root) } }
            return saved
        } ?? StandbySettings()
    }

    private static func copy(of path: String, _ root: String) -> String? {
        isOfPod(path) ? (Directory.exists(root + path) ? root + path : nil) : path
    }

    /// The settings with the files below `root`, and without what needs the pod. A mirror-only pod may have its ports.
    static func adapting(_ original: AgentSettings, to root: String) -> AgentSettings {
        var settings: AgentSettings = original
        for path in paths(in: original) { settings[keyPath: path] = copy(of: original[keyPath: path], root) ?? "" }
        for index in settings.registries.indices where settings.registries[index].passwordFile.isEmpty {
            settings.registries[index].username = ""
        }
        settings.cluster.certFile = ""
        (settings.issuer.address, settings.indexer.address) = (nil, nil)
        (settings.metricsAddress, settings.hub.listen) = (nil, nil)
        settings.mirror.serviceListen = nil
        return settings
    }
}

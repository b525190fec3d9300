/// How a distribution of Kubernetes runs containerd.
package struct NodePlatform: Equatable, Sendable {
    /// The unit whose restart restarts containerd.
    package let unit: String
    /// Set if the unit's own program starts containerd, from a configuration that it writes at each start.
    package let embedded: Embedded?

    package struct Embedded: Equatable, Sendable {
        package let socket = "/run/k3s/containerd/containerd.sock"
        /// Below the data directory.
        package let config = "/agent/etc/containerd/config.toml"
        /// Below the data directory: a link that follows upgrades.
        package let program: String
        package let providerConfig = "/var/lib/rancher/credentialprovider/config.yaml"
        package let providerDirectory = "/var/lib/rancher/credentialprovider/bin"
    }

    package static let standard = NodePlatform(unit: "containerd.service", embedded: nil)

    /// A node with k3s may have containerd.service too, for Docker. So that comes last.
    package static let all: [NodePlatform] =
        ["k3s", "k3s-agent"].map { embedding($0, program: "/data/current/bin/containerd") }
        + ["rke2-server", "rke2-agent"].map { embedding($0, program: "/bin/containerd") } + [standard]

    private static func embedding(_ name: String, program: String) -> NodePlatform {
        NodePlatform(unit: name + ".service", embedded: Embedded(program: program))
    }

    package var dropIn: String { "\(Paths.units)/\(unit).d/zz-chunkd.conf" }
    /// Keeps a restart from killing the containers, until the next boot.
    package var killModeDropIn: String { "/run/systemd/system/\(unit).d/zz-chunkd-restart.conf" }
    /// Wraps the unit's present command while `dropIn` has another one, or is overridden. Its name sorts after `zzz`.
    package var commandDropIn: String { "/run/systemd/system/\(unit).d/zz~chunkd.conf" }
}

/// How containerd gets chunkd's settings at each start.
package enum Launch: Equatable, Sendable {
    /// The unit's command line is wrapped, and gets a derived configuration file.
    case wrapped(command: String)
    /// `file` is written before the start, and `config` imports it.
    case imported(file: String, program: String, config: String)

    /// - Parameter unit: the text of the unit and its drop-ins, in order, without chunkd's.
    package static func wrapping(_ unit: UnitText) throws(InstallError) -> Launch {
        guard let command = unit.last("ExecStart").map(StartCommand.withoutName),
            let first = command.first(where: { !StartCommand.prefixes.contains($0) })
        else {
            throw InstallError("containerd.service has no ExecStart=")
        }
        guard first == "/" || first.isLowercase || command.hasPrefix("\"/") || command.hasPrefix("'/") else {
            throw InstallError("ExecStart= of containerd.service has a prefix or quotes that chunkd cannot wrap")
        }
        return .wrapped(command: command)
    }

    /// - Parameter file: the content of `config` itself.
    package static func importing(into file: TOML, config: String, program: String) throws(InstallError) -> Launch {
        let patterns = file[["imports"]]?.items.compactMap(\.scalar).filter { $0.hasSuffix("/*.toml") } ?? []
        // containerd 1.7 would replace the whole section of the CRI with the imported one.
        guard ContainerdConfig(file).isModern, let pattern = patterns.last else {
            throw InstallError("\(config) is not of version 3, or imports no directory: upgrade k3s or RKE2")
        }
        let directory = (pattern.hasPrefix("/") ? pattern : config.parentDirectory + "/" + pattern).parentDirectory
        for path in [directory, config, program] { try DesiredState.check(path: path, "containerd's path") }
        return .imported(file: directory + "/zz-chunkd.toml", program: program, config: config)
    }

    /// The file that a drop-in of chunkd's has containerd import.
    static func importedFile(of dropIn: String) -> String? {
        let words = UnitText([dropIn]).last("ExecStartPre")?.words ?? []
        return words.count > 4 && words[2] == "import" ? words[4] : nil
    }
}

/// The settings in the files of a systemd unit: systemd.syntax(7).
package struct UnitText: Equatable, Sendable {
    /// Limit of one file.
    package static let maxBytes = 1 << 20

    private var values: [String: String] = [:]
    /// Whether a drop-in that follows chunkd's sets the command.
    package private(set) var overridesChunkd = false

    /// - Parameter dropIns: their texts by name. chunkd's own are left out.
    package init(_ unit: [String], dropIns: [String: String], of platform: NodePlatform) {
        let ours = [platform.dropIn, platform.killModeDropIn, platform.commandDropIn].map(\.lastComponent)
        let others = dropIns.filter { !ours.contains($0.key) }.sorted { $0.key < $1.key }
        self.init(unit + others.map(\.value))
        let later = others.filter { $0.key > platform.dropIn.lastComponent }
        overridesChunkd = UnitText(later.map(\.value)).last("ExecStart") != nil
    }

    /// - Parameter files: in the order in which systemd reads them.
    package init(_ files: [String]) {
        for file in files {
            var (pending, isIgnored) = ("", false)
            for line in file.lines.map(\.trimmed) + [""] where !line.hasPrefix("#") && !line.hasPrefix(";") {
                guard !line.hasSuffix("\\") else {
                    pending += String(line.dropLast()).trimmed + " "
                    continue
                }
                let parts = (pending + line).split(separator: "=", maxSplits: 1, omittingEmptySubsequences: false)
                if pending.isEmpty, line.hasPrefix("[") { isIgnored = line.hasPrefix("[X-") }
                if parts.count == 2, !isIgnored { values[String(parts[0]).trimmed] = String(parts[1]).trimmed }
                pending = ""
            }
        }
    }

    package func last(_ key: String) -> String? { values[key] }

    /// Whether stopping the unit kills the shims, and so the containers.
    package var killsContainers: Bool { !["process", "none"].contains(last("KillMode")) }

    /// The mount unit of a path: systemd.unit(5), "String Escaping".
    static func mountUnit(of path: String) -> String {
        let bytes = path.split(separator: "/").joined(separator: "/").utf8
        return bytes.enumerated().map { index, byte in
            let character = String(UnicodeScalar(byte))
            if character == "/" { return "-" }
            if character.consists(ofLettersDigitsOr: index == 0 ? ":_" : ":_.") { return character }
            return "\\x" + (byte < 16 ? "0" : "") + String(byte, radix: 16)
        }.joined() + ".mount"
    }
}

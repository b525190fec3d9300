/// How containerd is to use chunkd. Its text is stored on nodes: docs/internals/formats/node.md.
package struct ContainerdSettings: Equatable, Sendable {
    package var socket: String
    package var stateDirectory: String
    /// Whether containerd has the runtime handler `chunkd`. Only releases up to 0.5.0 add it. A node keeps it until chunkd
    /// is removed, since containerd cannot restart the containers of a pod whose handler is gone.
    package var hasClass: Bool
    package var isDefault: Bool
    /// The `config_path` with the mirror; empty to keep the node's.
    package var hostsDirectory: String

    /// Ends the settings of a containerd whose inline mirrors were moved to `hostsDirectory`.
    package static let translatedLine = "INLINE=translated\n"

    package init(socket: String, stateDirectory: String, hasClass: Bool, isDefault: Bool, hostsDirectory: String) {
        self.socket = socket
        self.stateDirectory = stateDirectory
        self.hasClass = hasClass
        self.isDefault = isDefault
        self.hostsDirectory = hostsDirectory
    }

    package init?(text: String) {
        let values = text.assignments
        guard let socket = values["SOCKET"], let state = values["STATE_DIR"],
            let hasClass = Bool(values["CLASS"] ?? "false"), let isDefault = values["DEFAULT"].flatMap(Bool.init)
        else { return nil }
        self.init(
            socket: socket, stateDirectory: state, hasClass: hasClass, isDefault: isDefault,
            hostsDirectory: values["HOSTS_DIR"] ?? "")
    }

    package var text: String {
        "SOCKET=\(socket)\nSTATE_DIR=\(stateDirectory)\nCLASS=\(hasClass)\nDEFAULT=\(isDefault)\n"
            + "HOSTS_DIR=\(hostsDirectory)\n"
    }

    /// As much of these settings as the node's own configuration allows. The default is given up first, and then the class.
    /// The snapshotter stays, since containers are measured and removed through it.
    package func fitting(_ node: ContainerdConfig) -> ContainerdSettings {
        var (asClass, registered) = (self, self)
        asClass.isDefault = false
        (registered.isDefault, registered.hasClass, registered.hostsDirectory) = (false, false, "")
        return ([self] + (hasClass ? [asClass] : []) + [registered]).first { (try? Derivation(node, $0)) != nil }
            ?? self
    }
}

/// The journal of a change of containerd's settings. It is written before them, and removed when containerd has
/// accepted them or has its previous ones back.
package struct Trial: Equatable, Sendable {
    /// Of all that decides whether containerd accepts the settings.
    package var fingerprint: String
    /// The containerd process that ran when it began.
    package var instance: String
    /// The fingerprint of the node's own configuration at that time. Earlier releases do not record it.
    package var config: String?
    package var wanted: ContainerdSettings
    /// Nil for containerd without chunkd.
    package var previous: ContainerdSettings?

    package init(fingerprint: String, instance: String, wanted: ContainerdSettings, previous: ContainerdSettings?) {
        self.fingerprint = fingerprint
        self.instance = instance
        self.wanted = wanted
        self.previous = previous
    }

    package init?(text: String) {
        let parts = text.lines.split(separator: "", omittingEmptySubsequences: false).map { $0.joined(separator: "\n") }
        guard parts.count >= 3, let fingerprint = parts[0].assignments["FINGERPRINT"],
            let instance = parts[0].assignments["INSTANCE"], let wanted = ContainerdSettings(text: parts[1])
        else { return nil }
        self.init(
            fingerprint: fingerprint, instance: instance, wanted: wanted, previous: ContainerdSettings(text: parts[2]))
        config = parts[0].assignments["CONFIG"]
    }

    package var text: String {
        "FINGERPRINT=\(fingerprint)\nINSTANCE=\(instance)\n\(config.map { "CONFIG=\($0)\n" } ?? "")"
            + "\n\(wanted.text)\n\(previous?.text ?? "")"
    }
}

/// Where the pulls of containerd's CRI look for `hosts.toml` files, or why they read none.
package enum HostsLookup: Equatable, Sendable {
    /// In order, and never empty.
    case directories([String])
    case noPath
    /// The deprecated settings that containerd rejects together with `config_path`.
    case inlineHosts
    /// The transfer service takes the whole list for the name of one directory.
    case ignoredList

    package init(_ config: ContainerdConfig, release: ContainerdRelease?) {
        let listed: [String] = config.hostsDirectories(release: release)
        if listed.isEmpty {
            self = config.hasInlineHosts ? .inlineHosts : .noPath
        } else {
            self = listed.count > 1 && config.usesTransferService ? .ignoredList : .directories(listed)
        }
    }

    package var directories: [String] { if case .directories(let paths) = self { paths } else { [] } }

    /// Nil if containerd reads a directory.
    /// - Parameter place: the table, and possibly the file, in which `config_path` takes effect.
    package func missingStep(toRead directory: String, at place: String) -> MissingStep? {
        let remedy: String = "set config_path = \"\(directory)\" in \(place), and restart containerd"
        return switch self {
        case .directories: nil
        case .noPath: MissingStep(problem: "containerd has no config_path", remedy: remedy)
        case .ignoredList:
            MissingStep(problem: "containerd ignores its config_path, a list of directories", remedy: remedy)
        case .inlineHosts:
            MissingStep(
                problem: "containerd has inline registry settings, and no config_path",
                remedy: "move registry.mirrors and tls to hosts.toml files, set config_path = \"\(directory)\", and "
                    + "restart containerd; for GKE, see docs/install/mirror-only.md")
        }
    }
}

/// Why pulls bypass the mirror, and what the operator must do. Each is one line.
package struct MissingStep: Equatable, Sendable {
    package let problem: String
    package let remedy: String

    package init(problem: String, remedy: String) { (self.problem, self.remedy) = (problem, remedy) }

    package init?(text: String) {
        let lines: [String] = text.lines
        guard lines.count == 3 else { return nil }
        self.init(problem: lines[0], remedy: lines[1])
    }

    package var text: String { "\(problem)\n\(remedy)\n" }
}

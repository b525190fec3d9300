/// The major and minor version of a release, which decide whether an upgrade can work: docs/install/upgrading.md.
/// `check_upgrade` in packaging/systemd/setup has the same rule for packages, which must decide before they are unpacked.
package struct ReleaseNumber: Equatable, Sendable {
    private let version: String
    private let numbers: [Int]

    /// - Parameter text: a version, or the output of a program's `--version`.
    package init?(_ text: String) {
        version = String(text.split(whereSeparator: \.isWhitespace).last ?? "")
        numbers = version.split(separator: ".").prefix(2).compactMap { Int($0) }
        guard numbers.count == 2 else { return nil }
    }

    package func precedes(_ other: String) -> Bool {
        numbers.lexicographicallyPrecedes(ReleaseNumber(other)?.numbers ?? [])
    }

    /// Why this program's chart must not replace the release while it runs, and what to do instead. Nil if it may.
    package var upgradeRefusal: String? {
        guard precedes(previousRelease) else { return nil }
        return "chunkd \(version) is running, and \(chunkdVersion) upgrades only \(previousRelease) or later: "
            + "upgrade to \(previousRelease) first, or uninstall \(version), drain and reboot the nodes, and install "
            + "\(chunkdVersion)"
    }
}

internal import NodePlan

extension NodeFiles {
    /// Where systemd looks for units, in order: systemd.unit(5).
    private static let unitDirectories = [
        "/etc/systemd/system.control", "/run/systemd/system.control", "/run/systemd/generator.early",
        "/etc/systemd/system", "/run/systemd/system", "/run/systemd/generator", "/usr/local/lib/systemd/system",
        "/usr/lib/systemd/system", "/lib/systemd/system", "/run/systemd/generator.late",
    ]

    /// containerd's unit as its files have it, without chunkd's drop-ins.
    func unitText(_ platform: NodePlatform) throws -> UnitText {
        var dropIns: [String: String] = [:]
        for directory in Self.unitDirectories.reversed().map({ "\($0)/\(platform.unit).d" }) {
            for name in try checkedNames(directory) where name.hasSuffix(".conf") && !name.hasPrefix(".") {
                dropIns[name] = try checkedText("\(directory)/\(name)", limit: UnitText.maxBytes)
            }
        }
        let unit = Self.unitDirectories.map { "\($0)/\(platform.unit)" }.filter(exists).prefix(1)
        let texts: [String] = try unit.compactMap { try checkedText($0, limit: UnitText.maxBytes) }
        return UnitText(texts, dropIns: dropIns, of: platform)
    }
}

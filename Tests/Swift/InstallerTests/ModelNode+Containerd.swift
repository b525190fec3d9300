import NodePlan

@testable import NodeTestSupport

/// What systemd and the entry point `containerd-config` do at a start of containerd.
extension ModelNode {
    /// With this setting of the node's own, containerd can print its configuration and does not start.
    static let fatalSetting = "fatal"
    /// With this one, it cannot even print it.
    static let malformedSetting = "malformed"

    private func dropIns(_ files: [String: String]) -> [String: String] {
        let directories = [platform.dropIn, platform.commandDropIn].map { $0.parentDirectory + "/" }
        let own = files.filter { directories.contains(where: $0.key.hasPrefix) }
        return Dictionary(uniqueKeysWithValues: own.map { ($0.key.lastComponent, $0.value) })
    }

    var unitText: UnitText { UnitText(layout.unit, dropIns: dropIns(disk), of: platform) }

    /// What systemd runs.
    var command: String {
        UnitText(layout.unit + dropIns(loaded).sorted { $0.key < $1.key }.map(\.value)).last("ExecStart") ?? ""
    }

    var hasSettlerFiles: Bool { paths.settlerFiles.allSatisfy { disk[$0] != nil } }

    func launchContainerd() {
        defer { afterStart() }
        if [Self.fatalSetting, Self.malformedSetting].contains(where: { config.tree[[$0]] != nil }) {
            health = .broken
        }
        guard loaded[platform.dropIn] != nil else { return }
        disk[Paths.confirmed] = nil
        guard disk[paths.program("containerd-config")] != nil, hasSettlerFiles else { return }
        if platform.embedded == nil {
            let update = StartCommand.Update(unitText, paths) { disk[$0] }
            if let text = update.dropIn { disk[platform.commandDropIn] = text }
            if update.reloadsSystemd { loaded = disk }
            guard command.contains("containerd-config run") else { return }
        }
        guard config.tree[[Self.malformedSetting]] == nil, disk.removeValue(forKey: Paths.bypass) != config.fingerprint,
            let settings = disk[paths.containerd].flatMap(ContainerdSettings.init)?.fitting(config),
            let derivation = try? Derivation(config, settings, canDrop: platform.embedded == nil)
        else { return }
        applied = settings.text + (derivation.isTranslated ? ContainerdSettings.translatedLine : "")
        if rejects { health = .broken }
    }
}

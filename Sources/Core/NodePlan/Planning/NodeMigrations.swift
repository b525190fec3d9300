/// The installer's migrations: they take over or remove the files that earlier releases have left on a node.
/// docs/internals/formats/node.md describes the present files.
package enum NodeMigrations {
    /// Scripts in HOST_DIR, which `chunksnap installer` replaces.
    static let formerPrograms = ["containerd-host", "containerd.sh", "containerd-images", "volumes.sh"]
    /// Units in /run, which would not outlast a reboot.
    static let formerUnits = [Units.gate, Units.gate + ".d", Units.remover, Units.lease].map {
        "/run/systemd/system/\($0)"
    }
    private static let formerImport = "/etc/containerd/conf.d/chunkd.toml"
    private static let formerOption: String = "--id-maps-skip-submounts"

    /// The paths that only the migrations need to know.
    static func observed(_ paths: Paths) -> [String] {
        [formerImport] + formerUnits + formerPrograms.map(paths.program)
    }

    /// Puts all parts behind if only the units show that the node has had them.
    static func noteTotalLoss(_ draft: inout Draft) {
        // The releases that wrote `RequiresMountsFor=` counted no generations.
        guard draft.isLive, draft.node.storage.lacksGenerations, !draft.node.has(draft.paths.settings),
            let dropIn = draft.node.files[draft.runtime.platform.dropIn],
            UnitText([dropIn]).last("RequiresMountsFor") == nil
        else { return }
        draft.add(.write(NodePart.programs.generationFile(draft.desired, root: draft.runtime.root), text: "COMMON=1\n"))
    }

    /// Removes a stored option that chunksnap rejects. It must precede the program's replacement, since systemd may start
    /// that at any time, and since the stored options remain if the configuration gives no new ones.
    static func removeFormerOption(_ draft: inout Draft) {
        guard let stored = draft.node.files[draft.paths.snapshotOptions] else { return }
        let kept = stored.split(separator: " ", omittingEmptySubsequences: false).filter { $0 != formerOption }
        draft.write(draft.paths.snapshotOptions, kept.joined(separator: " "), for: Units.snapshotter)
    }

    /// Release 0.6.0 raised containerd's wait for a shim from 5 s to 20 s, with which one hung pod can outlast systemd's
    /// limit of a start. On a host, that is stored in the file that `config derive` has printed.
    /// - Parameter replaced: the administrator's file from before, which may have had that value already.
    /// - Returns: the file with containerd's default, or nil if it needs no change.
    package static func withDefaultShimWait(_ config: String, replaced: String?) -> String? {
        let (header, name) = ("# Derived by chunkd at each start of containerd.", "io.containerd.timeout.shim.load")
        func isLonger(_ line: String) -> Bool { line.filter { !" \t\"'".contains($0) } == name + "=20s" }
        var lines = config.lines
        guard config.hasPrefix(header), let index = lines.firstIndex(where: isLonger),
            replaced.map({ $0.hasPrefix(header) || !$0.lines.contains(where: isLonger) }) ?? true
        else { return nil }
        lines[index] = "\"\(name)\" = \"5s\""
        // With the new header, the administrator may choose any value.
        return Derivation.hostHeader + lines.dropFirst().joined(separator: "\n")
    }

    /// Release 0.1.0 wrote marked lines into the node's file. False if it has none.
    static func removeMarkedLines(_ draft: inout Draft) -> Bool {
        draft.remove(formerImport)
        let lines = draft.node.files[Paths.containerdConfig]?.lines ?? []
        guard lines.contains(where: { $0.hasPrefix("# chunkd: begin") }) else { return false }
        var (kept, isOurs) = ([String](), false)
        for line in lines {
            if line.hasPrefix("# chunkd: begin") { isOurs = true }
            if !isOurs, !line.hasSuffix(" # chunkd") { kept.append(String(line.trimmingPrefix("# chunkd replaces: "))) }
            if line.hasPrefix("# chunkd: end") { isOurs = false }
        }
        draft.note("containerd")
        draft.add(.edit(Paths.containerdConfig, text: kept.joined(separator: "\n")))
        return true
    }
}

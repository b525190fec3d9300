/// A plan that is being written. Its node follows the steps, as far as files and units go, and steps that would change
/// nothing are left out.
struct Draft {
    let desired: DesiredState
    var node: Node
    private(set) var steps: [Step] = []
    private(set) var isComplete = true
    private(set) var shortfall: String?

    init(desired: DesiredState, node: Node) { (self.desired, self.node) = (desired, node) }

    var paths: Paths { desired.paths }
    var runtime: Node.Runtime { node.runtime }
    var hasContainers: Bool { node.busyStateDirectories.contains(desired.stateDirectory) }
    /// A node image's build has no systemd to ask, and its first boot does all that is due.
    var isLive: Bool { desired.action != .prepareImage }

    mutating func add(_ steps: Step...) { self.steps += steps }

    mutating func leaveIncomplete(_ reason: String? = nil) {
        isComplete = false
        shortfall = shortfall ?? reason
        if let reason { add(.say(reason)) }
    }

    /// Notes first what must follow the change: a reload of systemd for a unit's file, and a restart of `unit`.
    mutating func write(_ path: String, _ text: String, for unit: String? = nil) {
        guard node.files[path] != text else { return }
        if let unit { note(unit) }
        if Self.isUnitFile(path) { note("systemd") }
        add(.write(path, text: text))
        node.files[path] = text
    }

    mutating func remove(_ paths: String...) {
        let present = paths.filter(node.has)
        guard !present.isEmpty else { return }
        if present.contains(where: Self.isUnitFile) { note("systemd") }
        add(.remove(present))
        for path in present { node.files[path] = nil }
    }

    mutating func link(_ path: String, to target: String) {
        guard !node.has(path) else { return }
        add(.link(path, target: target))
        node.files[path] = ""
    }

    private static func isUnitFile(_ path: String) -> Bool {
        path.hasPrefix(Paths.units) || path.hasPrefix("/run/systemd/system/")
    }

    mutating func note(_ unit: String) { if isLive { write(Paths.due(unit), "") } }

    func isDue(_ unit: String) -> Bool { node.has(Paths.due(unit)) }

    mutating func reloadSystemd() {
        guard isDue("systemd") else { return }
        add(.reloadSystemd)
        remove(Paths.due("systemd"))
    }

    mutating func enable(_ unit: String) { link(Paths.enabling(unit), to: Paths.unit(unit)) }

    /// Makes the unit run with what is on disk.
    mutating func run(_ unit: String) {
        guard isLive, isDue(unit) || !node.activeUnits.contains(unit) else { return }
        reloadSystemd()
        add(.restart(unit))
        node.activeUnits.insert(unit)
        remove(Paths.due(unit))
    }

    mutating func disable(_ unit: String) {
        // A unit that is not active may still be starting. containerd's drop-in starts the settler, which is never enabled.
        let mayStart = node.has(unit == Units.settler ? Paths.unit(unit) : Paths.enabling(unit))
        if isLive, mayStart || node.activeUnits.contains(unit) { add(.stop(unit)) }
        node.activeUnits.remove(unit)
        remove(Paths.enabling(unit))
    }

    mutating func uninstall(_ unit: String) {
        disable(unit)
        removeDropIn(Paths.podDropIn(unit))
        remove(Paths.unit(unit), Paths.due(unit))
    }

    mutating func removeDropIn(_ path: String) {
        guard node.has(path) else { return }
        remove(path)
        add(.removeIfEmpty(path.parentDirectory))
    }
}

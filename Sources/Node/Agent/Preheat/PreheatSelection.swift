import ImageState
import Images
import OCISpec
import Settings

/// The preheat list as it applies to this node.
struct PreheatSelection: Equatable {
    struct Item: Equatable {
        /// The canonical reference.
        let name: String
        let image: Reference
        /// Nil while the node's labels are unknown.
        var isSelected: Bool?
        var isRetained: Bool = false

        /// Whether the reference may resolve to another image later. A digest or a full commit hash cannot.
        var canMove: Bool { image.digest == nil && !image.namesCommit }
    }

    /// One per reference, in the order of the list.
    private(set) var items: [Item] = []
    /// False while `preheat.file` has not been loaded, and so may list any image.
    private var isComplete: Bool = false

    init() {}

    init(_ settings: AgentSettings.Preheat, _ files: PreheatFiles, zone configured: String) {
        isComplete = files.entries != nil
        let labels: [String: String]? = files.labels?.merging(settings.labels) { _, own in own }
        let usesLabel: Bool = configured.isEmpty && !settings.zoneLabel.isEmpty
        let zone: String? = usesLabel ? labels.map { $0[settings.zoneLabel] ?? "" } : configured
        var positions: [String: Int] = [:]
        for entry in settings.images + (files.entries ?? []) {
            let name: String = ImageResolver.canonical(entry.image)
            let isSelected: Bool? = entry.isOnlyRetained ? false : entry.selects(labels: labels, zone: zone)
            guard let position: Int = positions[name] else {
                positions[name] = items.count
                items.append(Item(name: name, image: entry.image, isSelected: isSelected, isRetained: entry.isRetained))
                continue
            }
            if entry.isRetained { items[position].isRetained = true }
            if items[position].isSelected != true, isSelected != false { items[position].isSelected = isSelected }
        }
    }

    /// Those of `names` that this node certainly need not keep.
    func released(among names: some Sequence<String>) -> Set<String> {
        isComplete ? Set(names).subtracting(items.filter { $0.isSelected != false }.map(\.name)) : []
    }
}

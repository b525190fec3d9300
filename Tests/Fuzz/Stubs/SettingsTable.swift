/// Replaces the real table, which needs the network stack. The preheat list uses none of its settings.
enum SettingsTable {
    static let all: [Setting] = []
    static let registryKeys: [Setting] = []
}

struct Setting: Sendable {
    let key: String
    let isList: Bool
}

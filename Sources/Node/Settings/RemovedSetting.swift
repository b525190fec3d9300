/// A setting of an earlier release. Its key, variable and flag get an error that says what to do instead.
package struct RemovedSetting: Sendable {
    package let key: String
    package let environmentName: String
    package let advice: String

    package static let all: [RemovedSetting] = [
        RemovedSetting(
            key: "gateSocket", environmentName: "CHUNKD_GATE_SOCKET",
            advice: "delete it, since the socket is always gate.sock in runDir"),
        RemovedSetting(
            key: "fetch.deadline", environmentName: "CHUNKD_FETCH_DEADLINE",
            advice: "set gate.deadline instead, of which a fetch gets 5/6"),
        RemovedSetting(
            key: "fetch.memory", environmentName: "CHUNKD_FETCH_MEMORY",
            advice: "delete it, since chunks in transit take at most 256MiB"),
        RemovedSetting(
            key: "fetch.rangeMax", environmentName: "CHUNKD_FETCH_RANGE_MAX",
            advice: "delete it, since requests are sized by the measured bandwidth"),
        RemovedSetting(
            key: "quota.lowWater", environmentName: "CHUNKD_QUOTA_LOW_WATER",
            advice: "delete it, since eviction stops at 90% of quota.highWater"),
        RemovedSetting(
            key: "indexer.store", environmentName: "CHUNKD_INDEXER_STORE",
            advice: "delete it, since the indexer keeps its indexes itself; chunkctl image index pushes to a registry"),
        RemovedSetting(
            key: "gate.hashing", environmentName: "CHUNKD_HASHING",
            advice: "delete it, since chunkgate chooses by the CPU"),
        RemovedSetting(
            key: "gate.readAhead", environmentName: "CHUNKD_READ_AHEAD",
            advice: "delete it, since chunkd reads ahead by itself, up to readAhead.windowMax"),
        RemovedSetting(
            key: "gate.shards", environmentName: "CHUNKD_SHARDS",
            advice: "delete it, since chunkgate opens four fanotify groups"),
    ]

    var message: String { "this setting was removed; " + advice }

    func error(origin: String) -> SettingsError { SettingsError(.unknownKey, key: key, origin: origin, message) }
}

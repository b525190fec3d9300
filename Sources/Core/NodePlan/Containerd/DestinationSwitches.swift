/// containerd's two switches for its destination policy, as a file for an agent that cannot read containerd's own.
package struct DestinationSwitches: Equatable, Sendable {
    /// The name of that file in the agent's `/etc/chunkd/node`.
    package static let fileName: String = "containerd.toml"

    private static let paths: [[String]] = [
        ["plugins", "io.containerd.transfer.v1.local", "enforce_destination_policy"],
        ["plugins", "io.containerd.cri.v1.images", "enforce_local_pull_destination_policy"],
    ]
    /// The first patch release with the policy, by `ContainerdRelease.number`. All releases after 2.4 have it.
    private static let firstPatches: [Int: Int] = [200: 15, 203: 9, 204: 4]

    /// Empty for a containerd without the policy.
    package let text: String

    /// A dump has the switches only if containerd has the policy.
    package init(_ config: ContainerdConfig) { self.init { config.value($0) } }

    /// - Parameter files: in the order in which containerd loads them.
    package init(files: [TOML], release: ContainerdRelease) {
        let patch: Int = release.text.split { !$0.isNumber }.dropFirst(2).first.flatMap { Int($0) } ?? 0
        let hasPolicy: Bool = release.number > 204 || patch >= Self.firstPatches[release.number] ?? .max
        self.init { path in hasPolicy ? files.compactMap { $0[path]?.scalar }.last ?? "true" : nil }
    }

    private init(value: ([String]) -> String?) {
        text = Self.paths.compactMap { path in value(path).map { "\(path[2]) = \($0 == "true")\n" } }.joined()
    }
}

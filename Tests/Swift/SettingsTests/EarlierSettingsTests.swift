import OCISpec
import Testing

@testable import Settings

/// What an earlier release accepted never keeps chunkd from starting, and never shares more than was meant.
@Suite struct EarlierSettingsTests {
    @Test(
        arguments: [
            ("docker.io/nginx", ["docker.io/library/nginx", "index.docker.io/nginx/unit"], "docker.io/library/redis"),
            ("team/*", ["docker.io/team/a", "r.example:5000/team/a"], "r.example/other/a"),
            ("nginx:1.27", ["docker.io/library/nginx", "r.example/nginx"], "r.example/a"),
            ("https://R.example/App:1", ["r.example/app"], "r.example/app2"),
            ("r.example/app:*", ["r.example/app"], "r.example/app2"),
            ("r.example/app/", ["r.example/app", "r.example/app/x"], "r.example/app2"),
            ("r.example", ["r.example/a/b"], "s.example/a"), ("registry:5000", ["registry:5000/a"], "r.example/a"),
            ("r.example/*/app", ["r.example/team/app"], "s.example/team/app"),
            ("*.example/app", ["r.example/app"], nil),
            ("r.example/a;s.example/b", ["r.example/a", "s.example/b"], nil),
            ("r.example//app", ["r.example/app"], nil), ("R*.example/app", ["r1.example/app"], nil),
        ] as [(String, [String], String?)], ["keyed", "unshared"])
    func aDeadEntryThatProtectsCoversWhatItMayMean(row: (String, [String], String?), key: String) throws {
        let settings: AgentSettings = try loaded("cluster: {\(key): '\(row.0)'}")
        let patterns: [RepositoryPattern] = settings.cluster.keyedImages + settings.cluster.unsharedImages
        for name in row.1 { #expect(patterns.contains { $0.matches(name) }, "\(name)") }
        if let name = row.2 { #expect(!patterns.contains { $0.matches(name) }, "\(name)") }
        #expect(settings.warnings.count == 1 && settings.warnings[0].hasPrefix("cluster.\(key): "))
    }

    @Test func aDeadPublicEntrySharesNothing() throws {
        let settings: AgentSettings = try loaded("cluster: {public: 'r.example, s.example/a'}")
        #expect(settings.cluster.publicImages == [RepositoryPattern("s.example/a")])
        #expect(
            settings.warnings == [
                "cluster.public: no image has the name 'r.example', so it is ignored; write r.example/*"
            ])
    }

    @Test func dottedKeysAreRead() throws {
        #expect(try loaded("cluster.zone: a\nlog.level: debug") == loaded("cluster: {zone: a}\nlog: {level: debug}"))
        let twice: AgentSettings = try loaded("cluster.unshared: r.example/a\ncluster: {unshared: r.example/b}")
        #expect(twice.cluster.unsharedImages.count == 2 && twice.warnings.count == 1)
    }
}

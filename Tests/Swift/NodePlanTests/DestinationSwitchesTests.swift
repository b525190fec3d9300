import NodePlan
import Testing

@Suite struct DestinationSwitchesTests {
    private static let on: String = "enforce_destination_policy = true\nenforce_local_pull_destination_policy = true\n"

    private func transfer(_ value: String) -> TOML {
        var tree = TOML.table([:])
        tree[["plugins", "io.containerd.transfer.v1.local", "enforce_destination_policy"]] = .literal(value)
        return tree
    }

    private func text(_ release: String, _ files: TOML...) throws -> String {
        DestinationSwitches(files: files, release: try #require(ContainerdRelease(release))).text
    }

    @Test func aDumpHasOnlyTheSwitchesThatContainerdKnows() {
        #expect(DestinationSwitches(ContainerdConfig(.table([:]))).text.isEmpty)
        #expect(DestinationSwitches(ContainerdConfig(transfer("false"))).text == "enforce_destination_policy = false\n")
    }

    @Test func withoutADumpTheReleaseGivesTheDefault() throws {
        for release in ["2.0.15", "v2.3.9", "2.4.4-1", "2.4.10", "2.5.0", "3.0.0"] {
            #expect(try text(release) == Self.on, "\(release)")
        }
        for release in ["1.7.36", "2.0.14", "2.1.19", "2.3.8", "2.4.3", "2.4"] {
            #expect(try text(release, transfer("true")).isEmpty, "\(release)")
        }
    }

    @Test func theLastFileDecides() throws {
        #expect(try text("2.4.4", transfer("false"), transfer("true")) == Self.on)
        #expect(try text("2.4.4", transfer("false"), .table([:])).hasPrefix("enforce_destination_policy = false\n"))
    }
}

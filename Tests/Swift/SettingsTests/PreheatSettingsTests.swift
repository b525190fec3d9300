import OCISpec
@testable import Settings
import Testing

@Suite struct PreheatSettingsTests {
    private static let list = """
        - docker.io/nginx
        - &model {image: "r.example/model:7", nodeSelector: {example.com/gpu: true, role: ""}, zones: [a, b]}
        - {<<: *model, image: r.example/other}
        """

    @Test func aLabelsFileThatCannotBeLookedUpIsNotTakenForMissing() {
        var (files, settings) = (PreheatFiles(), AgentSettings.defaults.preheat)
        settings.labelsFile = "/no/such/labels"
        files.reload(settings)
        #expect(files.error == nil)
        // Like a closed directory, but for root too.
        settings.labelsFile = "/" + String(repeating: "a", count: 300) + "/labels"
        files.reload(settings)
        #expect(files.error?.origin == settings.labelsFile)
    }

    @Test func entriesAreReferencesOrSections() throws {
        let entries = try YAMLDocument.preheatList(Self.list, file: "list")
        #expect(
            entries.map(\.image.description) == ["docker.io/library/nginx", "r.example/model:7", "r.example/other"])
        #expect(entries[2].nodeSelector == ["example.com/gpu": "true", "role": ""] && entries[2].zones == ["a", "b"])
        #expect(try YAMLDocument("preheat.images:\n" + Self.list, file: "config").preheat == entries)
        #expect(try YAMLDocument("preheat:\n  images:\n", file: "config").preheat.isEmpty)
    }

    @Test func variablesTakeReferencesAndLabels() throws {
        let variables = ["CHUNKD_PREHEAT_IMAGES": "r.example/a,r.example/b", "CHUNKD_PREHEAT_LABELS": "pool=gpu,role="]
        let settings = try SettingsLoader(environment: variables, defaultFile: "/nonexistent").load()
        #expect(settings.preheat.images.count == 2 && settings.preheat.labels == ["pool": "gpu", "role": ""])
        #expect(SettingsTable.changes(.defaults, settings, reloaded: true) == ["preheat.images", "preheat.labels"])
        for wrong in ["pool", "=gpu", "a=b=c", "a=\u{1B}", "a=" + String(repeating: "b", count: 64)] {
            #expect(NodeLabels.parse(wrong) == nil)
        }
    }

    @Test func allLabelsAndOneZoneMustMatch() throws {
        let entries = try YAMLDocument.preheatList(Self.list, file: "list")
        let labels = ["example.com/gpu": "true", "role": "", "more": "1"]
        #expect(entries[0].selects(labels: nil, zone: nil) == true)
        #expect(entries[1].selects(labels: labels, zone: "b") == true)
        #expect(entries[1].selects(labels: ["example.com/gpu": "true"], zone: "b") == false)
        #expect(entries[1].selects(labels: nil, zone: "c") == false)
        #expect(entries[1].selects(labels: nil, zone: "a") == nil)
        #expect(entries[1].selects(labels: labels, zone: nil) == nil)
    }

    @Test(arguments: [
        ("", "write []"), ("images: []", "expected a list"), ("- r.example/a\n- nginx", "list:2: preheat.images"),
        ("- {image: r.example/a, zone: [a]}", "did you mean zones?"), ("- {zones: [a]}", "has no image"),
        ("- {image: r.example/a, retain: 5GiB}", "retain: expected true or false"),
        ("- {image: r.example/a, zones: a}", "zones: expected a list"),
        ("- {image: r.example/a, nodeSelector: a=b}", "such as {pool: gpu}"),
        ("- {image: r.example/a, nodeSelector: {a: b c}}", "a: b c"),
        ("- {image: r.example/a, nodeSelector: {matchLabels: {a: b}}}", "found a section"),
    ])
    func anInvalidListIsExplained(text: String, expected: String) {
        let error = #expect(throws: SettingsError.self) { try YAMLDocument.preheatList(text, file: "list") }
        #expect(error?.description.contains(expected) == true, "\(String(describing: error))")
    }

    @Test func theListIsLimited() throws {
        let full = String(repeating: "- r.example/a\n", count: PreheatEntry.maxCount)
        #expect(try YAMLDocument.preheatList(full, file: "list").count == PreheatEntry.maxCount)
        #expect(throws: SettingsError.self) { try YAMLDocument.preheatList(full + "- r.example/b", file: "list") }
    }
}

import ChunkCore
import OCISpec
import Testing

@Suite struct HubReferenceTests {
    static let digest = "sha256:" + String(repeating: "a", count: 64)

    @Test(arguments: [
        ("hf://Org/Model-1.5", "hf://Org/Model-1.5@main"), ("hf://gpt2@v1", "hf://gpt2@v1"),
        ("hf://models/o/m@refs%2Fpr%2F7", "hf://o/m@refs/pr/7"), ("hf://o/m@\(digest)", "hf://o/m@\(digest)"),
        ("hf://o/m@v1@\(digest)?layout=flat", "hf://o/m@v1@\(digest)"),
        (
            "hf://o/m?layout=hub-cache&include=b&include=a&include=b",
            "hf://o/m@main?include=a&include=b&layout=hub-cache"
        ),
        ("r.example/m?exclude=a b,#?/*", "r.example/m:latest?exclude=a%20b%2C%23%3F/*"),
    ])
    func textRoundTrips(typed: String, canonical: String) throws {
        let reference = try Reference(typed)
        #expect(reference.canonical == canonical)
        #expect(try Reference(reference.description) == reference)
        #expect(try Reference(reference.name).name == reference.name)
    }

    @Test func kserveWritesARevisionAfterAColon() throws {
        #expect(try Reference("hf://o/m:v1") == Reference("hf://o/m@v1"))
    }

    @Test(arguments: [
        ("hf://", "expected names"), ("hf://o/..", "expected names"), ("hf://o/a--b", "expected names"),
        ("hf://o/m:v1@v2", "branch"), ("hf://u:secret@o/m", "follows '@'"), ("hf://spaces/o/m", "only models"),
        ("hf://o/m/config.json", "--include"), ("hf://o/m@", "branch"), ("hf://o/m@%2E%2E/x", "branch"),
        ("hf://o/m@a@b", "branch"), ("hf://o/m@sha256:12", "64"), ("hf://o/m?token=secret", "include=GLOB"),
        ("hf://o/m?include=%", "percent"), ("hf://o/m?include=", "empty"), ("hf://o/m?layout=x", "hub-cache"),
        ("hf://o/m?exclude=a@\(digest)", "before '?'"), ("r.example/m?layout=hub-cache", "hf://"),
        ("hf://o/m/", "trailing '/'"),
    ])
    func errorsGiveAdvice(typed: String, advice: String) throws {
        let error = try #require(throws: OCISpecError.self) { try Reference(typed) }
        #expect(error.message.contains(advice) && !error.message.contains("secret"))
    }

    @Test func selectionsAreLimited() {
        #expect(throws: OCISpecError.self) { try FileSelection(include: (0...64).map { "\($0)" }) }
        #expect(throws: OCISpecError.self) { try FileSelection(exclude: [String(repeating: " ", count: 1024)]) }
    }

    @Test func noRegistryCanPoseAsTheHub() {
        #expect(throws: OCISpecError.self) { try Reference(registry: Reference.hubRegistry, repository: "o/m") }
    }

    @Test func exclusionWinsAndASlashMeansADirectory() throws {
        let selection = try FileSelection(include: ["*.json", "docs\\"], exclude: ["onnx/"])
        let paths = ["a.json", "x/a.json", "onnx/a.json", "docs/x/y", "docs", "a.JSON"]
        #expect(paths.filter(selection.matches) == ["a.json", "x/a.json", "docs/x/y"])
    }

    @Test func sharingPatternsCoverEverySpelling() throws {
        for text in ["hf://Org/*", "hf://org/model", "hf://*", "hf://org/mo*"] {
            let pattern = try #require(RepositoryPattern(text))
            #expect(pattern.matches("hf://ORG/Model") && !pattern.matches("r.example/org/model"))
        }
        #expect(RepositoryPattern("hf://org/*")?.matches("hf://other/model") == false)
        for mistaken in ["hf://org/model@main", "hf://org/", "org/model"] {
            #expect(RepositoryPattern.covering(mistaken).contains { $0.matches("hf://org/model") })
        }
    }

    @Test(arguments: [
        ("o/m/", "o/m"), ("o/m?token=secret", "o/m"), ("o/m#usage", "o/m"), ("o/m/tree/v2/onnx", "o/m@v2"),
        ("gpt2/blob/main/config.json", "gpt2@main"), ("o/m/tree/refs%2Fpr%2F7", "o/m@refs/pr/7"),
        ("o/m/tree/refs/pr/7", "o/m@refs/pr/7"), ("datasets/o/m", "datasets/o/m"), ("", "ORG/MODEL[@REVISION]"),
    ])
    func aPastedURLIsAnsweredWithItsReference(path: String, meant: String) throws {
        let error = try #require(throws: OCISpecError.self) { try Reference("https://huggingface.co/" + path) }
        #expect(error.message.hasSuffix("write hf://\(meant)"))
    }

    @Test func aQuotedPathKeepsOnlyVisibleCharacters() {
        #expect(OCISpecError.quote(path: "模型/é\u{1B}\u{9B}\u{202E}\u{2028}.txt") == "'模型/é????.txt'")
        #expect(OCISpecError.quote(path: String(repeating: "é", count: 500)).count == 63)
    }
}

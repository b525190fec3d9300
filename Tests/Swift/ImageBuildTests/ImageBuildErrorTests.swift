import ChunkCore
import Glibc
import ImageBuild
import LinuxSystem
import OCISpec
import TestSupport
import Testing

@Suite("What cannot be built is refused with its name, and leaves nothing behind")
struct ImageBuildErrorTests {
    private let fixture: BuildFixture

    init() throws { fixture = try BuildFixture("errors") }

    private func refusal(
        _ source: ImageSource, _ change: (inout BuildOptions) -> Void = { _ in }
    ) async -> (code: ImageBuildError.Code, message: String)? {
        do {
            try await fixture.build(source, change)
            return nil
        } catch let error as ImageBuildError {
            return (error.code, error.description)
        } catch { return nil }
    }

    @Test func argumentsMeanTheSameWhateverExists() throws {
        #expect(try ImageSource(argument: "/a") == .directory("/a"))
        #expect(try ImageSource(argument: "./a:b") == .directory("./a:b"))
        #expect(try ImageSource(argument: "..") == .directory(".."))
        #expect(try ImageSource(argument: "oci:/x/y") == .layout(path: "/x/y", tag: nil))
        #expect(try ImageSource(argument: "oci:x:v1") == .layout(path: "x", tag: "v1"))
        #expect(try ImageSource(argument: "oci:/x:y/z:v1") == .layout(path: "/x:y/z", tag: "v1"))
        #expect(try ImageSource(argument: "localhost:5000/a:b") == .registry(try Reference("localhost:5000/a:b")))
        #expect(try ImageDestination(argument: "oci:x") == .layout(path: "x", tag: nil))
        for wrong in ["", "oci:", "oci::v1", "oci:x:", "oci:x:a b", "usr", "Not A Reference"] {
            #expect(throws: ImageBuildError.self, "\(wrong)") { try ImageSource(argument: wrong) }
        }
        #expect(throws: ImageBuildError.self) { try ImageDestination(argument: "/directory") }
    }

    @Test func sourcesThatAreNotThereAreNamed() async throws {
        let missing = await refusal(.directory(fixture.path("missing")))
        #expect(missing?.code == .badSource && missing?.message.contains("missing") == true)
        try Directory.replaceFile(fixture.path("file"), [1])
        #expect(await refusal(.directory(fixture.path("file")))?.code == .badSource)
        #expect(await refusal(.layout(path: fixture.path("missing"), tag: nil))?.code == .badSource)
        #expect(await refusal(.directory("/etc")) { $0.temporaryDirectory = "/no/such/place" }?.code == .inputOutput)
        #expect(fixture.leftovers == [])
    }

    @Test func temporaryFilesInsideTheSourceAreRefused() async throws {
        let found = await refusal(.directory(fixture.scratch.path))
        #expect(found?.code == .invalidArgument && found?.message.contains("--temp-dir") == true)
        #expect(fixture.leftovers == [])
    }

    @Test func optionsOutsideTheirBoundsAreRefused() async throws {
        let tree = try fixture.scratch.makeDirectory("tree")
        try Directory.replaceFile(tree + "/file", [UInt8](repeating: 1, count: 10_000))
        #expect(await refusal(.directory(tree)) { $0.format = .zstd(level: 99) } != nil)
        #expect(fixture.leftovers == [])
    }

    @Test func aPathTooLongForTheSystemIsNamed() async throws {
        let tree = try fixture.scratch.makeDirectory("tree")
        // Paths have at most PATH_MAX bytes: 4096.
        let name = String(repeating: "d", count: 250)
        try Command.run(
            "sh", "-c", "cd '\(tree)'; for i in $(seq 20); do mkdir \(name); cd -P \(name); done; echo x >file")
        let found = await refusal(.directory(tree))
        #expect(found?.code == .inputOutput && found?.message.contains(name) == true, "\(String(describing: found))")
        #expect(fixture.leftovers == [])
    }

    @Test func aFileThatNoImageCanHoldIsNamed() async throws {
        var tar = TarArchive()
        let large = [UInt8](repeating: 1, count: 60_000)
        tar.add("a/b/file", xattrs: (0..<5).map { ("user.\($0)", large) })
        try OCIImage(layers: [tar]).write(to: fixture.path("source"), tag: "t")
        let found = await refusal(.layout(path: fixture.path("source"), tag: "t"))
        #expect(
            found?.code == .invalidImage && found?.message.contains("/a/b/file") == true, "\(String(describing: found))"
        )
    }

    @Test func cancellingEndsTheBuildAndCleansUp() async throws {
        let tree = try fixture.scratch.makeDirectory("tree")
        try Directory.replaceFile(tree + "/large", [UInt8](repeating: 1, count: 10 << 20))
        let options = try fixture.options()
        let target = fixture.path("image")
        let packing = Monitor(false)
        let cancelled = Monitor(false)
        let task = Task {
            try await ImageBuilder(options: options).build(
                source: .directory(tree), destination: .layout(path: target, tag: nil)
            ) { _ in
                packing.update { $0 = true }
                _ = cancelled.wait { $0 ? true : nil }
            }
        }
        #expect(await onOtherThread { packing.wait { $0 ? true : nil } ?? false })
        task.cancel()
        cancelled.update { $0 = true }
        await #expect(throws: ImageBuildError.self) { _ = try await task.value }
        #expect(fixture.leftovers == [])
        #expect(!Directory.exists(target))
    }

    /// Waits on a thread of its own: the cooperative pool must not block.
    private func onOtherThread(_ body: @escaping @Sendable () -> Bool) async -> Bool {
        await withCheckedContinuation { continuation in
            do {
                try Thread.start("test-wait") { continuation.resume(returning: body()) }
            } catch { continuation.resume(returning: false) }
        }
    }
}

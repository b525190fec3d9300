import ChunkCore
import Containerd
import Installer
import NodePlan
import Snapshotter
import TOMLReading

let installerFuzzTargets: [FuzzTarget] = [
    FuzzTarget(name: "bus-message", run: fuzzBusMessage),
    FuzzTarget(name: "node-text", run: fuzzNodeText),
    FuzzTarget(
        name: "image-links",
        run: { _ = (ImageLinks(json: $0), PulledImages.diffIDs(inConfig: $0), ReuseReply(json: $0)) }),
    FuzzTarget(name: "lease-list", run: fuzzLease),
]

@Sendable private func fuzzLease(_ bytes: [UInt8]) {
    _ = GateProtocol.ContainerdLease.creation(inList: bytes[...])
    _ = GateProtocol.ContainerdLease.content(inResources: bytes[...])
    _ = GateProtocol.ContainerdLease.repositories(inInfo: bytes[...])
}

@Sendable private func fuzzBusMessage(_ bytes: [UInt8]) {
    if BusMessage(bytes) != nil { require(BusMessage.length(of: bytes) == bytes.count, "a message of another length") }
    let text = String(decoding: bytes, as: UTF8.self)
    let call = BusMessage(BusMessage.call("a.b", "C", at: "/d", [.string(text), .string(text)], serial: 1))
    require(call?.member == "C" && call?.values == [text, text], "writing and reading changes a call")
}

/// The same text as each of the files that the installer reads on a node, and as a name in containerd's configuration.
@Sendable private func fuzzNodeText(_ bytes: [UInt8]) {
    let text = String(decoding: bytes, as: UTF8.self)
    if case .wrapped(let command)? = try? Launch.wrapping(UnitText([text])) {
        require(command.lines.count == 1, "a command of several lines")
        let update = StartCommand.Update(UnitText([text]), Paths(directory: "/opt/chunkd")) { _ in "" }
        require(update.dropIn?.lines.count == 4, "a drop-in with further lines")
    }
    if let desired = try? DesiredState(.settle, variables: text.assignments) {
        require(
            (try? DesiredState(.settle, variables: desired.stored.assignments))?.paths == desired.paths,
            "storing changes HOST_DIR")
    }
    _ = (Trial(text: text), ContainerdRelease(text), text.words.flag("c", "config"))
    for next in Generations([.agent: text]).nextTexts {
        require(!Generations([.agent: next]).behind.contains(.agent), "a new generation is behind")
    }
    // TOMLKit passes strings as C strings.
    guard !bytes.contains(0), bytes.count < 256 else { return }
    _ = MissingStep(text: text)
    if text.allSatisfy(\.isASCII), let file = try? TOML(parsing: text) {
        for release in ["1.7", "2.3"].compactMap(ContainerdRelease.init) {
            let files = ContainerdFiles([(ContainerdFiles.mainPath, file)], release: release)
            guard let step = files.hostsLookup.missingStep(toRead: "/a", at: files.registryPlace) else { continue }
            require(MissingStep(text: step.text) == step, "a step of further lines")
        }
    }
    var tree = TOML.table([:])
    tree[ContainerdConfig(tree).registry + ["mirrors", text.lines[0], "endpoint"]] = .array(text.lines.map(TOML.string))
    for (name, file) in InlineHosts(ContainerdConfig(tree))?.files ?? [:] {
        require(!name.contains("/") && !name.hasPrefix("."), "the directory \(name)")
        require(file.contains("server = ") || name == "_default", "a file without a server")
    }
    if text.allSatisfy(\.isASCII) { require((try? TOML(parsing: tree.document)) == tree, "writing changes TOML") }
}

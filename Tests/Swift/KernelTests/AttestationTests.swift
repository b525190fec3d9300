import ChunkCore
import Glibc
import ImageFormat
import Integrity
import LinuxSystem
import PKI
import PeerNetwork
import TestSupport
import Testing
import Zstandard

/// Layers that chunkgate mounts on an indexer's word, before their archives have come.
@Suite(.serialized, .enabled(if: KernelRequirement.shouldRun, "\(KernelRequirement.comment)"))
struct AttestationTests {
    enum Statement: CaseIterable {
        case honest
        /// Two files have each other's names.
        case otherNames
        /// Bytes stand behind the end of a file, where a program could map them.
        case plantedBytes
    }

    /// A layer with files of 100 bytes, as its archive and in its two parts.
    private struct Layer {
        let archive: [UInt8]
        let headers: [UInt8]
        var device: [UInt8]

        init(_ names: String...) throws {
            var tar = TarArchive()
            for (number, name) in names.enumerated() {
                tar.add(name, .file, [UInt8](repeating: UInt8(number + 1), count: 100))
            }
            var (headers, device): ([UInt8], [UInt8]) = ([], [])
            var splitter = LayerSplitter()
            try tar.whole.withUnsafeBytes {
                try splitter.feed($0, headers: { headers += $0 }, chunk: { device += $0 })
            }
            try splitter.finish { device += $0 }
            archive = tar.whole
            (self.headers, self.device) = (headers, device)
        }
    }

    private let scratch: ScratchDirectory
    private let authority: DevelopmentAuthority
    private let signer: DevelopmentAuthority.Files

    init() throws {
        scratch = try ScratchDirectory("voucher")
        authority = try DevelopmentAuthority.create(
            directory: scratch.appending("pki"), trustDomain: try #require(TrustDomain("test.local")),
            validity: .days(1))
        signer = try authority.issue(indexer: try #require(NodeName("pipeline")), validity: .days(1))
    }

    /// Has the signer say that the archive consists of these headers and this device, and offers that to the gate.
    private func offer(
        _ archive: [UInt8], headers: [UInt8], device: [UInt8], chunkSize: Int = 8192,
        by other: DevelopmentAuthority.Files? = nil, to client: GateClient
    ) throws -> UInt32? {
        let signer = other ?? self.signer
        let chunks = stride(from: 0, to: device.count, by: chunkSize).map { device[$0...].prefix(chunkSize) }
        let index = try ChunkIndex(chunks: chunks.map { (UInt64($0.endIndex), SHA256.hash(Array($0))) })
            .caibx(sizes: (4096, 4096, 4096))
        let stored = try headers.withUnsafeBytes { try FrameCompressor().compress($0) }
        func contents(_ path: String) throws -> [UInt8] {
            try File(path: path, flags: O_RDONLY).contents(limit: 65_536)
        }
        let pem = try contents(signer.certificate)
        let certificate = try #require(LayerAttestation.certificate(inPEM: pem))
        let key = try contents(signer.key)
        let attestation = try #require(
            LayerAttestation(
                diffID: SHA256.hash(archive), headers: SHA256.hash(stored),
                index: device.isEmpty ? nil : SHA256.hash(index)
            )
            .signed(by: certificate, key: key))
        let answer = try client.ask(
            .offerLayer(SHA256.hash(archive)), try [stored, attestation.encoded(), index].map(GateImage.sealed))
        guard case .reply(let errno, _, _) = answer else { return nil }
        return errno
    }

    @Test func aFullTableRefusesAnOffer() throws {
        let gate = try RunningGate(scratch, arguments: ["--indexers", authority.bundle])
        defer { gate.killAndUnmount() }
        _ = try gate.addPulls(4096, closing: try gate.connect())
        let layer = try Layer("a")
        let errno: UInt32? = try offer(layer.archive, headers: layer.headers, device: layer.device, to: gate.connect())
        #expect(errno == UInt32(ENOSPC))
    }

    /// Opens an image of one layer. Each name stands for another image.
    private func open(
        _ layer: Layer, named name: String = "first", mount: Bool = true, in client: GateClient
    ) throws -> GateProtocol.Event {
        let rootfs = #"{"type":"layers","diff_ids":["\#(SHA256.hash(layer.archive))"]}"#
        let config = Array(#"{"author":"\#(name)","rootfs":\#(rootfs)}"#.utf8)
        let manifest = Array(#"{"config":{"digest":"\#(SHA256.hash(config))"},"layers":[]}"#.utf8)
        return try client.ask(
            .openOCIImage(manifest: SHA256.hash(manifest), mount: mount), try [manifest, config].map(GateImage.sealed))
    }

    private func image(_ answer: GateProtocol.Event) throws -> GateProtocol.ImageInfo {
        guard case .image(let info) = answer else { throw FixtureError("not opened: \(answer)") }
        return info
    }

    private func errno(_ answer: GateProtocol.Event) -> Int32? {
        if case .reply(let errno, _, _) = answer { Int32(errno) } else { nil }
    }

    @Test func otherRequestsAreAnsweredWhileOfferedHeadersAreChecked() throws {
        let gate = try RunningGate(scratch, arguments: ["--indexers", authority.bundle])
        defer { gate.killAndUnmount() }
        let client = try gate.connect()
        let layer = try Layer("a", "b")
        let fault = try SystemCallFault(.stall, of: ["pwrite64"], inThreads: "layers", of: try gate.child())
        let outcome = Monitor<UInt32?>(nil)
        try Thread.start("offer") { [self] in
            let errno: UInt32? = try? offer(layer.archive, headers: layer.headers, device: layer.device, to: client)
            outcome.update { $0 = errno }
        }.detach()
        try #require(Wait.until(.seconds(20)) { fault.isReached })
        #expect(try client.ask(.list) == .end)
        fault.end()
        #expect(outcome.wait(until: .now.adding(milliseconds: 20_000)) { $0 } == 0)
    }

    @Test func anInvalidLayerIsNeverMountedAgainAndItsIndexerStaysDistrusted() throws {
        var gate = try RunningGate(scratch, arguments: ["--indexers", authority.bundle])
        defer { gate.killAndUnmount() }
        var client = try gate.connect()
        func restart() throws {
            client.close()
            gate.stop()
            gate = try RunningGate(scratch, arguments: ["--indexers", authority.bundle])
            client = try gate.connect()
        }
        let (layer, lie) = (try Layer("a", "b"), try Layer("b", "a").headers)
        let archive = SHA256.hash(layer.archive)
        #expect(try offer(layer.archive, headers: lie, device: layer.device, to: client) == 0)
        let info = try image(try open(layer, mount: false, in: client))
        #expect(try client.fill(.init(blob: info.blobs[0].handle, chunk: 0), layer.device) == .resident)
        try #require(try Wait.until(.seconds(20)) { try client.counters()[.falseVouchers] == 1 })
        for isRestarted in [false, true] {
            if isRestarted { try restart() }
            #expect(try image(try open(layer, mount: false, in: client)).tainted)
            #expect(errno(try open(layer, in: client)) == EACCES)
            #expect(errno(try client.ask(.beginLayer(archive))) == EEXIST)
            #expect(errno(try open(layer, named: "second", in: client)) == EACCES)
        }

        #expect(errno(try client.ask(.removeImage(manifest: info.manifest))) == 0)
        try restart()
        #expect(try offer(layer.archive, headers: lie, device: layer.device, to: client) == UInt32(EACCES))
        #expect(errno(try client.ask(.beginLayer(archive))) == 0)
        _ = try client.ask(
            .appendLayer(archive, count: .init(layer.archive.count)), [try GateImage.sealed(layer.archive)])
        #expect(errno(try client.ask(.endLayer(archive))) == 0)
        let whole = try image(try open(layer, in: client))
        #expect(try !whole.tainted && File(path: whole.path + "/a", flags: O_RDONLY).bytes(at: 0, count: 1) == [1])

        func doctor() throws -> String {
            var command = Command(Programs.path("chunkctl"), ["doctor"])
            command.environment = ["CHUNKD_CONFIG": "/dev/null", "CHUNKD_STATE_DIR": gate.state]
            return try command.run().text
        }
        #expect(try doctor().contains("signed an invalid index: spiffe://test.local/chunkd/indexer/pipeline"))
        try Directory.removeFlat(gate.state + "/gate/distrusted")
        #expect(try !doctor().contains("indexer"))
        let other = try Layer("c")
        #expect(try offer(other.archive, headers: other.headers, device: other.device, to: client) == 0)
    }

    /// Writes the file of indexers: a line, and the CA.
    private func trust(but line: String) throws -> String {
        let path = scratch.appending("indexers.pem")
        let bundle = try File(path: authority.bundle, flags: O_RDONLY).contents(limit: 65_536)
        try Directory.replaceFile(path, Array("\(line)\n".utf8) + bundle)
        return path
    }

    /// The line for the signer's key, made as docs/use/indexes.md says.
    private func distrustLine() throws -> String {
        let script = "openssl x509 -in \(signer.certificate) -noout -pubkey | openssl pkey -pubin -outform DER"
        return "distrust sha256:" + (try Command.run("sh", "-c", script + " | sha256sum").prefix(64))
    }

    @Test func aDistrustedKeyVouchesForNothingThatIsNotProven() throws {
        var gate = try RunningGate(scratch, arguments: ["--indexers", try trust(but: "")])
        defer { gate.killAndUnmount() }
        var client = try gate.connect()
        // It has the same name and the same CA.
        let successor = try authority.issue(
            indexer: try #require(NodeName("pipeline")), validity: .days(1), output: try scratch.makeDirectory("next"))
        let (honest, removed, later, other) = (try Layer("a"), try Layer("b"), try Layer("c"), try Layer("d"))
        for layer in [honest, removed] {
            #expect(try offer(layer.archive, headers: layer.headers, device: layer.device, to: client) == 0)
        }
        #expect(try offer(other.archive, headers: other.headers, device: other.device, by: successor, to: client) == 0)
        #expect(try !image(try open(honest, in: client)).tainted)
        let unwanted = try image(try open(removed, named: "removed", mount: false, in: client))

        let path = try trust(but: try distrustLine())
        for isRestarted in [false, true] {
            if isRestarted {
                client.close()
                gate.stop()
                gate = try RunningGate(scratch, arguments: ["--indexers", path])
                client = try gate.connect()
            }
            #expect(
                try offer(later.archive, headers: later.headers, device: later.device, to: client) == UInt32(EACCES))
            #expect(try image(try open(honest, mount: false, in: client)).tainted)
            #expect(errno(try open(honest, in: client)) == EACCES)
            #expect(errno(try open(honest, named: "second", in: client)) == EACCES)
            #expect(try !image(try open(other, named: "other", in: client)).tainted)
        }

        let blob = try image(try open(honest, mount: false, in: client)).blobs[0].handle
        #expect(try client.fill(.init(blob: blob, chunk: 0), honest.device) == .resident)
        #expect(try Wait.until(.seconds(20)) { try !image(try open(honest, mount: false, in: client)).tainted })
        #expect(try image(try open(honest, in: client)).mounted)

        // A pull that finds the layer on the node must not keep it there.
        #expect(errno(try client.ask(.beginLayer(SHA256.hash(removed.archive)))) == EEXIST)
        #expect(errno(try client.ask(.removeImage(manifest: unwanted.manifest))) == 0)
        #expect(
            try offer(removed.archive, headers: removed.headers, device: removed.device, by: successor, to: client) == 0
        )
        #expect(try !image(try open(removed, named: "removed", in: client)).tainted)
        #expect(try client.counters()[.falseVouchers] == 0)
    }

    @Test func whatIsNotKnownAboutKeysCountsAsDistrusted() throws {
        let gate = try RunningGate(scratch, arguments: ["--indexers", try trust(but: "")])
        defer { gate.killAndUnmount() }
        let client = try gate.connect()
        let (layer, next) = (try Layer("a"), try Layer("b"))
        #expect(try offer(layer.archive, headers: layer.headers, device: layer.device, to: client) == 0)
        _ = try image(try open(layer, mount: false, in: client))
        func isTainted(with line: String) throws -> Bool {
            _ = try trust(but: line)
            return try image(try open(layer, mount: false, in: client)).tainted
        }
        let stranger = "distrust \(SHA256.hash([]))"
        for mistyped in [String(stranger.dropLast()), stranger.uppercased(), stranger + " more", "distrust"] {
            #expect(try isTainted(with: mistyped), "\(mistyped)")
            #expect(try offer(next.archive, headers: next.headers, device: next.device, to: client) == UInt32(EACCES))
        }
        #expect(try !isTainted(with: " \(stranger) # leaked\r"))
        // Earlier releases recorded no key.
        try #require(unlink("\(gate.state)/gate/layers/\(SHA256.hash(layer.archive).hex)/key") == 0)
        #expect(try isTainted(with: stranger))
        #expect(try !isTainted(with: ""))
    }

    /// Any user who may run an image could otherwise taint the images of others, and end lazy starts on the node.
    @Test(arguments: [true, false]) func anUnusableFileOfIndexersIsNamed(isDirectory: Bool) throws {
        let path = isDirectory ? try scratch.makeDirectory("indexers") : scratch.appending("indexers")
        if !isDirectory { try Directory.replaceFile(path, Array("no certificate\n".utf8)) }
        let gate = try RunningGate(scratch, arguments: ["--indexers", path])
        defer { gate.killAndUnmount() }
        let cause = isDirectory ? "EISDIR" : "no PEM certificate"
        #expect(
            Wait.until(.seconds(20)) {
                gate.process.log.split(separator: "\n").contains { $0.contains(path) && $0.contains(cause) }
            })
    }

    @Test func anImageThatNamesALayersDigestForOtherDataHarmsNeitherLayerNorIndexer() throws {
        let gate = try RunningGate(scratch, arguments: ["--indexers", authority.bundle])
        defer { gate.killAndUnmount() }
        let client = try gate.connect()
        let layer = try Layer("a", "b")
        #expect(try offer(layer.archive, headers: layer.headers, device: layer.device, to: client) == 0)
        #expect(try !image(try open(layer, mount: false, in: client)).tainted)

        let tree = try scratch.makeDirectory("tree")
        try Command.run("sh", "-c", "echo other >\(tree)/file")
        let other = try GateImage(tree: tree, in: scratch)
        let text = String(decoding: other.manifest, as: UTF8.self)
        let manifest = Array(text.replacing("\(SHA256.hash(other.blob))", with: "\(SHA256.hash(layer.archive))").utf8)
        let info = try image(
            try client.ask(
                .openImage(manifest: SHA256.hash(manifest), mount: false, blobCount: 1),
                try [manifest, other.bootstrap, other.indexFile].map(GateImage.sealed)))
        #expect(try client.fill(.init(blob: info.blobs[0].handle, chunk: 0), other.chunk(0)) == .resident)
        try #require(
            try Wait.until(.seconds(20)) {
                let counters = try client.counters()
                return counters[.graduations] == 1 || counters[.falseVouchers] == 1
            })
        #expect(try client.counters()[.falseVouchers] == 0)
        #expect(try !image(try open(layer, in: client)).tainted)
        let next = try Layer("c")
        #expect(try offer(next.archive, headers: next.headers, device: next.device, to: client) == 0)
    }

    @Test func aBuiltImageThatSharesTheDataOfAnInvalidLayerIsNotHarmed() throws {
        let gate = try RunningGate(scratch, arguments: ["--indexers", authority.bundle])
        defer { gate.killAndUnmount() }
        let client = try gate.connect()
        let (layer, lie) = (try Layer("a", "b"), try Layer("b", "a").headers)
        let archive = SHA256.hash(layer.archive)
        let index = try ChunkIndex(chunks: [(UInt64(layer.device.count), SHA256.hash(layer.device))])
            .caibx(sizes: (4096, 4096, 4096))
        let tree = try scratch.makeDirectory("tree")
        try Command.run("sh", "-c", "head -c 100 /dev/urandom >\(tree)/file")
        let made = try GateImage(tree: tree, in: scratch)
        let text = String(decoding: made.manifest, as: UTF8.self)
        let manifest = Array(text.replacing("\(SHA256.hash(made.indexFile))", with: "\(SHA256.hash(index))").utf8)
        func openBuilt(names: [Digest]) throws -> GateProtocol.Event {
            try client.ask(
                .openNamed(manifest: SHA256.hash(manifest), mount: true, names: names),
                try [manifest, made.bootstrap, index].map(GateImage.sealed))
        }
        for names in [[], [archive, archive]] { #expect(errno(try openBuilt(names: names)) == EINVAL) }
        let built = try image(try openBuilt(names: [archive]))
        #expect(try offer(layer.archive, headers: lie, device: layer.device, to: client) == 0)
        let oci = try image(try open(layer, mount: false, in: client))
        #expect(oci.blobs.map(\.handle) == built.blobs.map(\.handle))
        #expect(try client.fill(.init(blob: built.blobs[0].handle, chunk: 0), layer.device) == .resident)
        try #require(try Wait.until(.seconds(20)) { try client.counters()[.falseVouchers] == 1 })
        #expect(try image(try open(layer, mount: false, in: client)).tainted)
        #expect(try !image(try openBuilt(names: [archive])).tainted)

        #expect(errno(try client.ask(.removeImage(manifest: oci.manifest))) == 0)
        #expect(try image(try openBuilt(names: [archive])).blobs[0].fullyCached)
        #expect(try File(path: built.path + "/file", flags: O_RDONLY).bytes(at: 0, count: 1) == [1])
        #expect(errno(try client.ask(.beginLayer(archive))) == 0, "the false layer is in the way of the right one")
    }

    @Test func anInvalidLayerStaysRefusedWhenItsAttestationCannotBeLookedUp() throws {
        let gate = try RunningGate(scratch, arguments: ["--indexers", authority.bundle])
        defer { gate.killAndUnmount() }
        let client = try gate.connect()
        let (layer, lie) = (try Layer("a", "b"), try Layer("b", "a").headers)
        #expect(try offer(layer.archive, headers: lie, device: layer.device, to: client) == 0)
        let info = try image(try open(layer, mount: false, in: client))
        #expect(try client.fill(.init(blob: info.blobs[0].handle, chunk: 0), layer.device) == .resident)
        try #require(try Wait.until(.seconds(20)) { try client.counters()[.falseVouchers] == 1 })
        // Below a link to itself every look-up fails, as on a failing disk.
        let directory = "\(gate.state)/gate/layers/\(SHA256.hash(layer.archive).hex)"
        try #require(rename(directory, scratch.appending("layer")) == 0 && symlink(directory, directory) == 0)
        #expect(errno(try client.ask(.removeLayers, [try GateImage.sealed([])])) == 0)
        #expect(errno(try open(layer, in: client)) == EACCES)
    }

    @Test func damageOnDiskIsRepairedAndNotBlamedOnTheIndexer() throws {
        let gate = try RunningGate(scratch, arguments: ["--indexers", authority.bundle])
        defer { gate.killAndUnmount() }
        let client = try gate.connect()
        let layer = try Layer("a", "b")
        #expect(
            try offer(layer.archive, headers: layer.headers, device: layer.device, chunkSize: 4096, to: client) == 0)
        let blob = try image(try open(layer, mount: false, in: client)).blobs[0].handle
        func fill(_ chunk: Int) throws {
            let bytes = Array(layer.device.dropFirst(chunk * 4096).prefix(4096))
            #expect(try client.fill(.init(blob: blob, chunk: UInt32(chunk)), bytes) == .resident)
        }
        try fill(0)
        let blobs = gate.state + "/gate/blobs/"
        try File(path: blobs + storedEntries(blobs)[0] + "/data", flags: O_WRONLY).writeAll([9], at: 5)
        try fill(1)
        try #require(
            try Wait.until(.seconds(20)) { try client.counters()[.verifyFailures] == 1 }, "\(gate.process.log)")
        #expect(try Wait.until(.seconds(20)) { try client.residency(blob) == [0b10] })
        try fill(0)
        #expect(try Wait.until(.seconds(20)) { try client.counters()[.graduations] == 1 }, "\(gate.process.log)")
        #expect(try client.counters()[.falseVouchers] == 0)
    }

    @Test func headersThatGiveNoTreeAreNotInTheWayOfTheLayer() throws {
        let gate = try RunningGate(scratch, arguments: ["--indexers", authority.bundle])
        defer { gate.killAndUnmount() }
        let client = try gate.connect()
        let layer = try Layer("a")
        let noTar = [0x7F] + layer.headers.dropFirst()
        #expect(try offer(layer.archive, headers: noTar, device: layer.device, to: client) == UInt32(EINVAL))
        // These have more data than the device.
        #expect(try offer(layer.archive, headers: try Layer("a", "b").headers, device: layer.device, to: client) == 0)
        #expect(errno(try open(layer, in: client)) == EINVAL)
        #expect(try offer(layer.archive, headers: layer.headers, device: layer.device, to: client) == 0)
        #expect(try Directory.names(try image(try open(layer, in: client)).path) == ["a"])
    }

    @Test func anIndexerThatHidesAllDataOfALayerIsFoundAtOnce() throws {
        let gate = try RunningGate(scratch, arguments: ["--indexers", authority.bundle])
        defer { gate.killAndUnmount() }
        let client = try gate.connect()
        let layer = try Layer("a")
        #expect(try offer(layer.archive, headers: try Layer().headers, device: [], to: client) == UInt32(EACCES))
        #expect(try client.counters()[.falseVouchers] == 1)
        #expect(try storedEntries(gate.state + "/gate/layers").isEmpty)
        #expect(try offer(layer.archive, headers: layer.headers, device: layer.device, to: client) == UInt32(EACCES))
    }

    @Test(arguments: Statement.allCases)
    func aLayerHasToProveWhatItsIndexerSaid(_ statement: Statement) throws {
        let gate = try RunningGate(scratch, arguments: ["--indexers", authority.bundle])
        defer { gate.killAndUnmount() }
        let client = try gate.connect()
        var layer = try Layer("a", "b")
        if statement == .plantedBytes { layer.device[200] = 7 }
        let headers = statement == .otherNames ? try Layer("b", "a").headers : layer.headers
        #expect(try offer(layer.archive, headers: headers, device: layer.device, to: client) == 0)

        let opened = try open(layer, in: client)
        guard case .image(let info) = opened, let blob = info.blobs.first else {
            throw FixtureError("not opened: \(opened)")
        }
        #expect(info.mounted && blob.residentCount == 0)
        #expect(try client.fill(.init(blob: blob.handle, chunk: 0), layer.device) == .resident)

        let isHonest = statement == .honest
        let counter: GateProtocol.Counter = isHonest ? .graduations : .falseVouchers
        #expect(try Wait.until(.seconds(20)) { try client.counters()[counter] == 1 }, "\(gate.process.log)")
        #expect(try client.counters()[.falseVouchers] == (isHonest ? 0 : 1))
        let now = try client.ask(.openImage(manifest: info.manifest, mount: false, blobCount: 0))
        guard case .image(let after) = now else { throw FixtureError("gone: \(now)") }
        #expect(after.tainted == !isHonest)
        #expect(after.blobs.first?.fullyCached == isHonest)

        let other = try Layer("c")
        let answer = try offer(other.archive, headers: other.headers, device: other.device, to: client)
        #expect(answer == (isHonest ? 0 : UInt32(EACCES)), "an indexer that was wrong is believed again")
    }

    @Test func anIndexEndsTheDraftOfItsLayer() throws {
        let gate = try RunningGate(scratch, arguments: ["--indexers", authority.bundle])
        defer { gate.killAndUnmount() }
        let client = try gate.connect()
        let layer = try Layer("a")
        let archive = SHA256.hash(layer.archive)
        #expect(errno(try client.ask(.beginLayer(archive))) == 0)
        #expect(try offer(layer.archive, headers: layer.headers, device: layer.device, to: client) == 0)
        let answer = try client.ask(.appendLayer(archive, count: 512), [try GateImage.sealed(layer.archive)])
        #expect(errno(answer) == ENOENT)
        #expect(errno(try client.ask(.beginLayer(archive))) == EEXIST)
    }

    @Test func layersThatAreGivenUpLeaveRoomForOthers() throws {
        let gate = try RunningGate(scratch)
        defer { gate.killAndUnmount() }
        let client = try gate.connect()
        for number in 0..<UInt8(40) {
            let layer = SHA256.hash([number])
            #expect(errno(try client.ask(.beginLayer(layer))) == 0, "layer \(number)")
            #expect(errno(try client.ask(.appendLayer(layer, count: 0))) == 0)
        }
        #expect(try storedEntries(gate.state + "/gate/layers").isEmpty)
    }

    @Test func interleavedLayersAreWrittenEachInItsOwnOrder() throws {
        let gate = try RunningGate(scratch)
        defer { gate.killAndUnmount() }
        let client = try gate.connect()
        let archives = try (0..<8).map { try Layer("a\($0)", "b", "c").archive }
        var sent: UInt32 = 1
        func sendToAll(_ request: (Digest) -> GateProtocol.Request, piece: Range<Int>? = nil) throws {
            for archive in archives {
                sent += 1
                let files = try piece.map { [try GateImage.sealed(Array(archive[$0]))] } ?? []
                try client.send(request(SHA256.hash(archive)), number: sent, files)
            }
        }
        // No request waits for the answer to the one before.
        try sendToAll { .beginLayer($0) }
        for start in stride(from: 0, to: archives[0].count, by: 1000) {
            let piece = start..<min(start + 1000, archives[0].count)
            try sendToAll({ .appendLayer($0, count: UInt32(piece.count)) }, piece: piece)
        }
        try sendToAll { .endLayer($0) }
        for number in 2...sent { #expect(errno(try client.event { $1 == number ? $0 : nil }) == 0) }
        for archive in archives { #expect(errno(try client.ask(.beginLayer(SHA256.hash(archive)))) == EEXIST) }
    }

    @Test func aDisconnectForgetsEveryUnfinishedLayer() throws {
        let gate = try RunningGate(scratch)
        defer { gate.killAndUnmount() }
        let client = try gate.connect()
        let answers = try (0..<UInt8(17)).map { errno(try client.ask(.beginLayer(SHA256.hash([$0])))) }
        #expect(answers == Array(repeating: 0, count: 16) + [EAGAIN])
        #expect(try storedEntries(gate.state + "/gate/layers").count == 16)
        client.close()
        #expect(try Wait.until(.seconds(20)) { try storedEntries(gate.state + "/gate/layers").isEmpty })
    }

    @Test func aNodesCertificateVouchesForNothing() throws {
        let node = try authority.issue(try #require(NodeName("node-1")), validity: .days(1))
        let certificate = try File(path: node.certificate, flags: O_RDONLY).contents(limit: 65_536)
        let key = try File(path: node.key, flags: O_RDONLY).contents(limit: 65_536)
        let digest = SHA256.hash([1])
        let der = try #require(LayerAttestation.certificate(inPEM: certificate))
        let attestation = try #require(
            LayerAttestation(diffID: digest, headers: digest, index: nil).signed(by: der, key: key))
        let bundle = try File(path: authority.bundle, flags: O_RDONLY).contents(limit: 65_536)
        #expect(AttestationAuthorities(pem: bundle).signer(of: attestation) == nil)
        #expect(LayerAttestation(decoding: attestation.encoded()) == attestation)
    }
}

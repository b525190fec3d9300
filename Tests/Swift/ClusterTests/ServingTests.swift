import Catalogue
import ChunkCore
import FetchScheduling
import Gossip
import LinuxSystem
import PeerNetwork
import Testing

@testable import Agent
@testable import Cluster
@testable import Integrity

@Suite struct ServingTests {
    private let key: BlobKey
    private let layout: BlobLayout
    private let state: SharedBlobTable
    private let id: WireID
    /// Of two names, who may have the other fetch and who may not.
    private let below: NodeName
    private let above: NodeName

    init() throws {
        let digest = SHA256.hash(Array("blob".utf8))
        key = BlobKey(blob: digest, index: digest)
        let chunks = (0..<4).map { (end: UInt64($0 + 1) * 4096, digest: SHA256.hash([UInt8($0)])) }
        layout = BlobLayout(raw: try ChunkIndex(chunks: chunks))
        id = WireID.blob(digest, index: digest, key: nil)
        let own = try #require(NodeName("own"))
        var state = SharedBlobTable(own: own)
        state.swarms[key] = Swarm(id: id, key: nil, layout: layout)
        state.byID[id] = key
        self.state = state
        let others = (0..<32).compactMap { NodeName("node-\($0)") }
        let blob = id
        below = try #require(others.first { ContentIndex.mayAsk($0, own, blob, segment: 0) })
        above = try #require(others.first { !ContentIndex.mayAsk($0, own, blob, segment: 0) })
    }

    private func request(_ chunk: Int, count: Int = 1, fetch: Bool = true) -> ChunkRequest {
        ChunkRequest(chunk: WireID(layout.index[chunk].digest), blob: id, at: chunk, count: count, fetch: fetch)
    }

    @Test func whatIsOnItsWayWhenTheTimeIsOverIsBusyAndNotAbsent() {
        var state = state
        state.swarms[key]?.inFlight[1] = .seconds(1)
        let now = Duration.seconds(2)
        guard case .wait = state.look(request(1), below, hasAsked: false, mayWait: true, now: now) else {
            Issue.record("no request waits for a chunk that is on its way")
            return
        }
        guard
            case .answer(.busy(.zero, [])) = state.look(request(1), below, hasAsked: true, mayWait: false, now: now)
        else {
            Issue.record("who heard absent would go to the registry")
            return
        }
        guard
            case .answer(.absent) = state.look(
                request(1, fetch: false), below, hasAsked: true, mayWait: false, now: now)
        else {
            Issue.record("who asks only for what is here hears that it is not")
            return
        }
    }

    @Test func whatIsHereButCannotBeReadYetIsBusy() {
        var state = state
        state.swarms[key]?.setResident(1)
        // Neither waited for nor fetched: the wait would be over at once, again and again.
        for mayWait in [true, false] {
            guard
                case .answer(.busy(.zero, [])) = state.look(
                    request(1), below, hasAsked: false, mayWait: mayWait, now: .zero)
            else {
                Issue.record("the gate's descriptor is not here")
                return
            }
        }
    }

    @Test func eachUploadEndsByItsOwnTicket() throws {
        var state = state
        state.swarms[key]?.file = try File.memory(name: "blob", size: 4 * 4096)
        for chunk in 0..<4 { state.swarms[key]?.setResident(chunk) }
        var tickets: [UInt64] = []
        for chunk in 0..<2 {
            guard
                case .serve(let ticket, let bytes, _) = state.look(
                    request(chunk), below, hasAsked: false, mayWait: false, now: .zero)
            else {
                Issue.record("chunk \(chunk) is here")
                return
            }
            #expect(bytes.range == UInt64(chunk) * 4096..<UInt64(chunk + 1) * 4096)
            tickets.append(ticket)
        }
        #expect(state.admission.active == 2)
        state.admission.finish(tickets[1])
        state.admission.finish(tickets[1])
        #expect(state.admission.active == 1)
        state.admission.finish(tickets[0])
        #expect(state.admission.active == 0)
    }

    @Test func onlyWhoIsBelowHasItFetched() {
        var state = state
        guard
            case .get(key, [1, 2]) = state.look(
                request(1, count: 2), below, hasAsked: false, mayWait: true, now: .zero)
        else {
            Issue.record("it is to be fetched")
            return
        }
        guard case .answer(.absent) = state.look(request(1), above, hasAsked: false, mayWait: true, now: .zero) else {
            Issue.record("who is above has to fetch it")
            return
        }
    }

    @Test func aBlobOfAPublicAndAPrivateImageIsGivenUnderTheNamesOfThoseThatAreHere() throws {
        var state = state
        let manifest = ManifestKey(manifest: Array("manifest".utf8))
        let privateID = WireID.blob(key.blob, index: key.index, key: manifest)
        state.share(key, as: privateID, key: manifest, layout: layout)
        state.swarms[key]?.file = try File.memory(name: "blob", size: 4 * 4096)
        state.swarms[key]?.setResident(1)
        let publicName = WireID(layout.index[1].digest)
        let privateName = WireID.name(
            of: layout.index[1].digest, key: manifest, asker: below, supplier: state.own)
        func isServed(_ name: WireID, in blob: WireID) -> Bool {
            let asked = ChunkRequest(chunk: name, blob: blob, at: 1, count: 1, fetch: false)
            guard case .serve(let ticket, _, _) = state.look(asked, below, hasAsked: false, mayWait: true, now: .zero)
            else { return false }
            state.admission.finish(ticket)
            return true
        }
        #expect(isServed(publicName, in: id) && isServed(privateName, in: privateID))
        #expect(!isServed(publicName, in: privateID))
        state.withdraw(id)
        #expect(!isServed(publicName, in: id) && isServed(privateName, in: privateID))
    }

    @Test func aBlobOfSeveralImagesIsAskedForUnderTheIDThatAPeerHas() throws {
        var state = state
        let manifest = ManifestKey(manifest: Array("manifest".utf8))
        let privateID = WireID.blob(key.blob, index: key.index, key: manifest)
        state.share(key, as: privateID, key: manifest, layout: layout)
        var swarm = try #require(state.swarms[key])
        var index = ContentIndex()
        _ = index.setMember(above, zone: "", now: .zero)
        for (held, version) in [(privateID, UInt32(1)), (id, 2)] {
            _ = index.apply(above, held, version: version, ContentRecord(.complete), now: .zero)
            swarm.chooseID(for: state.own, in: index)
            #expect(swarm.id == held)
        }
    }

    /// Each id has its own fetch trees, so a node that changed ids would download segments that its parent has.
    @Test func aLateRecordDoesNotChangeTheIDOfADownload() throws {
        let manifest = ManifestKey(manifest: Array("manifest".utf8))
        let layerID = WireID.blob(key.blob, index: key.index, key: manifest)
        var swarm = Swarm(id: id, key: nil, layout: layout)
        swarm.add(layerID, key: manifest, isOfLayer: true)
        var index = ContentIndex()
        let other = try #require(NodeName("other"))
        for name in [above, other] { _ = index.setMember(name, zone: "", now: .zero) }
        func chosen(after name: NodeName, has bits: UInt8, of blob: WireID, version: UInt32) -> WireID {
            _ = index.apply(name, blob, version: version, ContentRecord(residency: [bits], chunkCount: 8), now: .zero)
            swarm.chooseID(for: state.own, in: index)
            return swarm.id
        }
        #expect(chosen(after: above, has: 0x01, of: id, version: 1) == id)
        #expect(chosen(after: above, has: 0x07, of: layerID, version: 2) == id)
        #expect(chosen(after: other, has: 0x3F, of: layerID, version: 1) == layerID, "it has another image")
    }

    /// All nodes must agree on this order, since ties between ids go to the first.
    @Test func theIDsOfManyImagesAreKeptOnceAndInOrder() {
        let manifests = (0..<1000).map { ManifestKey(manifest: Array("manifest \($0)".utf8)) }
        let ids = manifests.map { WireID.blob(key.blob, index: key.index, key: $0) }
        var swarm = Swarm(id: ids[0], key: manifests[0], layout: layout)
        for _ in 0..<2 {
            for (privateID, manifest) in zip(ids, manifests) { swarm.add(privateID, key: manifest) }
            swarm.add(id, key: nil)
        }
        #expect(swarm.ids.map(\.id.hex) == [id.hex] + ids.map(\.hex).sorted())
    }

    @Test func aNewImageOfACommonBaseIsAnnouncedAndChosenWithoutAVisitToTheOthers() {
        let manifests = (0..<1000).map { ManifestKey(manifest: Array("manifest \($0)".utf8)) }
        let ids = manifests.map { WireID.blob(key.blob, index: key.index, key: $0) }
        var swarm = Swarm(id: id, key: nil, layout: layout)
        for number in 0..<999 { swarm.add(ids[number], key: manifests[number]) }
        var index = ContentIndex()
        _ = index.setMember(above, zone: "", now: .zero)
        swarm.chooseID(for: state.own, in: index, now: .zero)
        (swarm.announced, swarm.unannounced) = (swarm.residentCount, [])
        swarm.add(ids[999], key: manifests[999])
        #expect(!swarm.isNews && swarm.unannounced == [ids[999]])
        _ = index.apply(above, ids[0], version: 1, ContentRecord(.complete), now: .zero)
        _ = index.apply(above, ids[999], version: 2, ContentRecord(.registered), now: .zero)
        swarm.chooseID(for: state.own, in: index, now: .milliseconds(10))
        #expect(swarm.id == ids[999])
        swarm.chooseID(for: state.own, in: index, now: .seconds(1))
        for other in ids.dropFirst() { swarm.remove(other) }
        #expect(swarm.id == ids[0] && swarm.ids.count == 2 && swarm.unannounced.isEmpty)
    }

    @Test func anIDGoesWithItsLastImage() throws {
        func digest(_ text: String) -> Digest { SHA256.hash(Array(text.utf8)) }
        func shared(_ number: Int, keys: [BlobKey]) -> SharedImage? {
            SharedImage(
                digest("image \(number)"), from: "r.test/a", keys: keys, digests: [digest("part \(number)")], key: nil,
                fileKeys: [:])
        }
        var images = SharedImages()
        let top = BlobKey(blob: digest("top"), index: digest("top"))
        for number in 0..<1000 {
            _ = images.set(shared(number, keys: [key] + (number == 7 ? [top] : [])), for: digest("image \(number)"))
        }
        let seventh = try #require(shared(7, keys: [key, top]))
        let dropped: [WireID] = images.set(shared(7, keys: [key]), for: digest("image 7")).ids
        #expect(dropped == [seventh.blobs[1]])
        let gone: [[WireID]] = (0..<1000).map { images.set(nil, for: digest("image \($0)")).ids }
        #expect(gone.dropLast().allSatisfy { $0.isEmpty } && gone.last == [seventh.blobs[0]] && images.footprint == 0)
    }

    @Test func aPrivateChunkIsForItsAskerAlone() throws {
        var state = state
        let manifest = ManifestKey(manifest: Array("manifest".utf8))
        var swarm = Swarm(id: id, key: manifest, layout: layout)
        swarm.file = try File.memory(name: "blob", size: 4 * 4096)
        for chunk in 0..<4 { swarm.setResident(chunk) }
        state.swarms[key] = swarm
        let own = state.own
        func isServed(_ name: WireID, to peer: NodeName) -> Bool {
            var asked = request(1)
            asked.chunk = name
            let look = state.look(asked, peer, hasAsked: false, mayWait: true, now: .zero)
            if case .serve(let ticket, _, _) = look {
                state.admission.finish(ticket)
                return true
            }
            guard case .answer(.absent(nil)) = look else {
                Issue.record("a wrong name is not answered as an unknown blob is")
                return false
            }
            return false
        }
        let right = try #require(swarm.name(of: 1, asker: below, supplier: own))
        #expect(isServed(right, to: below))
        // A node that repeats the name it was asked by is another asker.
        #expect(!isServed(right, to: above))
        #expect(!isServed(try #require(swarm.name(of: 1, asker: below, supplier: above)), to: above))
        #expect(!isServed(try #require(swarm.name(of: 2, asker: below, supplier: own)), to: below))
        // The digest, and the name that nodes of an earlier release have for it.
        let digest = layout.index[1].digest
        #expect(!isServed(WireID(digest), to: below) && !isServed(manifest.authenticate(digest.rawBytes), to: below))
    }

    @Test func aPartIsNamedByItsDigestOrForItsAskerAlone() throws {
        let digests: [Digest?] = [layout.index[0].digest, nil, layout.index[1].digest]
        let own = state.own
        func number(_ name: WireID, at: Int?, _ key: ManifestKey?, _ asker: NodeName) -> Int? {
            PartSet(nativeParts: digests, firstBlob: id, key: key)
                .number(in: PartRequest(part: name, at: at, blob: id), asker: asker, supplier: own)
        }
        let digest = layout.index[1].digest
        // Nodes of an earlier release say no number.
        #expect(number(WireID(digest), at: nil, nil, below) == 2 && number(WireID(digest), at: 2, nil, below) == 2)
        #expect(number(WireID(layout.index[3].digest), at: 2, nil, below) == nil)
        let manifest = ManifestKey(manifest: Array("manifest".utf8))
        let right = WireID.name(of: digest, key: manifest, asker: below, supplier: own)
        #expect(number(right, at: 2, manifest, below) == 2)
        #expect(number(right, at: 2, manifest, above) == nil)
        for at in [nil, 0, 1, 3, -1] { #expect(number(right, at: at, manifest, below) == nil) }
        #expect(number(WireID(digest), at: 2, manifest, below) == nil)
        #expect(number(manifest.authenticate(digest.rawBytes), at: 2, manifest, below) == nil)
    }

    @Test func anotherIdIsAbsentAndALeavingNodeSaysSo() throws {
        var state = state
        var wrong = request(1)
        wrong.chunk = request(2).chunk
        guard case .answer(.absent(nil)) = state.look(wrong, below, hasAsked: false, mayWait: true, now: .zero) else {
            Issue.record("an id that is not the chunk's")
            return
        }
        state.isLeaving = true
        guard
            case .answer(.refused(.leaving)) = state.look(request(1), below, hasAsked: false, mayWait: true, now: .zero)
        else {
            Issue.record("it leaves")
            return
        }
    }
}

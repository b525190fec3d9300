import ChunkCore
import Integrity
import LinuxSystem
import Testing

@testable import Gate

@Suite("Pulls for containers")
struct PullTableTests {
    private static func digest(_ text: String) -> Digest { SHA256.hash(Array(text.utf8)) }
    private static func layer(_ name: String) -> PullTable.Layer {
        PullTable.Layer(chain: digest("chain " + name), diffID: digest(name))
    }

    private let first = digest("first")
    private let second = digest("second")
    private let base = layer("base")
    private let one = layer("one")
    private let two = layer("two")
    private let end = Monotonic(nanoseconds: 100)

    private func pull(_ manifest: Digest, _ layers: [PullTable.Layer], in table: inout PullTable) {
        table.begin(manifest, layers, until: end)
        for layer in layers { table.add(fileSystem: layer.diffID, of: layer.chain) }
        table.end(manifest)
    }

    @Test func aPendingPullKeepsAllItsLayersUntilItsLastSnapshotOrItsTimeout() {
        var table = PullTable()
        table.begin(first, [base, one], until: end)
        #expect(table.pendingLayers == [base.diffID, one.diffID] && table.layersInUse(of: first) == [base, one])
        #expect(
            table.ended(at: Monotonic(nanoseconds: 99)) == [] && table.ended(at: Monotonic(nanoseconds: 101)) == [first]
        )
        #expect(table.isUnfinished(first))
        table.add(fileSystem: one.diffID, of: one.chain)
        #expect(!table.isUnfinished(first))
        #expect(table.ended(at: Monotonic(nanoseconds: 99)) == [first])
        table.end(first)
        #expect(table.pendingLayers == [] && table.layersInUse(of: first) == [one], "containerd unpacked the base")
    }

    @Test func aRemovedImageStaysOnlyAsTheLastSourceOfALayer() {
        var table = PullTable()
        pull(first, [base, one], in: &table)
        pull(second, [base, two], in: &table)
        table.remove(fileSystem: one.diffID, of: one.chain)
        #expect(!table.isNeeded(first) && table.isNeeded(second))
        table.forget(first)
        table.remove(fileSystem: two.diffID, of: two.chain)
        #expect(table.isNeeded(second) && table.layersInUse(of: second) == [base])
        table.remove(fileSystem: base.diffID, of: base.chain)
        #expect(!table.isNeeded(second))
        table.forget(second)
        #expect(table.count == 0 && table.manifests(listing: base.chain) == [])
    }

    @Test func aRecordIsValidOnlyWholeAndForItsImage() {
        let bytes = PullStore.encode([base, one], of: first)
        #expect(PullStore.decode(bytes, of: first) == [base, one])
        #expect(PullStore.decode(bytes, of: second) == nil)
        for count in bytes.indices {
            var changed = bytes
            changed[count] ^= 1
            #expect(PullStore.decode(changed, of: first) == nil)
            #expect(PullStore.decode(Array(bytes.prefix(count)), of: first) == nil)
        }
    }
}

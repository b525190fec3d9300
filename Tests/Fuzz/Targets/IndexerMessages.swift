import ChunkModel
import FoundationEssentials
import OCISpec

@testable import LazyIndex

/// The messages about the files of models between a node and the indexer.
func fuzzIndexerMessages(_ bytes: [UInt8]) {
    guard bytes.first == UInt8(ascii: "{") || bytes.first == UInt8(ascii: "[") else { return }
    _ = roundTrippedMessage(FileIndexProtocol.Lookup.self, bytes)
    _ = roundTrippedMessage(FileIndexProtocol.OfferAnswer.self, bytes)
    if let offer: FileIndexProtocol.Offer = roundTrippedMessage(FileIndexProtocol.Offer.self, bytes) {
        _ = try? Reference(offer.reference)
        for file in offer.files { _ = FileIndexProtocol.id(of: file.content, key: nil) }
    }
    for file in roundTrippedMessage([FileIndexProtocol.IndexedFile].self, bytes) ?? [] {
        require(file.parts.size >= file.parts.voucher.size, "the sizes of the parts overflow")
        _ = LayerVoucher(decoding: Array(file.voucher.utf8))
    }
}

/// Decodes a message, which must survive writing and reading.
private func roundTrippedMessage<Value: Codable>(_ type: Value.Type, _ bytes: [UInt8]) -> Value? {
    guard let message: Value = try? JSONDecoder().decode(type, from: Data(bytes)) else { return nil }
    let encoder: JSONEncoder = JSONEncoder()
    encoder.outputFormatting = [.sortedKeys]
    guard let written: Data = try? encoder.encode(message),
        let again: Value = try? JSONDecoder().decode(type, from: written)
    else { fatalError("an accepted message cannot be written and read") }
    let rewritten: Data? = try? encoder.encode(again)
    require(rewritten == written, "writing and reading changes the message")
    return message
}

import ChunkCore
import Gossip
import PeerNetwork

let gossipFuzzTargets: [FuzzTarget] = [
    FuzzTarget(name: "gossip-frame", run: fuzzGossipFrame),
    FuzzTarget(name: "mount-message", run: fuzzMountMessage),
    FuzzTarget(name: "signed-record", run: fuzzSignedRecord),
]

/// A frame that is understood is handled too: the state machine must stand whatever the codec lets through.
@Sendable private func fuzzGossipFrame(_ bytes: [UInt8]) {
    guard let decoded = try? GossipCodec.decode(bytes) else { return }
    let frame = decoded.frame
    require(frame.items.count <= MembershipLimits.maxItemsPerFrame, "\(frame.items.count) items")
    require(frame.messages.count <= MembershipLimits.maxMessagesPerFrame, "\(frame.messages.count) messages")
    if let again = try? GossipCodec.encode(frame) {
        require((try? GossipCodec.decode(again))?.frame == frame, "writing and reading changes the frame")
    }
    guard let name = NodeName("own"), let peer = NodeName("peer"),
        let own = NodeRecord(name: name, boot: 1, incarnation: 1, address: "own:1"),
        let other = NodeRecord(name: peer, boot: 1, incarnation: 1, address: "peer:1")
    else { fatalError("records within their limits") }
    var membership = Membership(
        configuration: MembershipConfiguration(), own: own, known: [other], seed: 1, now: .zero)
    for second in 0..<4 {
        let now = Duration.seconds(second)
        for directive in membership.handle(.received(frame, from: peer), now: now) {
            if case .send(let frame, _) = directive {
                require((try? GossipCodec.encode(frame)) != nil, "a frame that cannot be written")
            }
        }
        require(membership.nextDeadline > now, "a deadline that has passed")
    }
}

/// A decoded message can be encoded again and means the same. A tracker's records are decoded too.
@Sendable private func fuzzMountMessage(_ bytes: [UInt8]) {
    guard let message = try? MountMessage(bytes: bytes) else { return }
    if let again = try? message.encoded() {
        require((try? MountMessage(bytes: again)) == message, "writing and reading changes the message")
    }
    guard let name = NodeName("peer") else { fatalError("a name") }
    var index = ContentIndex()
    index.setMember(name, zone: "", now: .zero)
    for named in message.named {
        let records = ContentRecord.list(named.records, limit: named.nodes.count)
        require(records.count <= named.nodes.count, "\(records.count) records")
        index.hear(named.blob, zip(named.nodes, records).map { .init(node: $0, record: $1) }, now: .zero)
    }
    require(index.recordCount <= message.named.count, "records of unknown nodes")
}

@Sendable private func fuzzSignedRecord(_ bytes: [UInt8]) {
    guard let signed = SignedRecord(bytes: bytes) else { return }
    require(signed.bytes == bytes, "the bytes of a record change")
    guard let record = signed.record else { return }
    require(record.proof == bytes, "the proof is not what was signed")
    require(record.boot <= record.incarnation, "an incarnation before its boot")
    // A record that is signed again has the same content.
    let body = SignedRecord.body(of: record)
    let again = SignedRecord(body: body, signature: signed.signature, certificate: signed.certificate)
    require(again.record?.name == record.name, "writing and reading changes the record")
}

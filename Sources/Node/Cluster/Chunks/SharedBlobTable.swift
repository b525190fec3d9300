import Catalogue
import ChunkCore
import FetchScheduling
import Gossip
import Integrity
import LinuxSystem
import PeerNetwork

/// The blobs whose chunks this node shares. Decides on the answers to peers' requests for them. A value.
struct SharedBlobTable {
    var own: NodeName
    var isLeaving: Bool = false
    var admission = UploadAdmission()
    var swarms: [BlobKey: Swarm] = [:]
    /// The blobs by their names on the wire. Images with the same blob and policy share one name.
    var byID: [WireID: BlobKey] = [:]
    /// The blobs that this node has only as a holder.
    var retained: Set<BlobKey> = []

    /// Shares a blob under the id that one of its images has for it.
    mutating func share(_ blob: BlobKey, as id: WireID, key: ManifestKey?, layout: BlobLayout) {
        swarms[blob, default: Swarm(id: id, key: key, layout: layout)].add(id, key: key)
        byID[id] = blob
    }

    /// Shares a blob that is shared already under the id that it has as a layer.
    mutating func share(_ blob: BlobKey, asLayer key: LayerKey) {
        guard swarms[blob] != nil else { return }
        let id: WireID = key.id(of: blob)
        swarms[blob]?.add(id, key: key.key, isOfLayer: true)
        byID[id] = blob
    }

    /// Ends the sharing of a blob under one id.
    mutating func withdraw(_ id: WireID) {
        guard let blob: BlobKey = byID.removeValue(forKey: id) else { return }
        if swarms[blob]?.ids.count == 1 { swarms[blob] = nil } else { swarms[blob]?.remove(id) }
    }

    enum Look {
        case answer(ChunkAnswer)
        /// Send these bytes, then report the end with the admission's ticket.
        case serve(ticket: UInt64, ChunkBytes, residency: PeerResidency?)
        /// Wait, since the chunk is on its way or was requested now.
        case wait(BlobKey)
        case get(BlobKey, [Int])
    }

    /// Decides on a request. `hasAsked`: its missing chunks were requested for it. `mayWait`: its time is not over.
    mutating func look(_ request: ChunkRequest, _ peer: NodeName, hasAsked: Bool, mayWait: Bool, now: Duration) -> Look
    {
        guard !isLeaving else { return .answer(.refused(.leaving)) }
        // An unknown blob, an unknown number and a wrong name look the same from outside.
        guard let key = byID[request.blob], let swarm = swarms[key],
            swarm.name(of: request.at, in: request.blob, asker: peer, supplier: own) == request.chunk
        else { return .answer(.absent(nil)) }
        if swarm.isResident(request.at) {
            // The gate's descriptor comes a moment after the connection to it, and no event here tells when.
            guard let file = swarm.file else { return .answer(.busy(retryAfter: .zero, suppliers: [])) }
            return serve(request, peer, swarm, file, now)
        }
        if retained.contains(key) { return .answer(.absent(swarm.window(around: request.at))) }
        let isInFlight = swarm.isInFlight(request.at, now)
        let segment = swarm.layout.segment(of: request.at)
        if request.fetch, mayWait, !hasAsked, !isInFlight,
            ContentIndex.mayAsk(peer, own, request.blob, segment: segment)
        {
            let end = min(request.at + request.count, swarm.count)
            return .get(key, (request.at..<end).filter { !swarm.isResident($0) })
        }
        if mayWait, hasAsked || isInFlight { return .wait(key) }
        // The chunk is still being fetched. After "absent" the peer would pass this node over and ask the registry once
        // more.
        if request.fetch, isInFlight { return .answer(.busy(retryAfter: .zero, suppliers: [])) }
        return .answer(.absent(swarm.window(around: request.at)))
    }

    private mutating func serve(
        _ request: ChunkRequest, _ peer: NodeName, _ swarm: Swarm, _ file: File, _ now: Duration
    ) -> Look {
        let rank: FetchRank =
            switch request.rank {
            case .demand: .demand
            case .ahead: .readAhead
            case .background: .background
            }
        let segment = swarm.layout.segment(of: request.at)
        switch admission.ask(peer, request.blob, segment: segment, rank: rank, now: now) {
        case .busy(let retryAfter, let suppliers): return .answer(.busy(retryAfter: retryAfter, suppliers: suppliers))
        case .serve(let ticket):
            let run: Range<Int> = swarm.run(from: request.at, limit: request.count)
            let bytes = ChunkBytes(
                file: file, range: swarm.layout.rawRange(of: run), sizes: run.map { swarm.layout.index[$0].size },
                bases: bases(of: request, from: peer))
            return .serve(ticket: ticket, bytes, residency: swarm.window(around: request.at))
        }
    }
}

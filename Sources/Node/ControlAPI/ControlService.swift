import ChunkCore

/// The service behind chunkd's control socket. `ControlServer` turns HTTP requests into these calls.
///
/// Calls are concurrent. A `ControlError` reaches the client as it is; any other error becomes `internal` with its
/// description. When the client disconnects, the task of the call is cancelled.
package protocol ControlService: Sendable {
    /// Resolves the reference, fetches the bootstrap and the chunk indexes, and has the gate mount the image. Repeating
    /// the call is cheap and not an error. `progress` as for `prefetch`.
    func mount(_ request: MountRequest, progress: @escaping ControlCall.Progress) async throws -> MountReply
    /// The same, but only if the origin serves the image to exactly the request's credentials, even if it is cached.
    func mountVolume(_ request: VolumeRequest, progress: @escaping ControlCall.Progress) async throws -> MountReply
    /// Stores a mounted volume's current credentials, if its model needs them and its store accepts them.
    func renewVolume(_ request: VolumeRequest) async throws -> VolumeRenewalReply
    /// The gate removes the image's mount unless other directories or containers still use it.
    func umount(_ request: UmountRequest) async throws -> UmountReply
    /// Mounts an image for containers, or says why not. `progress` shows that layers are still being downloaded.
    func pullForContainers(
        _ request: ContainerPullRequest, progress: @escaping @Sendable (ProgressReport) -> Void
    ) async throws -> ContainerPullReply
    /// Publishes chunksnap's counters as metrics.
    func snapshotterCounters(_ request: SnapshotterCountersRequest) async throws -> SnapshotterCountersReply
    func noteErrors(_ request: ToleratedErrorsRequest) async throws -> SnapshotterCountersReply
    /// Learns of a pull that may have bypassed the mirror.
    func notePulled(_ request: PulledImageRequest) async throws -> PulledImageReply
    func checkReuse(_ request: ReusedLayerRequest) async throws -> ReusedLayerReply
    func checkStart(_ request: StartWaitRequest) async throws -> StartWaitReply
    func checkRefusal(_ request: RefusalRequest) async throws -> RefusalReply
    func images() async throws -> ImagesReply
    func stat() async throws -> StatReply
    /// Asks every member for its report, or reuses a recent result.
    func survey(_ request: ClusterRequest) async throws -> ClusterReply
    func residency() async throws -> ResidencyReply
    /// Returns when the image is complete. `progress` does not block and may be called from any thread.
    func prefetch(_ request: PrefetchRequest, progress: @escaping @Sendable (ProgressReport) -> Void) async throws
        -> PrefetchReply
    /// Prefetches an image, and asks the holders to keep it. `progress` as for `prefetch`.
    func retain(_ request: RetainRequest, progress: @escaping ControlCall.Progress) async throws -> RetainReply
    /// Returns when every resident chunk has been hashed. `progress` as for `prefetch`.
    func verify(_ request: VerifyRequest, progress: @escaping @Sendable (ProgressReport) -> Void) async throws
        -> VerifyReply
    func pin(_ request: PinRequest) async throws -> PinReply
    /// Removes one image; throws `conflict` when it is in use or pinned.
    func removeImage(_ request: RemoveImageRequest) async throws -> RemoveImageReply
    func collectGarbage(_ request: GarbageRequest) async throws -> GarbageReply
    /// Changes the limits that the request names, until chunkd restarts. Returns the limits in force.
    func limits(_ request: LimitsRequest) async throws -> LimitsReply
    func doctor() async throws -> DoctorReply
    /// The nodes of the cluster as seen from here.
    func peers() async throws -> PeersReply
    /// The readers that wait for a chunk now, and the state of each chunk.
    func faults() async throws -> FaultsReply
    /// The recent events on this node.
    func events(_ request: EventsRequest) async throws -> EventsReply
    /// The spans of the work for chunks that a reader or a peer waited for: docs/internals/formats/peer-protocol.md,
    /// "Spans".
    func spans(_ request: SpansRequest) async throws -> SpansReply
    /// The sources that would be asked for the chunks of an image or a blob, or for one chunk, and the reasons.
    func explain(_ request: ExplainRequest) async throws -> ExplainReply
    /// Leaves the cluster: stops serving peers, fetches the missing chunks of mounted images, and tells the other
    /// nodes. `progress` as for `prefetch`.
    func drain(_ request: DrainRequest, progress: @escaping @Sendable (ProgressReport) -> Void) async throws
        -> DrainReply
    /// Records which chunks of an image are read first, until `endTrace` is called, the time limit is reached or the
    /// client disconnects. `progress` as for `prefetch`; the first report says that the recording has begun.
    func recordTrace(_ request: TraceRequest, progress: @escaping @Sendable (ProgressReport) -> Void) async throws
        -> TraceReply
    /// Ends the recording that began with the same reference: its `recordTrace` returns.
    func endTrace(_ request: TraceRequest) async throws -> TraceEndReply
    func version() async throws -> VersionReply
}

/// An error of the control API, on both sides of the socket. JSON: `{"error":{"code","message","hint"}}`.
package struct ControlError: Error, Codable, Equatable, Sendable, CustomStringConvertible {
    /// Closed set. The raw value is sent in answers and can be a metric label.
    package enum Code: String, Codable, CaseIterable, Sendable {
        /// This version does not understand the request. HTTP 400.
        case invalidRequest
        /// The client runs neither as root nor with chunkd's user or group. HTTP 403.
        case forbidden
        /// No such image, tag or route. HTTP 404.
        case notFound
        /// The state of the image does not allow the call: for example, it is mounted, or its digest is not the pinned
        /// one. HTTP 409.
        case conflict
        /// Request body over 64 KiB. HTTP 413.
        case tooLarge
        /// Too many requests at once. HTTP 429.
        case busy
        /// chunkd did not build the image, or the kernel or file system does not support it. HTTP 422.
        case unsupported
        /// Bytes do not match their digest. HTTP 502.
        case integrity
        /// The registry refused the credentials. HTTP 502.
        case unauthorized
        /// The registry, or another source, could not be reached. HTTP 502.
        case unreachable
        /// chunkgate does not answer. HTTP 503.
        case gateAway
        /// The cache is full and nothing can be evicted. HTTP 507.
        case noSpace
        /// Not done in time. HTTP 504.
        case deadline
        /// chunkd cannot be reached, or its answer cannot be understood. Only the client makes this error. HTTP 500.
        case agentAway
        /// A defect, or an error that has no code of its own. HTTP 500.
        case `internal`

        /// Status line of the answer.
        package var httpStatus: Int {
            switch self {
            case .invalidRequest: 400
            case .forbidden: 403
            case .notFound: 404
            case .conflict: 409
            case .tooLarge: 413
            case .unsupported: 422
            case .busy: 429
            case .agentAway, .internal: 500
            case .integrity, .unauthorized, .unreachable: 502
            case .gateAway: 503
            case .deadline: 504
            case .noSpace: 507
            }
        }
    }

    package var code: Code
    /// The failure and its place, and the expected and the found value.
    package var message: String
    /// Advice for the user; may be empty.
    package var hint: String

    package init(_ code: Code, _ message: String, hint: String = "") {
        self.code = code
        self.message = message
        self.hint = hint
    }

    package var description: String { hint.isEmpty ? message : "\(message); \(hint)" }

    private enum CodingKeys: String, CodingKey { case code, message, hint }

    /// A code that only a newer server knows is read as `internal`.
    package init(from decoder: any Decoder) throws {
        let container = try decoder.container(keyedBy: CodingKeys.self)
        code = Code(rawValue: try container.decode(String.self, forKey: .code)) ?? .internal
        message = try container.decode(String.self, forKey: .message)
        hint = try container.decodeIfPresent(String.self, forKey: .hint) ?? ""
    }
}

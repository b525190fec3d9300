/// One route of the control API. `all` is the routing table, and the source of docs/reference/api.md.
package struct ControlRoute: Sendable {
    /// Calls the service and returns the body of the response, or its last line if it is streamed.
    typealias Ask = @Sendable (any ControlService, @escaping ControlCall.Progress) async throws -> [UInt8]

    package let method: String
    package let path: String
    /// A bounded name, for logs and metric labels.
    let name: String
    package let summary: String
    /// The names of the bodies' types in docs/reference/control-api.json.
    package let request: String?
    package let reply: String
    /// Whether the response is NDJSON with progress, without a deadline.
    package let isStreamed: Bool
    /// Decodes the body of a request.
    let prepare: @Sendable ([UInt8]) throws(ControlError) -> Ask

    static let containerPull: String = "container_pull"
    static let volume: String = "volume"

    package static let all: [ControlRoute] = [
        post("/v1/mounts", "mount", "Mounts an image below chunkgate's directory. Repeating the call is not an error.")
        { try await $0.mount($1, progress: { _ in }) },
        stream("/v1/mounts/stream", "mount", "The same, with progress and without a time limit.") {
            try await $0.mount($1, progress: $2)
        },
        stream("/v1/volumes", volume, "For the CSI driver: mounts an image if the given credentials can fetch it now.")
        { try await $0.mountVolume($1, progress: $2) },
        post(
            "/v1/volume-renewals", "volume_renewal",
            "For the CSI driver: stores a mounted volume's newer S3 credentials if its model is incomplete."
        ) { try await $0.renewVolume($1) },
        post("/v1/umounts", "umount", "Unmounts an image, unless directories or containers still use it.") {
            try await $0.umount($1)
        },
        stream("/v1/container-pulls", containerPull, "For chunksnap: mounts an image that containerd is pulling.") {
            try await $0.pullForContainers($1, progress: $2)
        },
        post(
            "/v1/snapshotter-counters", "snapshotter_counters",
            "For chunksnap: reports its counters, which chunkd exports."
        ) { try await $0.snapshotterCounters($1) },
        post(
            "/v1/tolerated-errors", "tolerated_errors",
            "For the watchdog and the CSI driver: reports their tolerated errors, which chunkd exports."
        ) { try await $0.noteErrors($1) },
        post(
            "/v1/pulled-images", "pulled_image",
            "For chunkd's own services: makes an image's repository a source of its incomplete layers."
        ) { try await $0.notePulled($1) },
        post(
            "/v1/reused-layers", "reused_layer",
            "For chunksnap: says whether a pull that reuses a layer may continue."
        ) { try await $0.checkReuse($1) },
        post("/v1/start-waits", "start_wait", "For chunksnap: says whether a pull must wait for a slow source.") {
            try await $0.checkStart($1)
        },
        post("/v1/refusals", "refusal", "For the watchdog: says whether an image has to be pulled again.") {
            try await $0.checkRefusal($1)
        },
        get("/v1/images", "images", "Lists the images on this node.") { try await $0.images() },
        get("/v1/stat", "stat", "Returns counters for reads, downloads, sources and integrity.") {
            try await $0.stat()
        },
        get("/v1/cluster", "cluster", "Asks every node for its counters, images and preheat progress.") {
            try await $0.survey(ClusterRequest())
        },
        post("/v1/cluster", "cluster", "The same, optionally for given images.") { try await $0.survey($1) },
        get("/v1/residency", "residency", "Returns a map of the resident chunks of each image on this node.") {
            try await $0.residency()
        },
        stream("/v1/prefetch", "prefetch", "Downloads a whole image.") { try await $0.prefetch($1, progress: $2) },
        stream("/v1/retain", "retain", "Downloads an image, and has the cluster index and retain it.") {
            try await $0.retain($1, progress: $2)
        },
        stream("/v1/verify", "verify", "Verifies the resident chunks of an image, and optionally repairs them.") {
            try await $0.verify($1, progress: $2)
        },
        post("/v1/pins", "pin", "Pins or unpins an image.") { try await $0.pin($1) },
        post("/v1/images/remove", "image_remove", "Removes an image. Fails with `conflict` if it is in use or pinned.")
        { try await $0.removeImage($1) },
        post("/v1/gc", "gc", "Removes unused images.") { try await $0.collectGarbage($1) },
        get("/v1/limits", "limits", "Returns the bandwidth limits. A missing field means no limit.") {
            try await $0.limits(LimitsRequest())
        },
        post("/v1/limits", "limits", "Changes the given bandwidth limits until chunkd restarts. 0 means no limit.") {
            try await $0.limits($1)
        },
        get("/v1/doctor", "doctor", "Runs the checks that only chunkd can perform.") { try await $0.doctor() },
        get("/v1/peers", "peers", "Lists the cluster's nodes as this node sees them.") { try await $0.peers() },
        get("/v1/faults", "faults", "Lists the blocked readers.") { try await $0.faults() },
        get("/v1/events", "events", "Lists recent events.") { try await $0.events(EventsRequest()) },
        post("/v1/events", "events", "Lists the events after a given one.") { try await $0.events($1) },
        get("/v1/spans", "spans", "Returns the tracing spans of recent misses.") { try await $0.spans(SpansRequest()) },
        post("/v1/spans", "spans", "Returns the spans of one miss, or of the slowest ones.") { try await $0.spans($1) },
        post("/v1/explain", "explain", "Explains which sources would serve an image, blob or chunk.") {
            try await $0.explain($1)
        },
        stream("/v1/drain", "drain", "Completes the mounted images and leaves the cluster.") {
            try await $0.drain($1, progress: $2)
        },
        stream("/v1/traces", "trace", "Records an access trace until the recording is ended.") {
            try await $0.recordTrace($1, progress: $2)
        },
        post("/v1/traces/end", "trace_end", "Ends the recording of an access trace.") { try await $0.endTrace($1) },
        get("/v1/version", "version", "Returns chunkd's version and whether chunkgate is connected.") {
            try await $0.version()
        },
    ]

    private static func get<Reply: Encodable & Sendable>(
        _ path: String, _ name: String, _ summary: String,
        _ ask: @escaping @Sendable (any ControlService) async throws -> Reply
    ) -> ControlRoute {
        ControlRoute(
            method: "GET", path: path, name: name, summary: summary, request: nil, reply: "\(Reply.self)",
            isStreamed: false
        ) { _ throws(ControlError) in
            { service, _ in try ControlJSON.encode(Versioned(try await ask(service))) }
        }
    }

    private static func post<Request: Decodable & Sendable, Reply: Encodable & Sendable>(
        _ path: String, _ name: String, _ summary: String,
        _ ask: @escaping @Sendable (any ControlService, Request) async throws -> Reply
    ) -> ControlRoute {
        ControlRoute(
            method: "POST", path: path, name: name, summary: summary, request: "\(Request.self)",
            reply: "\(Reply.self)", isStreamed: false
        ) { body throws(ControlError) in
            let request: Request = try ControlCall.decode(body)
            return { service, _ in try ControlJSON.encode(Versioned(try await ask(service, request))) }
        }
    }

    private static func stream<Request: Decodable & Sendable, Reply: Encodable & Sendable>(
        _ path: String, _ name: String, _ summary: String,
        _ ask: @escaping @Sendable (any ControlService, Request, @escaping ControlCall.Progress) async throws -> Reply
    ) -> ControlRoute {
        ControlRoute(
            method: "POST", path: path, name: name, summary: summary, request: "\(Request.self)",
            reply: "\(Reply.self)", isStreamed: true
        ) { body throws(ControlError) in
            let request: Request = try ControlCall.decode(body)
            return { service, progress in
                try ControlJSON.encode(StreamLine(result: Versioned(try await ask(service, request, progress))))
            }
        }
    }
}

import ChunkCore
import HTTPTransfer
import LinuxSystem
import OCISpec
import RegistryClient

/// The requests for one repository, at one endpoint and with one set of credentials. Value type.
struct BucketSession: Sendable {
    let client: RegistryClient
    let reference: Reference
    let name: BucketName
    let profile: BucketProfile
    let location: BucketLocation
    /// Whether it acts for a pod.
    let isExclusive: Bool
    let identities: WebIdentities
    let regions: BucketRegions

    var endpoint: BucketEndpoint { location.endpoint }
    /// The region that the store has named, or else the configured one.
    var region: String { regions[name.bucket, location] ?? location.region }

    // MARK: - Listing

    /// - Parameter isProbe: asks only for the first key.
    func list(prefix: String, isProbe: Bool = false) async throws(RegistryError) -> [ObjectListing.Entry] {
        var listing = ObjectListing(prefix: prefix)
        var token: String?
        repeat {
            var query: RequestSigner.Fields = [("list-type", "2"), ("encoding-type", "url"), ("prefix", prefix)]
            if let token { query.append(("continuation-token", token)) }
            if isProbe { query.append(("max-keys", "1")) }
            let page: TransferResult = try await perform(.get, key: nil, query: query) { call throws(RegistryError) in
                try await client.document(call, limit: ObjectListing.maxPageBytes)
            }
            token = try RegistryError.wrapping(reference) { () throws(OCISpecError) in try listing.add(page: page.body)
            }
        } while token != nil && !isProbe
        return listing.entries
    }

    // MARK: - Objects

    /// Reads up to `count` bytes from the middle of a listed object. That proves access, and names the version.
    func sample(_ entry: ObjectListing.Entry, count: UInt64) async throws(RegistryError) -> (BucketObject, [UInt8]) {
        var object = BucketObject(endpoint: "\(endpoint)", bucket: name.bucket, key: entry.key, size: entry.size)
        let length: UInt64 = min(count, entry.size)
        let start: UInt64 = (entry.size - length) / 2
        let range: RequestSigner.Fields = length == 0 ? [] : [("range", "bytes=\(start)-\(start + length - 1)")]
        let result: TransferResult
        do throws(RegistryError) {
            result = try await perform(.get, key: entry.key) { call throws(RegistryError) in
                var ranged: OriginCall = call
                ranged.headers += range
                return try await client.document(ranged, limit: Int(count))
            }
        } catch {
            // The object has another size now.
            let isResized: Bool = error.status == 416 || error.code == .tooLarge && length < count
            throw await cause(of: isResized ? .changed(object.name) : error, object, eTag: entry.eTag)
        }
        (object.version, object.region) = (ObjectVersion(result.head), region)
        guard let version: ObjectVersion = object.version else {
            throw RegistryError(.malformedResponse, "\(endpoint) sends no valid ETag for \(object.name)")
        }
        let size: UInt64? = result.head.first("Content-Range").flatMap { ContentRange($0)?.totalSize }
        guard version.eTag == entry.eTag || entry.size == 0, size ?? length == entry.size, result.body.count == length
        else { throw await cause(of: .changed(object.name), object, eTag: entry.eTag) }
        return (object, result.body)
    }

    /// Reads the rest of a range from exactly this version.
    func read(_ object: BucketObject, into target: RangeTarget) async throws(RegistryError) -> RangeResult {
        func attempt(_ query: RequestSigner.Fields) async throws(RegistryError) -> RangeResult {
            try await perform(.get, key: object.key, query: query) { call throws(RegistryError) in
                try await client.read(call.requiring(object), into: target)
            }
        }
        // Naming a version takes the permission s3:GetObjectVersion, which many roles lack.
        do throws(RegistryError) { return try await attempt([]) } catch let change {
            guard change.fault == .changed, let version: ObjectVersion = object.version else { throw change }
            guard let id: String = version.id else {
                throw change.status == 412 ? await cause(of: change, object, eTag: version.eTag) : change
            }
            do throws(RegistryError) { return try await attempt([("versionId", id)]) } catch {
                throw error.code == .unauthorized && error.fault == nil ? change : error
            }
        }
    }

    /// The header fields of an object or of one of its parts, with their checksums.
    func headers(of object: BucketObject, part: Int? = nil) async throws(RegistryError) -> ResponseHead {
        let query: RequestSigner.Fields = part.map { [("partNumber", "\($0)")] } ?? []
        return try await perform(.head, key: object.key, query: query, headers: [("x-amz-checksum-mode", "ENABLED")]) {
            call throws(RegistryError) in try await client.document(call, limit: 0).head
        }
    }

    /// The query that lets the indexer read one object, and nothing else. Empty for anonymous access.
    func signature(for object: BucketObject, seconds: Int) async throws(RegistryError) -> [String: String] {
        guard let key: AccessKey = try await identities.key(for: self) else { return [:] }
        let query: RequestSigner.Fields = RequestSigner(key, region: object.region)
            .presigned(try url(object.key, object.region), seconds: seconds)
        return Dictionary(query.map { ($0.name, $0.value) }) { first, _ in first }
    }

    // MARK: - Requests

    private func url(_ key: String?, _ region: String) throws(RegistryError) -> HTTPURL {
        guard let url: HTTPURL = endpoint.url(bucket: name.bucket, key: key ?? "", region: region) else {
            throw RegistryError(.configuration, "\(OCISpecError.quote(region)) is not a region of \(endpoint)")
        }
        return url
    }

    /// Signs a request for `send`. It is repeated in the bucket's own region, and with a new session of a web identity.
    private func perform<Value>(
        _ method: TransferRequest.Method, key: String?, query: RequestSigner.Fields = [],
        headers: RequestSigner.Fields = [], _ send: (OriginCall) async throws(RegistryError) -> Value
    ) async throws(RegistryError) -> Value {
        var (isRedirected, isRenewed): (Bool, Bool) = (false, false)
        while true {
            let access: AccessKey? = try await identities.key(for: self)
            let region: String = region
            let plain: HTTPURL = try url(key, region)
            var call: OriginCall = try OriginCall(plain, query: query, refusal(key, access), endpoint, reference)
            (call.method, call.isExclusive, call.headers) = (method, isExclusive, headers)
            if let access {
                call.headers = RequestSigner(access, region: region)
                    .headers(method.rawValue, plain, query: query, headers)
            }
            do throws(RegistryError) { return try await send(call) } catch {
                if case .region(let actual)? = error.fault, !isRedirected {
                    (regions[name.bucket, location], isRedirected) = (actual, true)
                } else if error.code == .unauthorized, access != nil, profile[.accessKeyID] == nil, !isRenewed {
                    // A session can expire, be revoked, or be lost by a store that restarts.
                    identities.discard(access)
                    isRenewed = true
                } else {
                    throw error
                }
            }
        }
    }

    private func refusal(_ key: String?, _ access: AccessKey?) -> StoreRefusal {
        let subject: String = OCISpecError.quote(path: "s3://\(name.bucket)/\(key ?? name.prefix)")
        var refusal = StoreRefusal(key == nil ? .list : .read, subject, at: endpoint)
        refusal.region = region
        refusal.secrets = [access?.secret, access?.sessionToken].compactMap { $0 }
        if access == nil {
            refusal.missingCredentials =
                isExclusive
                ? "give the volume a Secret or a roleArn" : "set AWS_ACCESS_KEY_ID, or use a profile that has some"
        }
        return refusal
    }
}

extension OriginCall {
    init(
        _ plain: HTTPURL, query: RequestSigner.Fields, _ refusal: StoreRefusal, _ endpoint: BucketEndpoint,
        _ reference: Reference
    ) throws(RegistryError) {
        let target: String = plain.target + (query.isEmpty ? "" : "?" + RequestSigner.query(query))
        guard let url = HTTPURL(origin: plain.origin, target: target) else {
            throw RegistryError(.tooLarge, "a request for \(reference.name) is too long")
        }
        self.init(url, settingsKey: endpoint.settingsKey, repository: reference.repository) { refusal.error($0, $1) }
    }

    /// The same call, whose response must be of this version. Not every store honors `If-Match`.
    func requiring(_ object: BucketObject) -> OriginCall {
        guard let version: ObjectVersion = object.version else { return self }
        var call: OriginCall = self
        // SeaweedFS compares the condition with the latest version, even if the request names another.
        if !url.target.contains("?versionId=") { call.headers.append(("If-Match", version.eTag)) }
        call.check = { ObjectVersion($0) == version ? nil : .changed(object.name) }
        return call
    }
}

/// The regions that stores have named for buckets. Thread-safe.
final class BucketRegions: Sendable {
    private static let maxCount: Int = 1024

    private let known: Monitor<[String: String]> = Monitor([:])

    subscript(bucket: String, location: BucketLocation) -> String? {
        get { known.withLock { $0[Self.key(bucket, location)] } }
        set {
            known.withLock { known in
                if known.count >= Self.maxCount { known = [:] }
                known[Self.key(bucket, location)] = newValue
            }
        }
    }

    /// AWS's partitions have separate buckets of the same name.
    private static func key(_ bucket: String, _ location: BucketLocation) -> String {
        "\(location.endpoint)/\(bucket)/\(AWSRegion(location.region)?.partition.name ?? "")"
    }
}

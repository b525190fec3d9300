import ControlAPI
import OCISpec
import RegistryClient

extension Requester {
    /// The requester of a call from chunkctl; nil if the node's own settings apply.
    static func administrator(_ hub: HubOverrides?, s3: [String: String]? = nil, for text: String) -> Requester? {
        guard let reference = try? Reference(text) else { return nil }
        let credentials: RequestCredentials =
            switch reference.originKind {
            case .registry: RequestCredentials()
            case .hub: RequestCredentials(hubToken: hub?.token, hubEndpoint: hub?.endpoint)
            case .bucket: RequestCredentials(bucket: s3.flatMap { $0.isEmpty ? nil : BucketProfile(variables: $0) })
            }
        return credentials == RequestCredentials() ? nil : Requester(credentials, for: reference)
    }

    /// The requester of a volume, for which no other credentials may be tried.
    static func pod(_ request: VolumeRequest) throws -> Requester {
        let secret: VolumeCredentials = request.credentials ?? VolumeCredentials()
        let bucket: BucketProfile? = secret.s3.map { BucketProfile(variables: $0) }
        let credentials: RequestCredentials = RequestCredentials(
            hubToken: secret.token, username: secret.username, password: secret.password,
            dockerConfig: secret.dockerConfig, bucket: bucket, isExclusive: true)
        return Requester(credentials, for: try Reference(request.reference))
    }
}

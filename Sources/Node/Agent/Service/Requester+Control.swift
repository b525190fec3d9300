import ControlAPI
import OCISpec
import RegistryClient

extension Requester {
    /// The requester of a call from chunkctl; nil if the node's own settings apply.
    static func administrator(_ hub: HubOverrides?, for text: String) -> Requester? {
        guard let hub, hub != HubOverrides(), let reference = try? Reference(text), reference.originKind == .hub else {
            return nil
        }
        return Requester(RequestCredentials(hubToken: hub.token, hubEndpoint: hub.endpoint), for: reference)
    }

    /// The requester of a volume, for which no other credentials may be tried.
    static func pod(_ request: VolumeRequest) throws -> Requester {
        let secret: VolumeCredentials = request.credentials ?? VolumeCredentials()
        let credentials: RequestCredentials = RequestCredentials(
            hubToken: secret.token, username: secret.username, password: secret.password,
            dockerConfig: secret.dockerConfig, isExclusive: true)
        return Requester(credentials, for: try Reference(request.reference))
    }
}

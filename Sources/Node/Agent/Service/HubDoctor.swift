import Catalogue
import Concurrency
import ControlAPI
import ImageState
import Images
import OCISpec
import RegistryClient

/// The doctor's checks of the Hub. A node that neither uses nor configures one sends it nothing.
struct HubDoctor {
    private static let timeout: Duration = .seconds(15)
    private static let maxRepositories: Int = 3

    let images: ImageService

    func checks() async -> [DoctorCheck] {
        let registry: RegistryClient = images.dependencies.registry
        let names: [String] =
            (images.downloads.all ?? []).map(\.reference)
            + ((try? await images.dependencies.catalogue.images()) ?? []).map(\.repository)
        let models: [Reference] = Array(
            names.lazy.compactMap { try? Reference($0) }.filter { $0.originKind == .hub }.prefix(Self.maxRepositories))
        guard registry.isHubConfigured || !models.isEmpty else { return [] }
        guard let found = try? await withTimeout(Self.timeout, { await registry.examineHub(using: models) }) else {
            return [Self.failed("hub", "the Hub or its CDN did not answer within \(Self.timeout)", Self.reach)]
        }
        var checks: [DoctorCheck] = []
        switch found.answer {
        case .failure(let error)?: checks.append(Self.failed("hub", error.message, Self.reach))
        default: checks.append(DoctorCheck(name: "hub", status: .ok, found: "\(found.endpoint) answers"))
        }
        switch found.token {
        case .failure(let error)?:
            checks.append(Self.failed("hub token", error.message, "replace the token in hub.tokenFile or HF_TOKEN"))
        case .success?: checks.append(DoctorCheck(name: "hub token", status: .ok, found: "accepted"))
        case nil: break
        }
        switch found.files {
        case .failure(let error)?: checks.append(Self.failed("hub files", error.message, Self.reach))
        case .success(let host)?:
            checks.append(DoctorCheck(name: "hub files", status: .ok, found: "\(host) serves them"))
        case nil: break
        }
        return checks
    }

    private static let reach: String =
        "check hub.endpoint and the proxy; a firewall must also allow the hosts to which the Hub redirects (docs/use/models.md)"

    /// A warning, since images and cached models work without the Hub.
    private static func failed(_ name: String, _ found: String, _ advice: String) -> DoctorCheck {
        DoctorCheck(name: name, status: .warn, found: found, advice: advice)
    }
}

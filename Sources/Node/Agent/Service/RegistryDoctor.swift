import Catalogue
import ChartPrograms
import Concurrency
import ControlAPI
import HTTPTransfer
import OCISpec
import RegistryClient

/// The doctor's checks of registries. Each registry that is configured, mirrored, or has images here is asked, with its
/// login.
struct RegistryDoctor {
    let registry: RegistryClient
    let catalogue: Catalogue
    /// Registries whose OCI images chunkd mirrors.
    let mirrored: [String]
    /// False if the node uses only the credentials of pulls.
    var needsLogins: Bool = true

    /// Limit of registries that are asked. All are asked at once.
    private static let maxRegistries = 32
    /// Time after which a registry, its token server or a credential helper counts as silent.
    private static let registryTimeout = Duration.seconds(15)

    func checks() async -> [DoctorCheck] {
        let mirrored: [String] = self.mirrored.filter { $0 != MirrorRequest.everyRegistry }
        let configured = Set(await registry.configuredRegistries() + mirrored)
        var used: Set<String> = []
        for image in (try? await catalogue.images()) ?? [] where image.repository != TestImage.repository {
            // A model may have come from another endpoint than the node's.
            if let reference = try? Reference(image.repository), reference.isInRegistry {
                used.insert(reference.registry)
            }
        }
        let all = configured.sorted() + used.subtracting(configured).sorted()
        var checks: [DoctorCheck] = await all.prefix(Self.maxRegistries).concurrentMap { name -> [DoctorCheck] in
            let examined = try? await withTimeout(Self.registryTimeout) { await registry.examine(registry: name) }
            guard let examined else { return [Self.silent(name)] }
            return examined.map {
                Self.check($0, of: name, isConfigured: configured.contains(name), needsLogin: needsLogins)
            }
        }.joined().sorted { $0.name < $1.name }
        if all.count > Self.maxRegistries {
            let rest = all.dropFirst(Self.maxRegistries).joined(separator: ", ")
            checks.append(
                DoctorCheck(name: "registries", status: .ok, found: "not checked, because there are too many: \(rest)"))
        }
        let withoutRanges: [String] = all.filter { registry.ignoresRanges($0) }
        if !withoutRanges.isEmpty {
            checks.append(
                DoctorCheck(
                    name: "range requests", status: .warn,
                    found: "\(withoutRanges.joined(separator: ", ")) or a mirror answered a range with a whole blob",
                    advice: "such blobs are downloaded whole, so first reads are slow and need twice the disk space. "
                        + "Warm the cache, or enable range requests (docs/use/registries.md)"))
        }
        let problems: [String] = await registry.problems()
        if !problems.isEmpty {
            checks.append(
                DoctorCheck(
                    name: "registry settings", status: .warn, found: problems.joined(separator: "; "),
                    advice:
                        "correct the file or plugin; chunkd picks up the change automatically (docs/use/registries.md)")
            )
        }
        return checks
    }

    private static func silent(_ name: String) -> DoctorCheck {
        DoctorCheck(
            name: "registry \(name)", status: .fail,
            found: "no response within \(registryTimeout.components.seconds) s",
            advice: "check that it is running, and the network, firewall and proxy between it and this node")
    }

    /// `isConfigured` is false for a registry that only images on this node name. Such a registry may be gone for good.
    static func check(_ examined: RegistryExamination, of registry: String, isConfigured: Bool, needsLogin: Bool = true)
        -> DoctorCheck
    {
        let name = "registry \(registry)" + (examined.isMirror ? ", mirror \(examined.host)" : "")
        switch examined.answer {
        case .success(let answer):
            let transport = answer.isTLS ? "TLS" + (answer.isVerified ? "" : ", unchecked") : "plain HTTP"
            let login =
                switch answer.login {
                case .notAsked: "requires no credentials"
                case .anonymous: "allows anonymous access; no credentials are configured"
                case .fromKubelet: "requires credentials, which come from pulls or credential providers"
                case .accepted(let login): "accepts the \(login)"
                }
            return DoctorCheck(name: name, status: .ok, found: "answers (\(transport)), \(login)")
        case .failure(let error) where error.code == .unauthorized && !needsLogin:
            return DoctorCheck(name: name, status: .ok, found: "requires credentials, which come from pulls")
        case .failure(let error):
            return DoctorCheck(
                name: name, status: isConfigured ? .fail : .warn, found: error.message,
                advice: error.remedy ?? advice(on: error, examined.host))
        }
    }

    private static func advice(on error: RegistryError, _ host: String) -> String {
        switch (error.code, error.transfer) {
        case (.unauthorized, _), (.credentials, _), (.realmRefused, _):
            "correct the credentials at their source; chunkd picks up the change automatically (docs/use/registries.md)"
        case (_, .nameResolution): "check the name \(host), and this node's name server"
        case (_, .connect): "start the registry, or check its port and the firewall"
        case (_, .tls): "if it uses plain HTTP, set registries.\(host).plainHTTP: true, then reload chunkd"
        case (_, .certificate):
            "save its CA as \(host)/ca.crt in registriesDir, or set registries.\(host).caFile and reload chunkd"
        case (_, .proxy): "check proxy.https, proxy.http and proxy.noProxy"
        case (.serverError, _), (.rateLimited, _): "see the registry's own log"
        default: "check the network, firewall and proxy between this node and \(host)"
        }
    }
}

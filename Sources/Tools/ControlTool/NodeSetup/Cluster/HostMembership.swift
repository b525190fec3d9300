import ChunkCore
import Glibc
import LinuxSystem
import PKI
import PeerNetwork
import Settings

/// The files that make a plain host a member of a cluster. They are beside the configuration file: `cluster/` has the
/// host's identity, and on the first host `ca/` has the CA. Every call blocks.
struct HostMembership: Sendable {
    let settings: AgentSettings
    let configFile: String
    private let directory: String

    var authorityDirectory: String { directory + "/ca" }
    private var identityDirectory: String { directory + "/cluster" }
    private var certificateFile: String { identityDirectory + "/node.crt" }
    private var keyFile: String { identityDirectory + "/node.key" }
    private var caFile: String { identityDirectory + "/ca.crt" }

    /// Reads the configuration. The file need not exist yet.
    init(config: String?) throws {
        let environment: [String: String] = Environment.all
        configFile = config ?? environment[SettingsTable.fileEnvironmentName] ?? SettingsTable.defaultFile
        let parent: String = EditedFile.directory(of: configFile)
        directory = Directory.resolved(parent.hasPrefix("/") ? parent : Directory.resolved(".") + "/" + parent)
        settings = try SettingsLoader(
            environment: environment.filter { $0.key != SettingsTable.fileEnvironmentName }, defaultFile: configFile
        ).load()
    }

    /// Creates the CA unless it exists, and gives this host an identity. Running it again renews the certificate.
    func found(
        name: NodeName?, trustDomain: TrustDomain?, days: Int, isHolder: Bool = false
    ) throws -> CertificateReport {
        let existing: DevelopmentAuthority? = hasAuthority ? try authority() : nil
        guard let domain = trustDomain ?? existing?.trustDomain ?? TrustDomain(settings.cluster.trustDomain),
            domain == existing?.trustDomain ?? domain
        else {
            throw ToolError(
                "conflict", "the CA in \(authorityDirectory) has another trust domain", hint: "omit --trust-domain"
            )
        }
        if existing == nil, Directory.exists(caFile) {
            throw ToolError(
                "conflict", "this host has joined a cluster whose CA is on another host",
                hint: "run the command there; to start a new cluster here, first remove \(identityDirectory)")
        }
        let node: NodeName = try name ?? ownName ?? Self.hostName()
        // All that can be refused is refused before the CA is created.
        _ = try (configuration(trustDomain: domain.text, seeds: []), agentUser())
        try Self.makeDirectory(directory)
        let signer: DevelopmentAuthority =
            try existing ?? .create(directory: authorityDirectory, trustDomain: domain, validity: .days(3650))
        return try join(try JoinBundle(for: node, by: signer, validity: .days(days), seeds: [], isHolder: isHolder))
    }

    /// Issues a bundle for another host. Without `seeds`, its seed is the address that this host advertises.
    func invite(_ name: NodeName, seeds: [String], days: Int, isHolder: Bool = false) throws -> JoinBundle {
        guard hasAuthority else {
            throw ToolError(
                "no_authority", "this host has no CA in \(authorityDirectory)",
                hint: "run this command on the host on which you ran chunkctl cluster init")
        }
        guard name != ownName else {
            throw ToolError("conflict", "\(name.text) is the name of this host", hint: "give each host its own name")
        }
        return try JoinBundle(
            for: name, by: try authority(), validity: .days(days), seeds: seeds.isEmpty ? [try ownAddress()] : seeds,
            isHolder: isHolder)
    }

    /// Installs the identity of a bundle, and adds its settings to the configuration file.
    func join(_ bundle: JoinBundle) throws -> CertificateReport {
        let user: (uid: uid_t, gid: gid_t) = try agentUser()
        try Self.makeDirectory(directory)
        let report: CertificateReport = try bundle.verify(in: directory)
        if let present = try EditedFile(caFile).read(limit: JoinBundle.maxBytes),
            try !hasSameCertificates(present, at: caFile, as: Array(bundle.ca.utf8))
        {
            throw ToolError(
                "conflict", "this host belongs to a cluster with another CA",
                hint: "to leave that cluster, remove \(identityDirectory) and cluster.seeds in \(configFile)")
        }
        try checkKeepsHolderRole(bundle)
        let edit: (old: [UInt8], new: [UInt8]) = try configuration(
            trustDomain: report.trustDomain ?? "", seeds: bundle.seeds)
        try Self.makeDirectory(identityDirectory)
        try EditedFile(caFile).write(Array(bundle.ca.utf8), mode: 0o644)
        // The key comes first, as in `pki issue`. The settings come last, when all that they name exists.
        try EditedFile(keyFile).write(Array(bundle.key.utf8), mode: 0o600, owner: user)
        try EditedFile(certificateFile).write(Array(bundle.certificate.utf8), mode: 0o644)
        if edit.new != edit.old { try EditedFile(configFile).write(edit.new, mode: 0o644) }
        return report
    }

    /// A holder that loses the role drops its private images.
    private func checkKeepsHolderRole(_ bundle: JoinBundle) throws {
        guard settings.cluster.retainBytes > 0,
            let certificate: [UInt8] = try EditedFile(certificateFile).read(limit: JoinBundle.maxBytes),
            let key: [UInt8] = try EditedFile(keyFile).read(limit: JoinBundle.maxBytes)
        else { return }
        let trusted = try TrustBundle(pem: Array(bundle.ca.utf8))
        // Damaged files have no role, and must be replaceable.
        let old: TrustBundle.Leaf? = try? trusted.verify(certificate: certificate, key: key)
        let new: TrustBundle.Leaf = try trusted.verify(
            certificate: Array(bundle.certificate.utf8), key: Array(bundle.key.utf8))
        guard old?.isHolder == true, !new.isHolder else { return }
        throw ToolError(
            "conflict", "this host is a certified holder, and would drop its private images with the new certificate",
            hint: "repeat chunkctl cluster init or invite with --holder, or first unset cluster.retain")
    }

    private var hasAuthority: Bool { Directory.exists(authorityDirectory + "/ca.crt") }
    private func authority() throws -> DevelopmentAuthority { try DevelopmentAuthority(directory: authorityDirectory) }

    private var ownName: NodeName? {
        (try? CertificateReport.read(certificateFile))?.first?.name.flatMap { NodeName($0) }
    }

    /// The configuration file as it is, and with the settings of a member. Seeds that are configured already stay.
    private func configuration(trustDomain: String, seeds: [String]) throws -> (old: [UInt8], new: [UInt8]) {
        var values: [(key: String, value: String)] = [
            ("certFile", certificateFile), ("keyFile", keyFile), ("caFile", caFile), ("trustDomain", trustDomain),
        ]
        if !seeds.isEmpty, settings.cluster.seeds.isEmpty { values.append(("seeds", seeds.joined(separator: ","))) }
        let old: [UInt8] = try EditedFile(configFile).read(limit: SettingsAddition.maxFileBytes) ?? []
        return (old, try SettingsAddition.adding(values, section: "cluster", to: old, file: configFile))
    }

    private func agentUser() throws -> (uid: uid_t, gid: gid_t) {
        guard let entry = getpwnam(settings.gate.agentUser) else {
            throw ToolError(
                "notFound", "the user \(settings.gate.agentUser), which chunkd runs as, does not exist",
                hint: "install chunkd first, or set gate.agentUser")
        }
        return (entry.pointee.pw_uid, entry.pointee.pw_gid)
    }

    /// The address that chunkd advertises with these settings.
    private func ownAddress() throws -> String {
        let cluster: AgentSettings.Cluster = settings.cluster
        let hosts: [String] = [cluster.advertise, cluster.listen.host] + OutgoingAddress.all()
        let found: PeerAddress? =
            PeerAddress(cluster.advertise)
            ?? hosts.compactMap { PeerAddress(ip: $0, port: UInt16(cluster.listen.port)) }.first
        guard let found else {
            throw ToolError(
                "notFound", "this host has no default route, so its address is unknown",
                hint: "set cluster.advertise, or name the address with --seed")
        }
        return found.text
    }

    private static func hostName() throws -> NodeName {
        let host: String = HostSystem.nodeName.lowercased()
        guard let name = NodeName(host) ?? NodeName(host.prefix { $0 != "." }) else {
            throw ToolError("invalid_argument", "the host name \(host) is not a valid node name", hint: "use --name")
        }
        return name
    }

    /// chunkd's user must be able to enter it, whatever root's umask is. An existing directory keeps its mode.
    private static func makeDirectory(_ path: String) throws {
        if !Directory.exists(path) { try Directory.create(path, mode: 0o755) }
    }
}

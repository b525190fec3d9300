import ChunkCore
import Glibc
import PeerNetwork

/// A certificate authority in a directory, for development and tests: `ca.crt` and `ca.key`. Production has SPIRE or
/// cert-manager.
///
/// Every method blocks on file I/O, so do not call it on the cooperative pool. Keys are P-256 with mode 0600.
/// Nothing is overwritten without `force`, and each file appears complete.
package struct DevelopmentAuthority: Sendable {
    package let directory: String
    package let trustDomain: TrustDomain

    /// The period in which a certificate is valid, in seconds since 1970.
    package struct Validity: Sendable {
        package var from: Int64
        package var to: Int64

        /// From five minutes ago, for clocks that differ, until `days` from now.
        package static func days(_ days: Int) -> Validity {
            let now = Int64(time(nil))
            return Validity(from: now - 300, to: now + Int64(days) * 86_400)
        }
    }

    /// The paths of a node's files.
    package struct Files: Sendable {
        package let certificate: String
        package let key: String
    }

    package var bundle: String { directory + "/ca.crt" }
    private var key: String { directory + "/ca.key" }

    /// Opens an existing authority. Its trust domain is read from its certificate; `stated` is for one that has none.
    package init(directory: String, trustDomain stated: TrustDomain? = nil) throws(PKIError) {
        self.directory = directory
        let path = directory + "/ca.crt"
        guard access(path, F_OK) == 0 || errno != ENOENT else {
            throw PKIError(.noAuthority, "no CA in \(directory): create one with chunkctl pki init")
        }
        let report: CertificateReport
        do throws(IdentityError) { report = try CertificateReport.read(path)[0] } catch {
            throw PKIError(.noAuthority, error.message)
        }
        guard let domain = report.trustDomain.flatMap({ TrustDomain($0) }) ?? stated else {
            throw PKIError(
                .noAuthority,
                "\(path) names no trust domain (URI spiffe://TRUST-DOMAIN); chunkctl pki issue takes --trust-domain")
        }
        if let stated, stated != domain {
            throw PKIError(.noAuthority, "\(path) is for the trust domain \(domain), not \(stated)")
        }
        trustDomain = domain
    }

    /// Makes an authority in `directory`, which is created if need be.
    package static func create(
        directory: String, trustDomain: TrustDomain, validity: Validity, force: Bool = false
    ) throws(PKIError) -> DevelopmentAuthority {
        try make(directory, trustDomain, signer: nil, validity, force: force)
    }

    /// Makes an authority beneath this one. Its certificates are verified against this one's bundle when its own
    /// `ca.crt` follows the leaf in the certificate file.
    package func intermediate(directory: String, validity: Validity) throws(PKIError) -> DevelopmentAuthority {
        try Self.make(directory, trustDomain, signer: self, validity, force: false)
    }

    private static func make(
        _ directory: String, _ trustDomain: TrustDomain, signer: DevelopmentAuthority?, _ validity: Validity,
        force: Bool
    ) throws(PKIError) -> DevelopmentAuthority {
        if mkdir(directory, 0o700) != 0, errno != EEXIST {
            throw PKIError(.inputOutput, "mkdir \(directory): \(String(cString: strerror(errno)))")
        }
        let template: CertificateTemplate = CertificateTemplate(
            role: .authority(maxPathLength: 1), commonName: "chunkd development CA",
            uris: ["spiffe://\(trustDomain)"], notBefore: validity.from, notAfter: validity.to)
        _ = try write(template, signer: signer, file: "ca", in: directory, force: force)
        return try DevelopmentAuthority(directory: directory)
    }

    /// Issues `NAME.crt` and `NAME.key` for a node into `output`, by default the authority's directory. The name is
    /// also a DNS name, so that curl(1) can check it. Peers take the name from the URI.
    package func issue(
        _ name: NodeName, isHolder: Bool = false, validity: Validity, output: String? = nil, force: Bool = false
    ) throws(PKIError) -> Files {
        try issue(
            file: name.text, commonName: name.text, uris: [trustDomain.id(of: name)],
            dns: [name.text] + (isHolder ? [HolderRole.dnsName] : []),
            usages: Self.bothSides, validity: validity, output: output, force: force)
    }

    /// Issues `NAME.crt` and `NAME.key` for an indexer, which signs indexes and serves nothing.
    package func issue(
        indexer name: NodeName, validity: Validity, output: String? = nil, force: Bool = false
    ) throws(PKIError) -> Files {
        try issue(
            file: name.text, commonName: name.text, uris: [trustDomain.id(ofIndexer: name)], usages: ["codeSigning"],
            validity: validity, output: output, force: force)
    }

    package static let bothSides = ["serverAuth", "clientAuth"]

    /// Issues a certificate with any URI names and usages, for tests of certificates that must be refused. `file` is
    /// the files' name without its ending.
    package func issue(
        file: String, commonName: String, uris: [String], dns: [String] = [], usages: [String], validity: Validity,
        output: String? = nil, force: Bool = false
    ) throws(PKIError) -> Files {
        guard access(key, R_OK) == 0 else {
            let reason = String(cString: strerror(errno))
            throw PKIError(.noAuthority, "cannot read \(key): \(reason)")
        }
        let template: CertificateTemplate = CertificateTemplate(
            role: .leaf(usages.compactMap(CertificateTemplate.Usage.init), identifiesKey: true), commonName: commonName,
            uris: uris, dnsNames: dns, notBefore: validity.from, notAfter: validity.to)
        return try Self.write(template, signer: self, file: file, in: output ?? directory, force: force)
    }

    /// Writes a new key and its certificate, which is self-signed if there is no `signer`.
    private static func write(
        _ template: CertificateTemplate, signer: DevelopmentAuthority?, file: String, in directory: String, force: Bool
    ) throws(PKIError) -> Files {
        let staging: StagingDirectory = try StagingDirectory(in: directory)
        defer { staging.remove() }
        let files: Files = Files(certificate: "\(directory)/\(file).crt", key: "\(directory)/\(file).key")
        if !force { try StagingDirectory.refuse(existing: [files.certificate, files.key]) }
        let pair: KeyPair
        let certificate: String
        do {
            pair = try KeyPair()
            certificate =
                try signer?.load().sign(template, for: pair.publicKey)
                ?? template.sign(pair.publicKey, with: pair.privateKey, of: nil)
        } catch { throw PKIError(.signing, "cannot sign with the CA in \(signer?.directory ?? directory): \(error)") }
        // The key comes first. A process that watches both files sees a pair that does not fit, and waits for the
        // certificate.
        try staging.put(pair.pem, as: files.key, mode: 0o600, force: force)
        try staging.put(certificate, as: files.certificate, mode: 0o644, force: force)
        return files
    }

    private func load() throws(IssuerError) -> CertificateAuthority {
        try CertificateAuthority(
            bundle: PEM.text(of: SmallFile.read(bundle)),
            keyPEM: PEM.text(of: SmallFile.read(key)))
    }
}

import ChunkCore
import FoundationEssentials
import Glibc
import LinuxSystem
import PeerNetwork

/// All that a host needs to join a cluster: its key and certificate, the CA's certificate and the seeds. It never has
/// the CA's key. Stored as JSON.
package struct JoinBundle: Codable, Equatable, Sendable {
    /// Limit of a bundle in bytes. A real one has 2 KiB.
    package static let maxBytes: Int = 256 << 10
    package static let maxSeeds: Int = 64
    private static let currentFormat: String = "chunkd-join 1"

    private var format: String = currentFormat
    /// PEM.
    package let certificate: String
    package let key: String
    package let ca: String
    /// `host[:port]`.
    package let seeds: [String]

    /// Issues an identity for a node. Its key is on disk only while this call runs.
    package init(
        for name: NodeName, by authority: DevelopmentAuthority, validity: DevelopmentAuthority.Validity,
        seeds: [String],
        isHolder: Bool = false
    ) throws {
        try Self.check(seeds)
        let staging: StagingDirectory = try StagingDirectory(in: authority.directory)
        defer { staging.remove() }
        let files: DevelopmentAuthority.Files = try authority.issue(
            name, isHolder: isHolder, validity: validity, output: staging.path)
        func text(_ path: String) throws -> String { PEM.text(of: try readProcFile(path)) }
        certificate = try text(files.certificate)
        key = try text(files.key)
        ca = try text(authority.bundle)
        self.seeds = seeds
    }

    /// Messages never quote the content, which has a key.
    package init(decoding bytes: [UInt8]) throws(PKIError) {
        let file: TextFile
        do { file = try TextFile(bytes) } catch {
            throw PKIError(.invalidArgument, "not a complete join bundle: \(error)")
        }
        guard bytes.count <= Self.maxBytes,
            let bundle = try? JSONDecoder().decode(JoinBundle.self, from: Data(file.text.utf8)),
            bundle.format == Self.currentFormat
        else {
            throw PKIError(.invalidArgument, "not a complete join bundle; create one with chunkctl cluster invite")
        }
        try Self.check(bundle.seeds)
        self = bundle
    }

    package func encoded() throws -> [UInt8] {
        let encoder: JSONEncoder = JSONEncoder()
        encoder.outputFormatting = [.sortedKeys, .withoutEscapingSlashes, .prettyPrinted]
        return Array(try encoder.encode(self)) + [10]
    }

    /// Checks the identity as chunkd does at its start, and returns the report of the certificate. `directory` takes
    /// temporary files.
    package func verify(in directory: String) throws -> CertificateReport {
        let staging: StagingDirectory = try StagingDirectory(in: directory)
        defer { staging.remove() }
        for (name, text) in [("certificate", certificate), ("key", key), ("ca", ca)] { try staging.write(name, text) }
        func refusal(_ why: String) -> PKIError {
            PKIError(.invalidArgument, "the join bundle cannot be used: " + why.replacing(staging.path + "/", with: ""))
        }
        do {
            let report: CertificateReport = try CertificateReport.read(
                staging.at("certificate"), bundle: staging.at("ca"))[
                    0]
            guard report.problems.isEmpty else { throw refusal(report.problems.joined(separator: "; ")) }
            guard report.kind == "node", let domain = report.trustDomain.flatMap({ TrustDomain($0) }) else {
                throw refusal("its certificate is not that of a node")
            }
            try IdentityFiles(bundle: staging.at("ca"), certificate: staging.at("certificate"), key: staging.at("key"))
                .check(trustDomain: domain)
            return report
        } catch let error as IdentityError { throw refusal(error.message) }
    }

    private static func check(_ seeds: [String]) throws(PKIError) {
        guard seeds.count <= maxSeeds else { throw PKIError(.invalidArgument, "more than \(maxSeeds) seeds") }
        for seed in seeds {
            guard (1...261).contains(seed.utf8.count),
                seed.allSatisfy({ $0.isASCII && ($0.isLetter || $0.isNumber || ".-_:[]".contains($0)) })
            else { throw PKIError(.invalidArgument, "seed \"\(seed.prefix(80))\": expected HOST[:PORT]") }
        }
    }
}

import ArgumentParser
import ChunkCore
import Concurrency
import LinuxSystem
import PKI
import PeerNetwork

struct PKICommand: AsyncParsableCommand {
    static let configuration = CommandConfiguration(
        commandName: "pki", abstract: "Create and inspect the certificates by which nodes identify each other.",
        discussion: """
            EXAMPLES:
              chunkctl pki init ./pki --trust-domain cluster.local
              chunkctl pki issue ./pki node-1 --out /etc/chunkd/pki
              chunkctl pki inspect /etc/chunkd/pki/node-1.crt --ca ./pki/ca.crt

            For development: the CA's key is stored in a file. In production, use SPIRE or cert-manager.
            """,
        subcommands: [PKIInitCommand.self, PKIIssueCommand.self, PKIInspectCommand.self])
}

/// The common options of the PKI commands. These commands ask no daemon, so they have no options for a socket or
/// configuration.
struct PKIOptions: ParsableArguments {
    @Option(name: [.customShort("o"), .long], help: "Output format: table or json.")
    var output = OutputFormat.table
}

struct PKIInitCommand: AsyncParsableCommand {
    static let configuration = CommandConfiguration(
        commandName: "init", abstract: "Create a development CA: DIR/ca.crt and DIR/ca.key.",
        discussion: """
            EXAMPLES:
              chunkctl pki init ./pki --trust-domain cluster.local
              chunkctl pki init ./pki --trust-domain cluster.local --days 30 --force
            """)

    @Argument(help: "Directory for the CA; created if missing.")
    var directory: String

    @Option(help: "Trust domain of the cluster: spiffe://TRUST-DOMAIN/chunkd/node/NAME.")
    var trustDomain: String

    @Option(help: "Validity of the CA, in days.")
    var days = 3650

    @Flag(help: "Replace an existing CA. The certificates that it issued become invalid.")
    var force = false

    @OptionGroup var options: PKIOptions

    func validate() throws { try validateDays(days) }

    func run() async throws {
        let domain: TrustDomain = try parseTrustDomain(trustDomain)
        let made = try await onPKIThread { [directory, days, force] in
            let authority = try DevelopmentAuthority.create(
                directory: directory, trustDomain: domain, validity: .days(days), force: force)
            return try CertificateReport.read(authority.bundle)[0]
        }
        let result = PKIResult(
            certificate: directory + "/ca.crt", key: directory + "/ca.key", report: made)
        try Console.show(result, as: options.output) { result.text }
    }
}

struct PKIIssueCommand: AsyncParsableCommand {
    static let configuration = CommandConfiguration(
        commandName: "issue", abstract: "Issue a certificate and key for a node or an indexer: NAME.crt and NAME.key.",
        discussion: """
            EXAMPLES:
              chunkctl pki issue ./pki node-1
              chunkctl pki issue ./pki node-1 --out /etc/chunkd/tls --days 30 --force
              chunkctl pki issue ./pki pipeline --indexer

            With --out the CA's certificate is written there as well, as ca.crt. chunkd's user must be able to read \
            the key, so change its owner. With --force the files keep their owner and mode, and a running chunkd \
            loads the new pair by itself.
            """)

    @Argument(help: "Directory of the CA, from chunkctl pki init.")
    var directory: String

    @Argument(help: "Name of the node: 1 to 63 of a-z 0-9 . -")
    var name: String

    @Option(help: ArgumentHelp("Directory for the files, created if missing (default: the CA's).", valueName: "path"))
    var out: String?

    @Flag(help: "Issue an indexer certificate, which signs lazy indexes, instead of a node certificate.")
    var indexer = false

    @Flag(help: "Certify the node as a holder, which may learn the names of private images to retain them.")
    var holder: Bool = false

    @Option(help: "Trust domain, if the CA's certificate does not name one.")
    var trustDomain: String?

    @Option(help: "Validity of the certificate, in days.")
    var days = 365

    @Flag(help: "Overwrite existing files.")
    var force = false

    @OptionGroup var options: PKIOptions

    func validate() throws {
        try validateDays(days)
        if holder, indexer { throw ValidationError("--holder and --indexer exclude each other") }
        guard name != "ca" else {
            throw ValidationError("NAME: ca.crt and ca.key are the files of the CA; choose another name")
        }
    }

    func run() async throws {
        let node: NodeName = try parseNodeName(name, label: "NAME")
        let domain: TrustDomain? = try trustDomain.map(parseTrustDomain)
        let result = try await onPKIThread { [directory, days, force, out, holder, isIndexer = indexer] in
            let authority = try DevelopmentAuthority(directory: directory, trustDomain: domain)
            if let out, !Directory.exists(out) { try Directory.create(out, mode: 0o755) }
            let bundle = try readProcFile(authority.bundle)
            let copy = try out.flatMap {
                Directory.resolved($0) == Directory.resolved(directory) ? nil : try EditedFile($0 + "/ca.crt")
            }
            if let copy, let present = try copy.read(limit: 1 << 20), !force,
                try !hasSameCertificates(present, at: copy.path, as: bundle)
            {
                throw ToolError("conflict", "\(copy.path) is not the certificate of this CA; --force replaces it")
            }
            let old: String = "\(out ?? directory)/\(node.text).crt"
            // A damaged file has no role, and must be replaceable.
            if force, !holder, (try? CertificateReport.read(old))?.first?.holder == true {
                throw ToolError(
                    "conflict", "\(old) certifies a holder, which would drop its private images without that role",
                    hint: "add --holder, or delete the file first to end the role")
            }
            let files =
                isIndexer
                ? try authority.issue(indexer: node, validity: .days(days), output: out, force: force)
                : try authority.issue(node, isHolder: holder, validity: .days(days), output: out, force: force)
            try copy?.write(bundle, mode: 0o644)
            let report = try CertificateReport.read(files.certificate, bundle: authority.bundle)[0]
            return PKIResult(certificate: files.certificate, key: files.key, report: report)
        }
        try Console.show(result, as: options.output) { result.text }
    }
}

struct PKIInspectCommand: AsyncParsableCommand {
    static let configuration = CommandConfiguration(
        commandName: "inspect", abstract: "Show certificates, and why a peer would reject them.",
        discussion: """
            EXAMPLES:
              chunkctl pki inspect /etc/chunkd/pki/node-1.crt
              chunkctl pki inspect node-1.crt --ca ca.crt -o json \\
                | jq .certificates[0].problems

            Exit status 1 when a certificate has problems.
            """)

    @Argument(help: "PEM certificate files, each with the node's own certificate first.")
    var files: [String]

    @Option(help: ArgumentHelp("The cluster's CA bundle, to verify against.", valueName: "path"))
    var ca: String?

    @OptionGroup var options: PKIOptions

    func run() async throws {
        let reports = try await onPKIThread { [files, ca] in
            try files.flatMap { file in
                try CertificateReport.read(file, bundle: ca).map { PKIResult(certificate: file, key: nil, report: $0) }
            }
        }
        try Console.show(PKIReports(certificates: reports), as: options.output) {
            reports.map(\.text).joined(separator: "\n\n")
        }
        if reports.contains(where: { !$0.report.problems.isEmpty }) { throw ExitCode(ToolError.Exit.failed.rawValue) }
    }
}

/// A certificate and its file.
private struct PKIResult: Sendable, Encodable {
    let certificate: String
    /// The key's file, if the command has just created it.
    let key: String?
    let report: CertificateReport

    private enum CodingKeys: String, CodingKey { case certificate = "certificateFile", key = "keyFile" }

    func encode(to encoder: any Encoder) throws {
        try report.encode(to: encoder)
        var container = encoder.container(keyedBy: CodingKeys.self)
        try container.encode(certificate, forKey: .certificate)
        try container.encodeIfPresent(key, forKey: .key)
    }

    var text: String {
        var pairs = [("certificate", certificate)]
        if let key { pairs.append(("key", key)) }
        if let name = report.name { pairs.append((report.kind, name)) }
        if report.holder == true { pairs.append(("role", "holder")) }
        if let domain = report.trustDomain { pairs.append(("trust domain", domain)) }
        if report.name == nil, let uri = report.uri { pairs.append(("URI", uri)) }
        pairs += [
            ("kind", "\(report.kind), \(report.key)"), ("subject", report.subject), ("issuer", report.issuer),
            ("valid", "\(Self.date(report.notBeforeUnixSeconds)) to \(Self.date(report.notAfterUnixSeconds))"),
            ("SHA-256", report.fingerprint),
            ("problems", report.problems.isEmpty ? "none" : report.problems.joined(separator: "; ")),
        ]
        return Table.pairs(pairs)
    }

    /// `2026-01-31 12:00:00Z`
    private static func date(_ seconds: Int64) -> String {
        UTCTime.text(unixSeconds: Double(seconds)).replacing("T", with: " ")
    }
}

private struct PKIReports: Encodable {
    let certificates: [PKIResult]
}

private func parseTrustDomain(_ text: String) throws -> TrustDomain {
    if let domain: TrustDomain = TrustDomain(text) { return domain }
    throw ToolError(
        "invalid_argument", "--trust-domain: expected 1 to 255 of a-z 0-9 . - _, found \(text)", exit: .usage)
}

/// Whether two PEM files have the same certificates, whatever their line ends are.
func hasSameCertificates(_ bytes: [UInt8], at path: String, as other: [UInt8]) throws -> Bool {
    let file = PEMFile(bytes)
    if let problem = file.problem { throw ToolError("conflict", "\(path): \(problem)") }
    return file.certificates == PEMFile(other).certificates
}

func validateDays(_ days: Int) throws {
    guard (1...36_500).contains(days) else { throw ValidationError("--days: expected 1 to 36500, found \(days)") }
}

/// Runs blocking work on a thread of its own, since it reads and writes files. Errors are converted to
/// `ToolError`.
func onPKIThread<Value: Sendable>(_ body: @escaping @Sendable () throws -> Value) async throws -> Value {
    do { return try await OwnThread.run(body) } catch let error as PKIError {
        throw ToolError(error.reason, error.message, exit: error.code == .invalidArgument ? .usage : .failed)
    } catch let error as IdentityError {
        throw ToolError(error.reason.rawValue, error.message)
    }
}

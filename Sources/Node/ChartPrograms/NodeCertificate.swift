import LinuxSystem
import PKI
import PeerNetwork

/// `node-certificate`: with `certificates.mode=generated`, signs a certificate for NODE with the chart's CA.
enum NodeCertificate {
    private static let output: String = "/etc/chunkd/tls"

    static func issue(in pod: PodEnvironment) throws {
        let domain = try pod.required("TRUST_DOMAIN")
        guard let trustDomain = TrustDomain(domain) else {
            throw ProgramError("TRUST_DOMAIN: \(domain) is not a trust domain", exitStatus: 2)
        }
        let authority = try DevelopmentAuthority(directory: pod.root + "/run/authority", trustDomain: trustDomain)
        let name = IssuedNames.node(try pod.required("NODE"))
        let validity = DevelopmentAuthority.Validity.days(try pod.number("DAYS", in: 1...36_500))
        let directory = pod.root + output
        let files =
            pod["KIND"] == "indexer"
            ? try authority.issue(indexer: name, validity: validity, output: directory, force: true)
            : try authority.issue(
                name, isHolder: pod["KIND"] == "holder", validity: validity, output: directory, force: true)
        try Directory.rename(files.key, to: directory + "/tls.key")
        try Directory.rename(files.certificate, to: directory + "/tls.crt")
        guard let bundle = pod.text(of: "/run/authority/ca.crt") else { throw ProgramError("cannot read the CA") }
        try pod.write(bundle + "\n", to: output + "/ca.crt")
    }
}

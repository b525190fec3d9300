import ChunkCore
import ControlAPI
import LinuxSystem
import PeerNetwork

/// The problems of this node's certificate and deny list. It reads no files.
struct IdentityDiagnosis {
    let own: NodeName
    let store: IdentityStore
    let denyFile: String
    let issuerProblem: String?
    /// See `ClusterNode.missingIdentity`.
    var missingIdentity: String?

    func problems() -> [ClusterProblem] {
        guard let missingIdentity else { return [certificate(), files(), ownDenial()].compactMap { $0 } }
        return [
            ClusterProblem(
                reason: "no_certificate", check: "certificate", status: .fail,
                found: "this node has no usable certificate, so it reads from registries: \(missingIdentity)",
                advice: "provide a certificate with its key and CA, readable by chunkd's user, and it joins "
                    + "within seconds; with SPIRE, see kubectl logs POD -c spiffe-helper")
        ]
    }

    private func certificate() -> ClusterProblem? {
        let advice: String = "check that the issuer's pods are ready, and read their log"
        guard let identity: PeerIdentity = store.current else {
            let cause: String = issuerProblem ?? store.failure?.message ?? "the first request is in progress"
            return ClusterProblem(
                reason: "waiting_for_issuer", check: "certificate", status: .warn,
                found: "waiting for the issuer, so this node has no peers and reads from registries: \(cause)",
                advice: advice)
        }
        if let issuerProblem {
            let isValid: Bool = identity.timeError == nil
            return ClusterProblem(
                reason: "waiting_for_issuer", check: "certificate", status: isValid ? .warn : .fail,
                found: "the certificate is \(isValid ? "valid" : "not valid now"), "
                    + "and renewal is waiting for the issuer: \(issuerProblem)", advice: advice)
        }
        if let error: IdentityError = identity.timeError {
            return ClusterProblem(
                reason: "own_certificate_invalid", check: "certificate", status: .fail,
                found: "peers reject this node: \(error.message)",
                advice: "check the clock, or renew the certificate; chunkctl pki inspect shows its dates")
        }
        guard identity.name != own else { return nil }
        return ClusterProblem(
            reason: "own_certificate_invalid", check: "certificate", status: .fail,
            found: "peers reject this node: it runs as \(own), but its new certificate is for \(identity.name)",
            advice: "install a certificate for \(own), or restart chunkd to use the new name")
    }

    /// The files are loaded as a set, so one bad file holds back changes to all of them.
    private func files() -> ClusterProblem? {
        guard let error: IdentityError = store.failure else { return nil }
        let access: String? =
            error.reason == .unreadableFile
            ? "make sure that the file exists and chunkd's user can read it (chown)" : nil
        if error.file == denyFile {
            return ClusterProblem(
                reason: "deny_list_not_loaded", check: "deny list", status: .fail,
                found: "the deny list did not load: \(error.message)",
                advice: (access ?? "write one node name per line, such as node-2, not a SPIFFE ID")
                    + "; until then the previous list applies, and renewed certificates are not loaded")
        }
        guard let identity: PeerIdentity = store.current else { return nil }
        let isEarly: Bool = error.reason == .notYetValid
        let cure: String =
            isEarly
            ? "check the clock; the certificate is loaded once it is valid"
            : "install a valid certificate with its key and CA (chunkctl pki inspect checks the certificate)"
        return ClusterProblem(
            reason: "certificate_not_loaded", check: "certificate", status: isEarly ? .warn : .fail,
            found: "the new certificate files did not load: \(error.message)",
            advice: (access ?? cure) + "; until then the previous deny list and certificate apply, the latter until "
                + UTCTime.text(unixSeconds: Double(identity.notAfter)))
    }

    private func ownDenial() -> ClusterProblem? {
        guard store.current?.denied.contains(own) == true else { return nil }
        return ClusterProblem(
            reason: "own_name_denied", check: "deny list", status: .warn,
            found: "this node is on its own deny list, so peers with the same list reject it",
            advice: "to admit it again, remove \(own) from cluster.denyFile on all nodes")
    }
}

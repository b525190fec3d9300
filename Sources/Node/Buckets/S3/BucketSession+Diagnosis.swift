import HTTPTransfer
import OCISpec
import RegistryClient

extension BucketSession {
    /// Checks an error that suggests an overwrite against the store, since some stores' faults look like one.
    /// - Parameter eTag: the one that the listing gave.
    func cause(of error: RegistryError, _ object: BucketObject, eTag: String) async -> RegistryError {
        guard error.fault == .changed || error.code == .tooLarge, error.status != 404,
            let head: ResponseHead = try? await headers(of: object)
        else { return error }
        let text: String
        if head.first("x-goog-stored-content-encoding") == "gzip", head.first("Content-Encoding") == nil {
            text =
                "\(endpoint) decompresses \(object.name), which has Content-Encoding gzip: upload it uncompressed, "
                + "or set its Cache-Control to no-transform"
        } else if let served: String = ObjectVersion(head)?.eTag, served != eTag {
            guard let listed = try? await list(prefix: object.key, isProbe: true).first, listed.key == object.key,
                listed.eTag == eTag
            else { return error }
            text =
                "\(endpoint) lists \(object.name) with the ETag \(OCISpecError.quote(eTag)), but serves it with "
                + OCISpecError.quote(served)
        } else if error.status == 412, ObjectVersion(head)?.eTag == eTag {
            text = "\(endpoint) refuses If-Match for \(object.name), although its ETag has not changed"
        } else {
            return error
        }
        // The fault stays, since a listing that lags behind an upload can still catch up.
        var found = RegistryError(.malformedResponse, text, status: error.status)
        found.cause = error.cause
        return found
    }
}
